"""An ORB code names one kind of error, in logs, alerts and documentation."""

from __future__ import annotations

import importlib
import pkgutil
import re
from collections.abc import Iterator

import pytest

import orbit_lite
from orbit_lite.cli.codes import CODES, FAMILIES
from orbit_lite.errors import _DECLARED_IN, OrbitError
from tests.helpers.programs import run_python


@pytest.fixture(scope="module")
def kinds() -> list[type[OrbitError]]:
    """Every class of error in the package."""
    for module in pkgutil.walk_packages(orbit_lite.__path__, "orbit_lite."):
        if not module.name.startswith(
            ("orbit_lite.django.", "orbit_lite.testing.", "orbit_lite.security.signing.pyca", "orbit_lite.__main__")
        ):
            importlib.import_module(module.name)
    return [kind for kind in below(OrbitError) if kind.__module__.startswith("orbit_lite.")]


def below(kind: type[OrbitError]) -> Iterator[type[OrbitError]]:
    """The class and all that derive from it, each once for every way that leads to it."""
    yield kind
    for derived in kind.__subclasses__():
        yield from below(derived)


def test_no_two_kinds_of_error_claim_the_same_code(kinds: list[type[OrbitError]]) -> None:
    owners: dict[str, type[OrbitError]] = {}
    for kind in kinds:
        if "orb_code" in vars(kind):  # else it goes by the code of the kind that it refines
            owner = owners.setdefault(kind.orb_code, kind)
            assert owner is kind, (
                f"{kind.orb_code} is {owner.__qualname__} and {kind.__qualname__}: give the new class a code that none "
                "has had"
            )
    assert len(owners) > 30


def test_every_code_has_the_form_that_alerts_match(kinds: list[type[OrbitError]]) -> None:
    assert [kind.__name__ for kind in kinds if not re.fullmatch(r"ORB-\d{4}", kind.orb_code)] == []


def test_every_code_is_explained_under_the_name_of_its_class(kinds: list[type[OrbitError]]) -> None:
    own = {kind.orb_code: kind.__name__ for kind in kinds if "orb_code" in vars(kind)}
    assert {code: explanation.name for code, explanation in CODES.items()} == own, (
        "explain each code in orbit_lite/cli/codes.py under the name of its class, and run scripts/reference.py"
    )
    assert list(CODES) == sorted(CODES), "sort CODES in orbit_lite/cli/codes.py"
    assert {code[: len("ORB-10")] for code in CODES} == FAMILIES.keys(), (
        "give each family of codes its entry in FAMILIES of orbit_lite/cli/codes.py"
    )


def test_the_class_of_a_peers_error_does_not_depend_on_what_was_imported(kinds) -> None:
    for kind in kinds:
        if "orb_code" in vars(kind) and kind.__module__ != "orbit_lite.errors":
            assert kind.orb_code.startswith(_DECLARED_IN.get(kind.__module__.removeprefix("orbit_lite."), ())), (
                f"list {kind.__module__} with the start of {kind.orb_code} in _DECLARED_IN of orbit_lite/errors.py"
            )
    program = "from orbit_lite.errors import kind_of; print(kind_of('ORB-3001').__name__, kind_of('ORB-3099'))"
    assert run_python("-c", program).stdout == "NotLeader None\n"

"""What `from orbit_lite import …` offers is what the packages say they offer."""

from __future__ import annotations

import importlib
import pkgutil
from pathlib import Path

import pytest
import python_reference

import exports
import orbit_lite
from orbit_lite.rpc import ServerCall
from tests.helpers.programs import run_python

#: Inner modules whose `__all__` has work to do: they pass on imported names.
PASSING_ON = (
    "codec.generated",
    "django.interface",
    "rpc.client.grpclib_base",
)
PACKAGES = ["orbit_lite.errors"] + [
    f"orbit_lite.{module.name}"
    for module in pkgutil.iter_modules(orbit_lite.__path__)
    if module.ispkg and module.name[0] != "_" and module.name not in ("cli", "django", "testing")  # two need libraries
]


@pytest.mark.parametrize("name", orbit_lite.__all__)
def test_every_public_name_can_be_imported(name: str) -> None:
    assert getattr(orbit_lite, name) is not None
    assert name in dir(orbit_lite)


def test_no_public_name_is_promised_twice() -> None:
    assert len(orbit_lite.__all__) == len(set(orbit_lite.__all__))


@pytest.mark.parametrize("package", PACKAGES)
def test_every_package_lists_its_public_names_and_has_them(package: str) -> None:
    module = importlib.import_module(package)
    assert [name for name in module.__all__ if not hasattr(module, name)] == []
    assert len(module.__all__) == len(set(module.__all__))


def test_the_table_of_exports_is_what_type_checkers_see() -> None:
    assert exports.TARGET.read_text(encoding="utf-8") == exports.text(), "run `python scripts/exports.py`"


def test_only_packages_and_the_modules_of_the_reference_list_their_names() -> None:
    root = Path(orbit_lite.__file__).parent
    listing = {
        ".".join(path.relative_to(root.parent).with_suffix("").parts)
        for path in root.rglob("*.py")
        if path.name != "__init__.py" and "\n__all__" in path.read_text(encoding="utf-8")
    }
    assert listing - python_reference.TITLES.keys() == {f"orbit_lite.{name}" for name in PASSING_ON}, (
        "remove `__all__` from an inner module; add a public one to TITLES in scripts/python_reference.py, and one "
        "that only passes names on to PASSING_ON"
    )


def test_every_converter_is_public() -> None:
    converters = importlib.import_module("orbit_lite.converters")
    assert {name for name in converters.__all__ if name.endswith("Converter")} <= set(orbit_lite.__all__), (
        "export the converter from orbit_lite/__init__.py, too, and run `python scripts/exports.py`"
    )


def test_an_unknown_name_is_an_attribute_error() -> None:
    with pytest.raises(AttributeError, match="Nonsense"):
        orbit_lite.Nonsense  # noqa: B018  (looking it up is the test)


def test_importing_the_package_loads_only_what_finds_names() -> None:
    program = "import sys, orbit_lite; print(*(m for m in sys.modules if m.startswith(('orbit_lite.', 'betterproto'))))"
    loaded = run_python("-c", program, status=None).stdout.split()
    finders = "exports", "lazy", "lazy_imports", "left_out", "runtime", "runtime.import_hooks"
    assert set(loaded) == {"orbit_lite._base", *(f"orbit_lite._base.{name}" for name in finders)}


def test_a_server_call_shows_only_what_handlers_and_interceptors_use() -> None:
    facts = "asgi_scope caller context deadline identity is_over metadata method peer status stream task user_agent"
    messages = "answer_with recv_message send_message"
    metadata = "add_initial_metadata add_trailing_metadata send_initial_metadata send_trailing_metadata"
    ending = "cancel may_be_left"
    shown = {name for name in dir(ServerCall) if not name.startswith("_")}
    assert shown == set(f"{facts} {messages} {metadata} {ending}".split()), (
        "begin the new name with an underscore; if handlers need it, add it here and to the reference"
    )

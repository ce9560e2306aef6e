"""The wheel holds the two packages, the .proto files and nothing else, and every build gives the same bytes."""

from __future__ import annotations

import json
import tarfile
import tomllib
import zipfile
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.helpers.programs import run_python

ROOT = Path(__file__).parents[2]
SETTINGS = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
PROJECT = SETTINGS["project"]


def build(kind: str, source: Path, target: Path) -> Path:
    """What the build backend makes of `source`; kind: "wheel" or "sdist"."""
    program = f"import hatchling.build, sys; print(hatchling.build.build_{kind}(sys.argv[1]))"
    outcome = run_python("-c", program, target, cwd=source)
    return target / outcome.stdout.splitlines()[-1]


def contents(wheel: Path) -> set[str]:
    with zipfile.ZipFile(wheel) as archive:
        return set(archive.namelist())


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build("wheel", ROOT, tmp_path_factory.mktemp("wheel"))


def test_the_wheel_ships_both_packages_and_nothing_else_at_top_level(wheel: Path) -> None:
    tops = {name.split("/")[0] for name in contents(wheel)}
    metadata = {name for name in tops if name.endswith(".dist-info")}
    assert tops - metadata == {"orbit_lite", "orbit_proto"}
    assert len(metadata) == 1


def test_the_wheel_ships_types_descriptors_and_the_licence(wheel: Path) -> None:
    names = contents(wheel)
    assert {"orbit_lite/py.typed", "orbit_proto/py.typed", "orbit_proto/descriptors.binpb"} <= names
    assert any(name.endswith(".dist-info/licenses/LICENSE") for name in names)


def test_the_wheel_ships_every_tracked_file_and_no_leftovers(wheel: Path) -> None:
    here = {
        path.relative_to(base).as_posix()
        for base, package in ((ROOT, "orbit_lite"), (ROOT / "gen", "orbit_proto"))
        for path in (base / package).rglob("*")
        if path.is_file() and "__pycache__" not in path.parts
    }
    schemas = {f"orbit_proto/{path.relative_to(ROOT / 'schema')}" for path in (ROOT / "schema").rglob("*.proto")}
    assert {name for name in contents(wheel) if ".dist-info/" not in name} == here | schemas


def test_the_wheel_is_for_every_interpreter(wheel: Path) -> None:
    assert wheel.name.endswith("-py3-none-any.whl")


def test_the_bill_of_materials_names_every_dependency_with_its_range(wheel: Path) -> None:
    validation = pytest.importorskip("cyclonedx.validation.json", reason="cyclonedx-python-lib is not installed")
    schema = pytest.importorskip("cyclonedx.schema")
    with zipfile.ZipFile(wheel) as archive:
        (name,) = (name for name in archive.namelist() if "/sboms/" in name)
        text = archive.read(name).decode()
    assert validation.JsonStrictValidator(schema.SchemaVersion.V1_7).validate_str(text) is None
    ranges = {component["name"]: component["versionRange"] for component in json.loads(text)["components"]}
    assert ranges.keys() == {Requirement(line).name for line in PROJECT["dependencies"]}
    assert ranges["h2"] == "vers:pypi/>=4.1|<5"


@pytest.mark.slow
@pytest.mark.timeout(600)  # it builds the package twice
def test_every_build_gives_the_same_bytes(wheel: Path, tmp_path: Path) -> None:
    """Also one from an unpacked sdist, where files are younger and have other permissions."""
    sdist = build("sdist", ROOT, tmp_path)
    with tarfile.open(sdist) as archive:
        archive.extractall(tmp_path, filter="data")
    unpacked = tmp_path / sdist.name.removesuffix(".tar.gz")
    for path in unpacked.rglob("*"):
        path.chmod(path.stat().st_mode & 0o700)
    for kind, first in (("sdist", sdist), ("wheel", wheel)):
        (tmp_path / kind).mkdir()
        assert build(kind, unpacked, tmp_path / kind).read_bytes() == first.read_bytes()


def test_the_generate_extra_allows_what_scripts_generate_pins() -> None:
    listed = run_python(ROOT / "scripts" / "generate", "--requirements")
    pins = dict(line.split("==") for line in listed.stdout.split())
    (extra,) = map(Requirement, PROJECT["optional-dependencies"]["generate"])
    assert pins[extra.name] in extra.specifier
    assert f"\n{extra.name}=={pins[extra.name]} " in (ROOT / "requirements-dev.txt").read_text(encoding="utf-8")


def test_the_lock_has_a_version_for_every_requirement() -> None:
    lines = (ROOT / "requirements-dev.txt").read_text(encoding="utf-8").splitlines()
    pins = [Requirement(line.rstrip(" \\")) for line in lines if "==" in line]
    locked = {(canonicalize_name(pin.name), str(pin.specifier).removeprefix("==")) for pin in pins}
    lists = [
        PROJECT["dependencies"],
        *PROJECT["optional-dependencies"].values(),
        *(group for name, group in SETTINGS["dependency-groups"].items() if name != "pins"),  # `pins` is the lock
    ]
    wanted = [Requirement(text) for texts in lists for text in texts if isinstance(text, str)]
    missing = [
        str(requirement)
        for requirement in wanted
        if not any(
            name == canonicalize_name(requirement.name) and requirement.specifier.contains(version, prereleases=True)
            for name, version in locked
        )
    ]
    assert missing == [], "run `nox -s lock`"

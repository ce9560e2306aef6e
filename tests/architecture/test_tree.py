"""Folders stay small, one underscore marks what is private, and the tests have the tree of the library."""

from collections import Counter
from pathlib import Path

import pytest

pytestmark = pytest.mark.quick

ROOT = Path(__file__).parents[2]
MOST_MODULES = 20
#: The folders of tests that belong to no single package.
CROSS_CUTTING = {
    "architecture",
    "docs",
    "faults",
    "interop",
    "interop/js",
    "interop/tonic",
    "interop/toolchains",
    "interop/toolchains/conformance",
    "interop/web",
    "laws/calls",
    "laws/members",
    "laws/serving",
    "raft/processes",
    "release",
    "rpc/web",
    "schema",
    "scripts",
}


def modules(folder):
    """Return the paths of the modules below the folder, without `__init__.py` and `__main__.py`."""
    return [path.relative_to(ROOT / folder) for path in (ROOT / folder).rglob("*.py") if not path.match("__*")]


def test_each_folder_of_tests_is_named_after_a_package_or_module():
    subjects = {
        "/".join(part.removeprefix("_") for part in subject.parts)
        for path in modules("orbit_lite")
        for subject in (path.with_suffix(""), *path.parents)
    }
    folders = {path.parent.as_posix() for path in modules("tests") if path.match("test_*")}
    assert folders - subjects == CROSS_CUTTING


def test_no_folder_has_too_many_modules():
    sizes = Counter(top / path.parent for top in ("orbit_lite", "tests") for path in modules(top))
    assert {folder: size for folder, size in sizes.items() if size > MOST_MODULES} == {}


def test_names_inside_a_private_package_have_no_underscore():
    assert [path for path in modules("orbit_lite") if sum(part.startswith("_") for part in path.parts) > 1] == []

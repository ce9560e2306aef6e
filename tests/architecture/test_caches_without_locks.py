"""The library takes `cached_property` and `lru_cache` from `_base/caches.py`, which says why."""

import ast
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
WITH_LOCK = {"cached_property", "lru_cache"}


def uses_a_cache_with_a_lock(node):
    if isinstance(node, ast.ImportFrom):
        return node.module == "functools" and any(alias.name in WITH_LOCK for alias in node.names)
    return isinstance(node, ast.Attribute) and node.attr in WITH_LOCK and ast.unparse(node.value) == "functools"


def test_no_module_has_a_cache_for_whose_lock_a_forked_child_could_wait(nodes_of):
    found = [
        f"{path.relative_to(ROOT)}:{node.lineno}"
        for path in sorted((ROOT / "orbit_lite").rglob("*.py"))
        if path != ROOT / "orbit_lite/_base/caches.py"
        for node in nodes_of(path)
        if uses_a_cache_with_a_lock(node)
    ]
    assert found == [], "import cached_property and lru_cache from orbit_lite._base.caches"


@pytest.mark.parametrize("source", ["from functools import partial, lru_cache", "functools.cached_property"])
def test_the_scan_sees_each_spelling(source):
    assert any(map(uses_a_cache_with_a_lock, ast.walk(ast.parse(source))))

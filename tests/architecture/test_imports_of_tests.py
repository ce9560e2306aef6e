"""No file imports from a test file or a conftest.py. What several files need lies in a plain module."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]

#: The text is searched, not the syntax tree, to find the programs in strings and arguments such as `module:Class`.
_MODULE = r"(?:conftest|test_\w+)\b"
_IMPORT = re.compile(
    rf"\btests(?:\.\w+)*\.{_MODULE}"
    rf"|\bfrom \.[\w.]*\b{_MODULE}"
    rf"|\bfrom (?:tests|\.)[\w.]* import (?:\([^)]*|[\w, ]*)\b(?P<name>{_MODULE})"
    r"|\b(?:from|import) conftest\b"
)


def imports_in(text, modules):
    """Return the imports of test files. `modules` are the names of such files: a function may be `test_…`, too."""
    return [found[0] for found in _IMPORT.finditer(text) if found["name"] in (None, *modules)]


def test_no_file_imports_from_a_test_file_or_a_conftest():
    files = [file for folder in ("tests", "scripts") for file in (ROOT / folder).rglob("*.py")]
    modules = {file.stem for file in files}
    found = [
        f"{file.relative_to(ROOT)}: {line}"
        for file in files
        if file != Path(__file__)
        for line in imports_in(file.read_text(encoding="utf-8"), modules)
    ]
    advice = "Move what is imported to a plain module of its folder, or to tests/helpers if several folders need it."
    assert not found, "\n".join([advice, *found])


@pytest.mark.parametrize(
    ("text", "is_found"),
    [
        ("from tests.rpc.conftest import PATH", True),
        ("import tests.rpc.test_pool", True),
        ("from tests.rpc import peers, test_pool", True),
        ("from tests.rpc import (\n    peers,\n    test_pool,\n)", True),
        ("from .test_pool import PATH", True),
        ("from . import conftest", True),
        ("from conftest import PATH", True),
        ("serve('tests.rpc.test_pool:Echo')", True),
        ("from tests.rpc.contract import test_a_call_is_answered", False),
        ("from tests.testing import carts", False),
        ("# tests/rpc/test_pool.py has the other cases", False),
    ],
)
def test_each_spelling_of_such_an_import_is_found(text, is_found):
    assert bool(imports_in(text, {"conftest", "test_pool"})) == is_found

"""Parses each module once for all tests here, and keeps the garbage collector out of them."""

from __future__ import annotations

import ast
import gc
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path

import pytest


@cache
def _nodes_of(path: Path) -> list[ast.AST]:
    return [node for node in ast.walk(ast.parse(path.read_bytes())) if not isinstance(node, ast.expr_context)]


@pytest.fixture
def nodes_of() -> Callable[[Path], list[ast.AST]]:
    """Return a function that lists the nodes of a file's syntax tree."""
    return _nodes_of


def pytest_runtest_teardown(item: pytest.Item, nextitem: pytest.Item | None) -> None:
    if nextitem is None or nextitem.path.parent != item.path.parent:
        _nodes_of.cache_clear()


@pytest.fixture(autouse=True)
def _no_collections() -> Iterator[None]:
    """On CPython 3.11, `ast.parse` raises SystemError if a finalizer calls it meanwhile.

    asyncio's finalizers do, for the traceback of an error that nobody read. Any earlier test may have left one.
    """
    gc.disable()
    yield
    gc.enable()

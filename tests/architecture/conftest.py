"""Keeps the garbage collector out of the tests that parse all modules."""

from __future__ import annotations

import gc
from collections.abc import Iterator

import pytest


@pytest.fixture(autouse=True)
def _no_collections() -> Iterator[None]:
    """On CPython 3.11, `ast.parse` raises SystemError if a finalizer calls it meanwhile.

    asyncio's finalizers do, for the traceback of an error that nobody read. Any earlier test may have left one.
    """
    gc.disable()
    yield
    gc.enable()

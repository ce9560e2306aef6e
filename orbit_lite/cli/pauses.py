"""The garbage collector's pauses in a node, which answers nobody meanwhile: shorter on PyPy, fewer on CPython.

One step of PyPy's collector may take 30 to 60 ms. The size of a step is an environment variable that the interpreter
reads when it starts. So we set it and restart the interpreter, in the same process.

CPython looks for garbage after every 700 new objects. A busy node makes them in a few calls, and nearly all are freed
without the collector.
"""

from __future__ import annotations

import gc
import os
import sys
from typing import Final

__all__ = ["limit_pauses"]

_NAME, _STEP = "PYPY_GC_INCREMENT_STEP", "1MB"
_NEW_OBJECTS: Final = 20_000


def limit_pauses() -> None:
    """Set up the collector for a node. On PyPy, restart the program unless it has its setting."""
    if sys.implementation.name == "cpython":
        gc.set_threshold(_NEW_OBJECTS, *gc.get_threshold()[1:])
    elif sys.implementation.name == "pypy" and os.name == "posix" and _NAME not in os.environ:
        os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], os.environ | {_NAME: _STEP})  # noqa: S606

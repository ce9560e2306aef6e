"""Tunes the garbage collector, during whose pauses a node answers nobody, and PyPy's compiler.

One step of PyPy's collector may take 30 to 60 ms. The size of a step is an environment variable that the interpreter
reads when it starts. So we set it and restart the interpreter, in the same process. It also gets a larger nursery: 64
calls in flight outlive a nursery of 4 MB, so the collector would copy all their objects.

CPython looks for garbage after every 700 new objects. A busy node makes them in a few calls, and nearly all are freed
without the collector. So we let it collect less often.

PyPy compiles a function after 1,619 calls, and lets these counts decay. Most code of a node runs once for each entry of
the log, which is too rarely: it would stay in the interpreter, which is several times slower than CPython.
"""

from __future__ import annotations

import gc
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from importlib import import_module
from typing import Final

from orbit_lite._base.system.processes import CAN_EXEC, own_command

_STEP: Final = "PYPY_GC_INCREMENT_STEP"
_SETTINGS: Final = {_STEP: "1MB", "PYPY_GC_NURSERY": "16MB"}
_NEW_OBJECTS: Final = 20_000
_JIT: Final = "decay=0,threshold=300,function_threshold=300,trace_eagerness=60"


def limit_pauses() -> None:
    """Tune the garbage collector for a node, which answers nobody while the collector runs.

    PyPy reads these settings from environment variables when it starts. If they are not set, this restarts the program
    with them, in the same process.
    """
    if sys.implementation.name == "cpython":
        gc.set_threshold(_NEW_OBJECTS, *gc.get_threshold()[1:])
    elif sys.implementation.name == "pypy" and CAN_EXEC and _STEP not in os.environ:
        os.execve(sys.executable, own_command(), _SETTINGS | os.environ)  # noqa: S606


@contextmanager
def loading_for_good() -> Iterator[None]:
    """Spare CPython's collector the modules that the block imports, and all that is older, now and later.

    Use it only before any code of the user's has run, whose garbage would stay for ever.
    """
    if sys.implementation.name != "cpython" or not gc.isenabled():
        yield
        return
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


def compile_early() -> None:
    """Make PyPy's JIT compile sooner, unless the user has passed `--jit` options.

    Call this once the node is ready, because it would slow down the start.
    """
    if sys.implementation.name == "pypy" and not any(word.startswith("--jit") for word in sys.orig_argv):
        with suppress(ImportError):  # a PyPy without a compiler
            import_module("pypyjit").set_param(_JIT)

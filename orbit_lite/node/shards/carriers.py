"""What a shard runs on: a process, a thread, or a subinterpreter in a thread.

All run `shard.run` with the same file descriptors. Only a process can be killed, and only its crash spares the others.
"""

from __future__ import annotations

import importlib.util
import logging
import os
import subprocess
import sys
import threading
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, Protocol

from orbit_lite.errors import ConfigurationError
from orbit_lite.node.shards import shard

__all__ = ["Carrier", "carrier_of"]

_log = logging.getLogger("orbit_lite.shards")

#: Ctrl-C and systemd signal all processes of a node, but only shard 0 may react: it drains the others. The handlers do
#: nothing, and unlike SIG_IGN they are not inherited by the programs that actors start.
_BOOT: Final = (
    "import signal, sys; "
    "[signal.signal(number, lambda *_: None) for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)]; "
    "sys.path[:] = sys.argv[3:]; "
    "from orbit_lite.node.shards.shard import run_process; "
    "run_process(*map(int, sys.argv[2].split()))"
)


class Carrier(Protocol):
    """One running shard. pid: the id of the process in which it runs."""

    pid: int

    def ending(self) -> str:
        """Return how the shard has ended; "" while it runs."""
        ...

    def kill(self) -> None:
        """End the shard by force, if that is possible."""
        ...


class _Process:
    def __init__(self, name: str, descriptors: Sequence[int]) -> None:
        options = [f"-X{key}" if value is True else f"-X{key}={value}" for key, value in sys._xoptions.items()]
        options += [f"-W{option}" for option in sys.warnoptions] + ["-O"] * sys.flags.optimize
        numbers = " ".join(map(str, (os.getpid(), *descriptors)))
        command = [sys.executable, "-P", *options, "-c", _BOOT, name, numbers, *sys.path]
        self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, pass_fds=descriptors)  # noqa: S603
        self.pid = self._process.pid

    def ending(self) -> str:
        code = self._process.poll()
        return "" if code is None else f"signal {-code}" if code < 0 else f"exit code {code}"

    def kill(self) -> None:
        self._process.kill()


class _Thread:
    def __init__(self, run: Callable[..., object], name: str, descriptors: Sequence[int]) -> None:
        self.pid = os.getpid()
        self._thread = threading.Thread(target=run, args=list(map(os.dup, descriptors)), name=name, daemon=True)
        self._thread.start()

    def ending(self) -> str:
        return "" if self._thread.is_alive() else "its thread returned"

    def kill(self) -> None:
        """Do nothing: the thread ends when it notices that its link is lost."""


def _run_in_interpreter(*descriptors: int) -> None:
    interpreter = importlib.import_module("concurrent.interpreters").create()
    try:
        interpreter.call(_boot_interpreter, tuple(sys.path), descriptors)
    finally:
        interpreter.close()


def _boot_interpreter(path: tuple[str, ...], descriptors: tuple[int, ...]) -> None:
    """Run a shard. It uses no globals, so a new interpreter can run it before it knows where this package is."""
    import sys  # noqa: PLC0415

    sys.path[:] = path
    from orbit_lite.node.shards.shard import run  # noqa: PLC0415

    run(*descriptors)


def carrier_of(kind: str) -> Callable[[str, Sequence[int]], Carrier]:
    """Return the function that starts a shard by its name, with copies of the descriptors.

    Raises ConfigurationError if this Python has no such carrier.
    """
    if os.name != "posix":
        raise ConfigurationError("shards need Unix sockets, which this system lacks: run one node for each core")
    if kind == "process":
        return _Process
    if kind == "interpreter":
        if importlib.util.find_spec("concurrent.interpreters") is None:
            raise ConfigurationError("shard_carrier='interpreter': needs CPython 3.14 or later; 'process' always works")
        return partial(_Thread, _run_in_interpreter)
    if getattr(sys, "_is_gil_enabled", lambda: True)():
        _log.warning("shard_carrier='thread': this Python has a GIL, so all shards share one core")
    return partial(_Thread, shard.run)

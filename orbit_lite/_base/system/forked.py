"""A forked process that ends as a Python program does."""

from __future__ import annotations

import multiprocessing
import os
import signal
import sys
from collections.abc import Callable
from contextlib import suppress

from orbit_lite._base.system.forks import keep_private


class ForkedProgram:
    """Runs a function in a forked child. It has the members of `multiprocessing.Process` that a supervisor needs.

    A child of multiprocessing leaves by `os._exit`. This child raises SystemExit out of `start`, so the interpreter
    waits for its threads, runs `atexit`, and flushes its files. Every caller of `start` is therefore unwound in the
    child, too, and must not clean up there what belongs to the parent.

    Attributes:
        sentinel: a descriptor that becomes readable when the child ends.
        exitcode: the child's status, or the negative number of the signal that has ended it. None while it runs.
    """

    def __init__(self, target: Callable[[], None], name: str) -> None:
        self._target = target
        self._name = name
        self.pid: int
        self.sentinel: int
        self.exitcode: int | None = None

    def start(self) -> None:
        """Start the child. Raises OSError."""
        if sys.platform == "win32":
            raise OSError("Windows cannot fork")
        else:  # by which mypy skips the rest for Windows
            for stream in (sys.stdout, sys.stderr):
                with suppress(AttributeError, ValueError):  # it is None, or closed
                    stream.flush()
            self.sentinel, held_by_child = os.pipe()
            try:
                self.pid = os.fork()
            except OSError:
                os.close(held_by_child)
                self.close()
                raise
            if self.pid == 0:
                self.close()
                keep_private(held_by_child)
                multiprocessing.current_process().name = self._name  # logging's `processName`
                self._target()
                sys.exit(0)
            os.close(held_by_child)

    def is_alive(self) -> bool:
        if sys.platform != "win32":
            self._wait(os.WNOHANG)
        return self.exitcode is None

    def join(self) -> None:
        self._wait(0)

    def kill(self) -> None:
        """End the child at once. A signal handler may call this."""
        if sys.platform != "win32" and self.exitcode is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, signal.SIGKILL)

    def close(self) -> None:
        os.close(self.sentinel)

    def _wait(self, options: int) -> None:
        if self.exitcode is not None:
            return
        try:
            pid, status = os.waitpid(self.pid, options)
        except ChildProcessError:  # SIGCHLD is ignored, so the system keeps no status
            pid, status = self.pid, 0
        if pid:
            self.exitcode = os.waitstatus_to_exitcode(status)

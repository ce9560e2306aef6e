"""Signals. Windows has only Ctrl-C and Ctrl-Break, and its event loops handle neither.

A forked child has none of the handlers that are installed here. With them it would ignore `terminate`, and tell its
parent's event loop of the signal instead.
"""

from __future__ import annotations

import asyncio
import atexit
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from functools import cache
from types import FrameType
from typing import Any, Final

from orbit_lite.errors import ConfigurationError


def _present(*names: str) -> tuple[signal.Signals, ...]:
    return tuple(getattr(signal, name) for name in names if hasattr(signal, name))


#: The signals by which another program asks this one to end. On Windows, programs can send only Ctrl-Break.
TERMINATE: Final = _present("SIGTERM", "SIGBREAK")
#: The signal that asks a server to read its settings again, if there is one.
HANG_UP: Final = _present("SIGHUP")
#: The signal that asks a server to log what it is doing, if there is one.
REPORT: Final = _present("SIGUSR1")
#: Seconds in which a shell exits after it has passed SIGHUP on to its jobs.
_SHELL_EXIT = 1.0
#: Seconds in which a further SIGTERM is the same request. systemd signals each process of a service, and a launcher
#: such as `uv run` passes its own signal on.
_SAME_REQUEST = 1.0

#: For each handler of ours, the oldest first: its signal, the handler itself, and the handler before it.
_installed: list[tuple[int, Any, Any]] = []
#: In a thread that forks, `mask` has the signals that it had blocked before.
_forking = threading.local()
#: When SIGTERM asked this process to stop. The key is the process's id, so that a forked child finds nothing.
_terminated_at: dict[int, float] = {}


def posix_signal(name: str) -> signal.Signals:
    """Return a signal such as "SIGSTOP". Raises ConfigurationError on a system that lacks it."""
    if not hasattr(signal, name):
        raise ConfigurationError(f"this needs the signal {name}, which this system lacks: use Linux or macOS")
    return _present(name)[0]


def note_stop_request(number: int) -> None:
    """Record the signal by which a server begins to stop, for `is_same_request`."""
    _terminated_at.clear()
    if number == signal.SIGTERM:
        _terminated_at[os.getpid()] = time.monotonic()


def is_same_request(number: int) -> bool:
    """Return whether a signal only repeats the SIGTERM that `note_stop_request` has recorded."""
    first = _terminated_at.get(os.getpid())
    return number == signal.SIGTERM and first is not None and time.monotonic() - first < _SAME_REQUEST


def _outlast_same_request(number: int) -> None:
    """After a handler's block, keep a repeated SIGTERM from cutting the clean-up. An idle server stops that fast."""
    if not is_same_request(number):
        return

    def pass_on_if_new(number: int, frame: FrameType | None) -> None:
        if not is_same_request(number):
            signal.signal(number, before)
            signal.raise_signal(number)

    before = signal.signal(number, pass_on_if_new)


@cache
def ignore_same_request_at_exit() -> None:
    """Let no repeated SIGTERM end the process while Python finalizes, when no handler runs any more."""

    @atexit.register
    def ignore() -> None:
        if is_same_request(signal.SIGTERM):
            signal.signal(signal.SIGTERM, signal.SIG_IGN)


@contextmanager
def handling(numbers: Iterable[int], handle: Callable[[int, FrameType | None], object]) -> Iterator[None]:
    """Handle these signals with `handle` during the block. Raises ValueError outside the main thread."""
    with ExitStack() as installed:
        for number in numbers:
            before = signal.signal(number, handle)
            installed.callback(_outlast_same_request, number)
            installed.callback(signal.signal, number, signal.SIG_DFL if before is None else before)
            installed.enter_context(_undone_in_children(number, before))
        yield


def handling_if_unused(
    numbers: Iterable[int], handle: Callable[[int, FrameType | None], object]
) -> AbstractContextManager[None]:
    """Do as `handling`, for those of the signals that the program neither handles nor ignores."""
    return handling([number for number in numbers if signal.getsignal(number) == signal.SIG_DFL], handle)


def surviving_hang_up() -> AbstractContextManager[None]:
    """Keep SIGHUP from ending the process during the block, unless the process's terminal has closed.

    A handler that the program has installed stays, and so does the effect of `nohup`.
    """
    fatal = [number for number in HANG_UP if signal.getsignal(number) == signal.SIG_DFL]
    had_terminal = bool(fatal) and _has_terminal()

    def hung_up(number: int, frame: FrameType | None) -> None:
        if not had_terminal:
            return
        if _has_terminal():  # a closing window may signal its shell first, which passes the signal on before it exits
            timer = threading.Timer(_SHELL_EXIT, _repeat_without_terminal, [number])
            timer.daemon = True
            with suppress(RuntimeError):  # the system allows no more threads
                timer.start()
        else:  # the process would keep its ports unseen, and each `print` would fail
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)

    return handling(fatal, hung_up)


def _repeat_without_terminal(number: int) -> None:
    if not _has_terminal():
        os.kill(os.getpid(), number)


def _has_terminal() -> bool:
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY))
    except OSError:
        return False
    return True


@contextmanager
def handling_in_loop(numbers: Iterable[int], handle: Callable[[], object]) -> Iterator[None]:
    """Let the running loop call a function after each of these signals, within the block.

    Raises RuntimeError or ValueError outside the main thread.
    """
    loop = asyncio.get_running_loop()
    with ExitStack() as installed:
        for number in numbers:
            before = signal.getsignal(number)
            try:
                loop.add_signal_handler(number, handle)
            except NotImplementedError:
                installed.enter_context(handling([number], lambda *_: loop.call_soon_threadsafe(handle)))
            else:
                installed.callback(_outlast_same_request, number)
                installed.callback(loop.remove_signal_handler, number)
                installed.enter_context(_undone_in_children(number, before))
        yield


@contextmanager
def _undone_in_children(number: int, before: Any) -> Iterator[None]:
    entry = number, signal.getsignal(number), before
    _installed.append(entry)
    try:
        yield
    finally:
        if entry in _installed:  # else this is the child
            _installed.remove(entry)


if sys.platform != "win32" and hasattr(os, "register_at_fork"):

    def _block() -> None:
        """Before a fork, block the signals for which this module has installed handlers.

        The child inherits those handlers. If the parent sent it a signal before it has reset them, a parent's handler
        would run in the child.
        """
        if _installed:
            _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, [number for number, _, _ in _installed])

    def _unblock() -> None:
        mask = vars(_forking).pop("mask", None)
        if mask is not None:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def _undo() -> None:
        try:
            if _installed:
                signal.set_wakeup_fd(-1)
            while _installed:
                number, ours, before = _installed.pop()
                if signal.getsignal(number) is ours:
                    # An earlier function, such as that of `asyncio.run`, would also act on the parent's loop.
                    default = signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL
                    signal.signal(number, before if before == signal.SIG_IGN else default)
        finally:
            _unblock()

    os.register_at_fork(before=_block, after_in_parent=_unblock, after_in_child=_undo)

"""Signals. Windows has only Ctrl-C and Ctrl-Break, and its event loops handle neither."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from types import FrameType
from typing import Final

from orbit_lite.errors import ConfigurationError


def _present(*names: str) -> tuple[signal.Signals, ...]:
    return tuple(getattr(signal, name) for name in names if hasattr(signal, name))


#: The signals by which another program asks this one to end. On Windows, programs can send only Ctrl-Break.
TERMINATE: Final = _present("SIGTERM", "SIGBREAK")
#: The signal that asks a server to read its settings again, if there is one.
HANG_UP: Final = _present("SIGHUP")


def posix_signal(name: str) -> signal.Signals:
    """Return a signal such as "SIGSTOP". Raises ConfigurationError on a system that lacks it."""
    if not hasattr(signal, name):
        raise ConfigurationError(f"this needs the signal {name}, which this system lacks: use Linux or macOS")
    return _present(name)[0]


@contextmanager
def handling(numbers: Iterable[int], handle: Callable[[int, FrameType | None], object]) -> Iterator[None]:
    """Give signals a plain handler within the block. Raises ValueError outside the main thread."""
    with ExitStack() as installed:
        for number in numbers:
            before = signal.signal(number, handle)
            installed.callback(signal.signal, number, signal.SIG_DFL if before is None else before)
        yield


@contextmanager
def handling_in_loop(numbers: Iterable[int], handle: Callable[[], object]) -> Iterator[None]:
    """Let the running loop call a function after each of these signals, within the block.

    Raises RuntimeError or ValueError outside the main thread.
    """
    loop = asyncio.get_running_loop()
    with ExitStack() as installed:
        for number in numbers:
            try:
                loop.add_signal_handler(number, handle)
            except NotImplementedError:
                installed.enter_context(handling([number], lambda *_: loop.call_soon_threadsafe(handle)))
            else:
                installed.callback(loop.remove_signal_handler, number)
        yield

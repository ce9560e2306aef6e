"""Logs the open calls of this process on SIGUSR1."""

from __future__ import annotations

import logging
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from types import FrameType

from orbit_lite._base.background import start_thread
from orbit_lite._base.system.signals import REPORT, handling_if_unused
from orbit_lite.errors import ConfigurationError
from orbit_lite.rpc import OpenCall, Server

_log = logging.getLogger("orbit_lite.run")


@contextmanager
def listing_on_signal() -> Iterator[list[Server]]:
    """Answer the signal during the block, with the calls of the servers that the block adds to the yielded list.

    Enter it before the user's modules load: a handler that the program installs, earlier or later, has precedence.
    """
    servers: list[Server] = []

    def signalled(number: int, frame: FrameType | None) -> None:  # not by the loop, which may be blocked
        calls = [call for server in servers for call in server.open_calls()]
        with suppress(ConfigurationError):  # the system allows no more threads
            start_thread(partial(_write, calls), "open calls")  # the signal may have interrupted a write to the log

    with handling_if_unused(REPORT, signalled):
        yield servers


def _write(calls: Sequence[OpenCall]) -> None:
    """Log the list whole: at any log level, and with a reference, which keeps its lines from counting as repeats."""
    fields = {"pid": os.getpid(), "reference": os.urandom(4).hex()}
    for line in (f"open calls of process {os.getpid()}: {len(calls)}", *map(str, calls)):
        _log.handle(_log.makeRecord(_log.name, logging.INFO, __file__, 0, line, (), None, extra=fields))

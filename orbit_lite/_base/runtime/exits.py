"""Ends the process of a server by force, where Python would wait."""

from __future__ import annotations

import asyncio
import logging
import os
import sys
import time
from contextlib import suppress

from orbit_lite._base.background import is_exiting, start_thread

#: Seconds that a process has at least to end by itself.
_EXIT_GRACE = 2.0


def exit_by(deadline: float, status: int, log: logging.Logger, message: str) -> None:
    """Force the process to exit at a deadline, if tasks or threads still keep it alive.

    Python would wait for any task that ignores its cancellation, and for any executor thread, such as `to_thread`'s.

    Args:
        deadline: a time of `time.monotonic`.
        status: the exit status.
        message: is logged if force is needed.
    """
    loop = asyncio.get_running_loop()

    def watch() -> None:
        time.sleep(max(deadline - time.monotonic(), _EXIT_GRACE))
        if is_exiting() or not loop.is_closed():  # else the caller of the command goes on with other work
            exit_now(status, log, message)

    with suppress(RuntimeError):  # the system allows no more threads
        start_thread(watch, "exit")


def exit_now(status: int, log: logging.Logger, message: str) -> None:
    """Log a message, and end the process with `os._exit`. Logging may block, so wait at most a second for it."""

    def tell() -> None:
        log.error(message)
        sys.stdout.flush()

    try:
        start_thread(tell, "last words").join(1.0)
    finally:
        os._exit(status)

"""End futures whose callers may have left."""

import asyncio
from collections.abc import Iterable
from typing import Any


def settle(waiting: Iterable[asyncio.Future[Any]], outcome: object) -> None:
    """Give each future that is not done the outcome: an exception to raise, or else its result."""
    for future in waiting:
        if future.done():
            continue
        if isinstance(outcome, BaseException):
            future.set_exception(outcome)
            future.exception()  # marks it as retrieved: nobody need wait for it
        else:
            future.set_result(outcome)

"""Complete futures whose waiters may have left, and wake the waiters of many futures together."""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Self

from orbit_lite._runtime.finalizers import AVOIDS_FINALIZERS, without_finalizer


def settle(waiting: Iterable[asyncio.Future[Any]], outcome: object) -> None:
    """Complete each future that is not done: with `outcome` as its exception if it is one, or else as its result."""
    for future in waiting:
        if future.done():
            continue
        if isinstance(outcome, BaseException):
            future.set_exception(outcome)
            future.exception()  # marks it as retrieved: nobody need wait for it
        else:
            future.set_result(outcome)


class Batched(asyncio.Future[None]):
    """A future that completes together with others, so that one loop callback (`tell`) can run all their listeners.

    Attributes:
        listeners: the future's callbacks. Its creator sets the list; it is None once `tell` has begun to call them.
    """

    if AVOIDS_FINALIZERS:  # `settle` leaves a finalizer nothing to report

        def __new__(cls) -> Self:
            return without_finalizer(cls)

    else:
        __slots__ = ("listeners",)

    listeners: list[Callable[[asyncio.Future[None]], object]] | None


def when_done(future: asyncio.Future[None], listener: Callable[[asyncio.Future[None]], object]) -> None:
    """Call `listener` when the future is done, like `add_done_callback`, but in no particular `contextvars` context."""
    try:
        future.listeners.append(listener)  # type: ignore[attr-defined]
    except AttributeError:  # it is not `Batched`, or its listeners are being told
        future.add_done_callback(listener)


def tell(futures: Iterator[Batched]) -> None:
    """Call the listeners of futures that are done, in order. Call this only where no task runs."""
    for future in futures:
        listeners, future.listeners = iter(future.listeners or ()), None
        try:
            for listener in listeners:
                listener(future)
        except BaseException:  # such as a task's SystemExit: the others have to clean up
            for listener in listeners:
                future.add_done_callback(listener)
            future.get_loop().call_soon(tell, futures)
            raise

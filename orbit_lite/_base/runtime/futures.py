"""Complete futures whose waiters may have left, and wake the waiters of many futures together."""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Self

from orbit_lite._base.runtime.finalizers import AVOIDS_FINALIZERS, without_finalizer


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
    """A future that is completed together with many others, and whose callbacks are run together with theirs.

    An ordinary future schedules each of its callbacks on the event loop separately. For these futures, a single call of
    `tell` runs the callbacks of the whole batch.

    Attributes:
        listeners: the callbacks that `tell` runs. The code that creates the future must set this list. It is None once
            `tell` has begun to call them.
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
    """Run the callbacks in `listeners` of each of these completed futures, in order.

    Call this from a plain callback of the event loop, never from inside a task.
    """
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

"""Options that several commands share, and functions that run asynchronous work."""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from typing import TYPE_CHECKING, Any, TypeVar

import click

from orbit_lite.cli.places import place_of
from orbit_lite.errors import quote

if TYPE_CHECKING:
    from orbit_lite.rpc import Channel


DEFAULT_TIMEOUT = 10.0

# click 8.1 is generic only for type checkers, not at run time.
if TYPE_CHECKING:
    _ParamType = click.ParamType[float]
else:
    _ParamType = click.ParamType

_Function = TypeVar("_Function", bound=Callable[..., Any])
_T = TypeVar("_T")


class Duration(_ParamType):
    """A click parameter type that converts a duration such as 250ms to seconds. It must be over 0, up to a day."""

    name = "duration"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> float:
        if isinstance(value, float | int):
            return float(value)
        from orbit_lite.config import DURATION

        try:
            seconds: float = DURATION.read(value)
        except ValueError:
            seconds = 0.0
        if not 0 < seconds <= 86400:
            self.fail(f"{quote(str(value))!r} is no duration: write 250ms, 30s or 5m, at most a day", param, ctx)
        return seconds


def json_option(function: _Function) -> _Function:
    """Decorate a command with the flag --json, which it gets as the argument `as_json`."""
    return click.option("--json", "as_json", is_flag=True, help="Print JSON, also for errors.")(function)


def timeout_option(function: _Function, *, default: float = DEFAULT_TIMEOUT) -> _Function:
    """Decorate a command with the option --timeout, which it gets in seconds."""
    return click.option(
        "--timeout",
        type=Duration(),
        default=f"{default:g}s",
        show_default=True,
        metavar="DURATION",
        help="How long to wait for the answer, such as 250ms or 30s.",
    )(function)


class WholeNumber(click.IntRange):
    """A `click.IntRange` with a clearer error message. click's would call `x` "not a valid integer range"."""

    name = "whole number"

    def get_metavar(self, *_args: object, **_kwargs: object) -> str:
        """Return "N" as the placeholder in `--help`, where "whole number" would look like two arguments."""
        return "N"


def run(work: Coroutine[Any, Any, _T]) -> _T:
    """Run asynchronous work. Ctrl-C cancels it, so that it can clean up, and then raises KeyboardInterrupt."""
    import asyncio

    return asyncio.run(work)


@contextmanager
def ended_by_sigterm() -> Iterator[None]:
    """Let SIGTERM raise SystemExit, so that this process first ends its helpers and removes its unfinished files."""
    import signal
    import threading

    from orbit_lite._base.system.signals import TERMINATE, handling

    signals_by_exit: dict[BaseException | None, int] = {}
    report = sys.unraisablehook

    def end(number: int, _: object) -> None:
        ending = SystemExit(128 + number)
        signals_by_exit[ending] = number
        raise ending

    def repeat_or_report(dropped: sys.UnraisableHookArgs) -> None:
        """Raise a signal again if its SystemExit was lost. Report any other unraisable exception as usual.

        The SystemExit is lost if the signal arrives during a finalizer, because Python ignores exceptions in
        finalizers.
        """
        if dropped.exc_type is SystemExit and dropped.exc_value in signals_by_exit:
            threading.Timer(0.1, signal.raise_signal, [signals_by_exit[dropped.exc_value]]).start()
        else:
            report(dropped)

    with ExitStack() as stack:
        with suppress(ValueError):  # only the main thread can handle signals
            stack.enter_context(handling(TERMINATE, end))
            sys.unraisablehook = repeat_or_report
            stack.callback(setattr, sys, "unraisablehook", report)
        yield


@asynccontextmanager
async def connected(endpoint: str, timeout: float) -> AsyncIterator[Channel]:
    """Connect to the node at `endpoint` with the credentials that `place_of` finds, and yield the channel.

    Args:
        timeout: the seconds for connecting, and for calls that set no timeout.

    Raises:
        ParseError: the endpoint is invalid.
        ConnectError, TimeoutError: no server answers.
    """
    from orbit_lite.rpc import Channel, TransportConfig

    config = TransportConfig(connect_timeout=min(timeout, 3600.0), request_timeout=timeout)
    place = place_of(endpoint)
    async with Channel.from_url(place.url, config=config, ssl=place.credentials) as channel:
        await channel.connect()
        yield channel

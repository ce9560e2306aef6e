"""An actor system that makes spans. A node uses this module only if tracing is on."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Sequence
from functools import partial
from typing import Any, TypeVar

from orbit_lite.actors.call import current_call
from orbit_lite.actors.spans import in_span, in_transaction_span
from orbit_lite.actors.system import ActorSystem
from orbit_lite.model import AddressableReference, InvocationRequest, Json, JsonText
from orbit_lite.telemetry.tracing import Tracing, moment

_Result = TypeVar("_Result")


class TracedActorSystem(ActorSystem):
    """An actor system that creates a span for each traced call. Calls from the node's program may start a trace."""

    def __init__(self, tracing: Tracing, *arguments: Any, **options: Any) -> None:
        self._tracing = tracing
        super().__init__(*arguments, **options)

    def invoke(
        self, reference: AddressableReference, method: str, args: Sequence[Json], **options: Any
    ) -> Coroutine[Any, Any, Json]:
        """Call an actor, here or on another node. See `ActorCaller`."""
        work = super().invoke(reference, method, args, **options)
        return in_span(reference, method, work) if self._wants_span() else work

    def run_transaction(
        self, function: Callable[..., Awaitable[_Result]], args: Sequence[object], **options: Any
    ) -> Coroutine[Any, Any, _Result]:
        """Run a function as a transaction. See `ActorCaller`."""
        work = super().run_transaction(function, args, **options)
        return in_transaction_span(function, work) if self._wants_span() else work

    def _wants_span(self) -> bool:
        return moment() is not None or (current_call.get() is None and self._tracing.begins())

    def handle(self, request: InvocationRequest, **options: Any) -> Coroutine[Any, Any, JsonText]:
        """Serve a peer's or client's call. See `InvocationHandler`."""
        work = super().handle(request, **options)
        return work if moment() is None else in_span(request.reference, request.method, work)

    def run_at_once(self, *call: Any) -> str | None:
        """Try the synchronous fast path, but return None for a traced call: only the regular path creates spans."""
        return super().run_at_once(*call) if moment() is None else None

    def pass_on_at_once(self, *call: Any) -> Awaitable[JsonText] | None:
        """Try the fast path for forwarding, but return None for a traced call: only the regular path creates spans."""
        return super().pass_on_at_once(*call) if moment() is None else None


def traced(system: type[ActorSystem], ratio: float | None) -> Callable[..., ActorSystem]:
    """Return a factory for the actor system class with tracing added, or the class itself if `ratio` is None."""
    if ratio is None:
        return system
    return partial(type(system.__name__, (TracedActorSystem, system), {}), Tracing(ratio))

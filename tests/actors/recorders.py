"""Stand-ins that remember the calls that they get."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from typing import TypeVar

from orbit_lite.model import AddressableReference, InvocationRequest, Json, JsonText, NodeId, Outcome

_Result = TypeVar("_Result")


class RecordingCaller:
    """What a reference or a proxy calls: remembers each call and transaction."""

    def __init__(self) -> None:
        self.calls: list[tuple[AddressableReference, str, Sequence[Json], float | None]] = []
        self.transactions: list[tuple[str | None, float | None]] = []

    async def invoke(
        self, reference: AddressableReference, method: str, args: Sequence[Json], *, timeout: float | None = None
    ) -> Json:
        self.calls.append((reference, method, args, timeout))
        return "result"

    async def stream(
        self, reference: AddressableReference, method: str, args: Sequence[Json], *, timeout: float | None = None
    ) -> AsyncGenerator[Json, None]:
        yield await self.invoke(reference, method, args, timeout=timeout)

    async def run_transaction(
        self,
        function: Callable[..., Awaitable[_Result]],
        args: Sequence[object],
        *,
        id: str | None = None,
        timeout: float | None = None,
    ) -> _Result:
        self.transactions.append((id, timeout))
        return await function(*args)

    async def outcome(self, id: str) -> Outcome:
        return Outcome(is_committed=(id, None) in self.transactions)


class RecordingInvoker:
    """The way to other nodes: remembers what was sent there."""

    def __init__(self) -> None:
        self.sent: list[tuple[NodeId, InvocationRequest, int, float | None]] = []

    async def invoke(
        self, node_id: NodeId, request: InvocationRequest, *, attempts: int = 0, timeout: float | None = None
    ) -> JsonText:
        self.sent.append((node_id, request, attempts, timeout))
        return '"from there"'

"""A participant that notes its messages, and requests for it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime

from orbit_lite.converters import TransactionMessageConverter
from orbit_lite.model import AddressableReference, Commit, NodeId, TransactionId, TransactionMessage, TransactionState
from orbit_lite.rpc import Deadline, current_deadline
from orbit_proto.orbit.transactions import (
    BroadcastMessageRequest,
    Target,
    TransactionMessageProto,
    TransactionMessageRequest,
)

NODE, PEER = NodeId("n1"), NodeId("n2")
SENDER = "(default:n2)"
TX = TransactionId("t1", PEER, datetime(2026, 1, 1, tzinfo=UTC))
Act = Callable[[AddressableReference], Awaitable[object]]


@dataclass
class Participant:
    """Records what it handles; `act` decides what becomes of it."""

    act: Act | None = None
    known: dict[str, tuple[TransactionState, tuple[AddressableReference, ...]]] = field(default_factory=dict)
    handled: list[tuple[AddressableReference, TransactionMessage, NodeId]] = field(default_factory=list)
    deadlines: list[Deadline | None] = field(default_factory=list)

    async def handle(self, target: AddressableReference, message: TransactionMessage, *, sender: NodeId) -> None:
        self.handled.append((target, message, sender))
        self.deadlines.append(current_deadline())
        if self.act is not None:
            await self.act(target)

    async def status(self, transaction_id: str) -> tuple[TransactionState, tuple[AddressableReference, ...]] | None:
        return self.known.get(transaction_id)

    @property
    def targets(self) -> list[str]:
        return [str(target) for target, _, _ in self.handled]


def wire(message: TransactionMessage) -> TransactionMessageProto:
    return TransactionMessageConverter.to_proto(message)


def request(
    key: str = "a",
    *,
    message: TransactionMessageProto | None = None,
    timeout_ms: int = 0,
    sender: str = SENDER,
    kind: str = "Account",
) -> TransactionMessageRequest:
    message = wire(Commit(TX)) if message is None else message  # an empty message is false
    return TransactionMessageRequest(sender, kind, key, message, timeout_ms)


def broadcast(*targets: str, timeout_ms: int = 0, sender: str = SENDER) -> BroadcastMessageRequest:
    """Make a broadcast. targets: written as `Type:key`."""
    addressees = [Target(*target.split(":", 1)) for target in targets]
    return BroadcastMessageRequest(sender, addressees, wire(Commit(TX)), timeout_ms)

"""The client call that `orbit_lite.grpcio` uses. That package queues messages itself, and needs the raw headers."""

from __future__ import annotations

from typing import Any

from orbit_lite.http2.fields import HeaderBlock
from orbit_lite.rpc.client._calls.attempts import Attempts
from orbit_lite.rpc.client.call import ClientCall
from orbit_lite.rpc.client.pooled_channel import PooledChannel
from orbit_lite.rpc.link.exchange import Exchange
from orbit_lite.rpc.method import Method
from orbit_lite.rpc.wire.framing import Framed
from orbit_lite.rpc.wire.headers import Outcome
from orbit_lite.rpc.wire.metadata import Metadata


class DrivenCall(ClientCall[bytes, bytes]):
    """A call with raw bytes as messages, whose sending and retries `orbit_lite.grpcio` controls.

    A streaming call makes its further attempts itself. A unary call is a single attempt, so that it can be hedged.

    Args:
        attempts: the retry state. The call begins as its current attempt.
        channel: the channel of that attempt.
    """

    def __init__(self, attempts: Attempts[Any], channel: PooledChannel, method: Method, metadata: Metadata) -> None:
        deadline = attempts.attempt_deadline
        self._first_caller = channel._caller_of(method, deadline)
        own_attempts = None if method.is_unary else attempts
        super().__init__(self._first_caller, method, attempts.numbered(metadata), deadline, _attempts=own_attempts)

    def take_over_exchange(self, exchange: Exchange, framed: Framed) -> None:
        """Continue a unary call whose request the fast path (the channel's `open_at_once`) has sent already."""
        self._first_caller.slot = exchange.ticket
        self.take_over(exchange.stream(), framed)

    # ---------------------------------------------------------------- the response

    @property
    def head(self) -> HeaderBlock | None:
        """The first header block of the response."""
        return self._stream.link.head if self._stream.is_open else None

    @property
    def tail(self) -> HeaderBlock | None:
        """The header block with the status. It is `head` if the response has nothing else."""
        return self._stream.link.tail or self.head if self._stream.is_answered else None

    @property
    def is_head_only(self) -> bool:
        """Whether the whole response is one header block."""
        return self._stream.is_open and self._stream.link.is_head_only

    @property
    def outcome(self) -> Outcome | None:
        """The status and trailing metadata from the server; None until the call has read them."""
        return self._stream.outcome

    @property
    def is_answered(self) -> bool:
        """Whether the whole response has arrived, and no other attempt will follow."""
        return self._stream.is_answered and (self._is_committed or not self.is_head_only)

    @property
    def has_ended(self) -> bool:
        """Whether the call has its status, or has failed."""
        return self._stream.outcome is not None or self._stream.failure is not None

    # ---------------------------------------------------------------- a stream of requests

    def send_now(self, message: bytes, *, uses_turn: bool) -> bool:
        """Send a message if that needs no wait, and return whether it was sent. After False, use `send_message`.

        Raises the same errors as `send_message`.

        Args:
            uses_turn: the caller is a task, which must let other tasks run from time to time.
        """
        return self._send_alone(self._frame(message)) if uses_turn else self._send_now(message)

    def send_if_room(self, message: bytes) -> bool:
        """Buffer a message, to be written together with the next message. Return False if it would have to wait.

        The caller must have the next message ready.
        """
        return self._send_if_room(message)

    @property
    def needs_drain(self) -> bool:
        """Whether the last message is still buffered, so that the event loop has to run to write it."""
        return self._stream.link.connection.outbox.needs_loop

    async def drain(self) -> None:
        """Wait until the last message has been written to the socket."""
        if self._stream.is_open:
            await self._stream.link.drain()

"""The client's side of `orbit.lite.Transactions`.

A client keeps one call open to each of its coordinators, to show that it is alive. So an attempt needs no more than its
own calls and the commit, and nodes notice when a client is lost.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
from collections.abc import Awaitable, Callable, Hashable, Sequence
from dataclasses import dataclass, field
from functools import partial
from time import monotonic
from typing import TypeVar, cast

from orbit_lite._base.background import Tasks
from orbit_lite.actors.model.json_values import parse_result
from orbit_lite.actors.transactions.coordinator import CANCELLED, is_abandoned
from orbit_lite.actors.values.arguments import render_arguments
from orbit_lite.actors.wire.calls import write_call
from orbit_lite.actors.wire.participation import ClientRequests, OutcomeConverter
from orbit_lite.converters.presence import build, fields, uint64
from orbit_lite.errors import (
    ConnectError,
    Executed,
    NetworkError,
    OrbitError,
    TimeoutError,
    TransactionAborted,
    TransactionInDoubt,
    quote,
)
from orbit_lite.model import AddressableReference, Json, Outcome
from orbit_lite.rpc import ConnectionPool, Method, PooledChannel
from orbit_proto.orbit import lite

_log = logging.getLogger("orbit_lite.services.attendance")

_Result = TypeVar("_Result")

_INVOKE, _COMMIT = "/orbit.lite.Transactions/Invoke", "/orbit.lite.Transactions/Commit"
_ATTEND = Method("/orbit.lite.Transactions/Attend", False, True, lite.AttendRequest, lite.AttendResponse)


class CoordinatingNode:
    """The client's handle of a node that coordinates its transactions.

    The client keeps a gRPC call `Attend` open, from which the node knows that the client is alive.

    Args:
        hello: the node's first answer to that call.
    """

    def __init__(
        self, coordinators: Coordinators, url: str, stub: lite.TransactionsStub, hello: lite.AttendResponse
    ) -> None:
        state = fields(hello)
        self.stub = stub
        self.ask = cast(PooledChannel, stub.channel).unary_unary
        self.client = uint64(state, "client")
        self.write = ClientRequests(self.client)
        self.numbers = itertools.count(1)
        self._ahead = uint64(state, "now") / 1000 - monotonic()
        self._coordinators = coordinators
        self._url = url

    def now(self) -> int:
        """Return the time in milliseconds since 1970, by the node's clock."""
        return int((monotonic() + self._ahead) * 1000)

    def undo(self, number: int) -> None:
        """Ask the node, in the background, to roll back this client's transaction attempt with the given number."""
        self._coordinators.tasks.spawn(self._undo(number), f"undo transaction at {self._url}")

    async def _undo(self, number: int) -> None:
        try:
            await self.stub.roll_back(lite.RollBackRequest(self.client, number))
        except TransactionAborted:
            pass  # it had ended
        except OrbitError as error:
            _log.info("%s does not undo a transaction: %s", self._url, error, extra={"code": error.orb_code})
            self._coordinators.leave(self._url)  # the node then rolls back all attempts


class Coordinators:
    """The nodes that coordinate transactions of one client."""

    def __init__(self, pool: ConnectionPool) -> None:
        self._pool = pool
        self._found: dict[str, asyncio.Future[CoordinatingNode]] = {}
        self._calls: dict[str, asyncio.Task[None]] = {}
        self.tasks = Tasks()

    def __len__(self) -> int:
        return len(self._found)

    async def find(self, url: str, timeout: float) -> CoordinatingNode:
        """Return the handle of the node at this URL, so that the node can coordinate a transaction of this client.

        The client keeps one gRPC call, `Attend`, open to each such node, to show that it is alive. This opens that call
        if necessary.

        Raises OrbitError. No transaction has begun then, so the caller may try another node.
        """
        found = self._found.get(url)
        if found is None:
            found = self._found[url] = asyncio.get_running_loop().create_future()
            self._calls[url] = self.tasks.spawn(self._attend(url, found), f"attend {url}")
        if not found.done():
            await asyncio.wait([found], timeout=timeout)
            if not found.done():
                raise TimeoutError(f"{url} did not answer in {timeout:.1f} s", executed=Executed.NO)
        return found.result()

    async def _attend(self, url: str, found: asyncio.Future[CoordinatingNode]) -> None:
        problem: OrbitError = ConnectError(f"{url} has left", executed=Executed.NO)
        channel = self._pool.channel(url, retry=False)
        try:
            async with channel.request(_ATTEND.path, _ATTEND, lite.AttendRequest, lite.AttendResponse) as call:
                await call.send_message(lite.AttendRequest(), end=True)
                async for reply in call:
                    if not found.done():
                        found.set_result(CoordinatingNode(self, url, lite.TransactionsStub(channel), reply))
        except OrbitError as error:
            problem = error
            problem.executed = Executed.NO
        finally:
            if self._found.get(url) is found:
                del self._found[url], self._calls[url]
            if not found.done():
                found.set_exception(problem)
                found.exception()  # marks it as retrieved: its callers may have left

    def leave(self, url: str) -> None:
        """End the `Attend` call to the node at `url`, by which the client shows that it is alive.

        The node then rolls back all open transactions that it coordinates for this client.
        """
        if (call := self._calls.get(url)) is not None:
            call.cancel()

    async def settle(self, transaction: str, url: str, timeout: float, *, is_final: bool = False) -> Outcome:
        """Ask the node at `url` how a transaction ended. This aborts any attempt at it that is still running.

        Raises OrbitError. The caller may then ask another node.

        Args:
            is_final: also prevent later retries of the transaction from committing.
        """
        stub = lite.TransactionsStub(self._pool.channel(url, retry=False))
        try:
            reply = await stub.settle(lite.SettleRequest(transaction, is_final), timeout=timeout)
        except OrbitError as error:
            error.executed = Executed.NO  # asking twice has the same effect as asking once
            raise
        return OutcomeConverter.from_proto(reply)

    async def close(self) -> None:
        """End the gRPC calls (`Attend`) by which this client shows its coordinating nodes that it is alive.

        Those nodes then roll back the client's unfinished transactions.
        """
        await self.tasks.cancel()


async def _fail(error: OrbitError, _: float) -> None:
    raise error


@dataclass(eq=False, repr=False)
class ClientRun:
    """The client's side of one attempt at a transaction, which a node coordinates. Implements `Run`.

    Attributes:
        owner: the client.
        choose: chooses the coordinating node; see `OrbitClient.coordinator`.
        settle: asks any node how a transaction ended.
        id: the transaction's id. If the user has chosen the id, call `begin` before any actor is called. It finds out
            whether a transaction with this id has already committed.
        since: when the transaction's first attempt began, in Unix milliseconds. None until a node is chosen.
        deadline: the monotonic time at which the attempt must end.
    """

    owner: object
    choose: Callable[[Hashable, float], Awaitable[tuple[CoordinatingNode, Callable[[str, str], None]]]]
    settle: Callable[[str], Awaitable[Outcome]]
    id: str
    since: int | None
    deadline: float
    #: The log index that `Records.begin` has returned for this attempt, or None if the node has not reported it.
    begun: int | None = None
    afterwards: Sequence[Callable[[float], Awaitable[None]]] = ()
    _flaw: str = ""
    _has_abandoned: bool = False  # whether a call was abandoned, so that its effect is unknown
    _node: CoordinatingNode | None = None  # from the beginning until it has confirmed the end
    _number: int = 0
    _is_over: bool = False
    _beginning: asyncio.Lock | None = field(default_factory=asyncio.Lock)  # None: the attempt has begun

    async def begin(self, node: CoordinatingNode, first: int | None = None) -> Outcome:
        """Ask a node to begin this attempt at the transaction. Call this before the attempt calls any actor.

        Args:
            first: None for the transaction's first attempt. A retry passes the attribute `begun` of the first attempt,
                which is the log index at which that attempt began. See `Records.begin`.

        Returns:
            The transaction's outcome so far. If a transaction with the same id has committed already, the outcome says
                so, and the node has not begun a new attempt.

        Raises:
            OrbitError: the attempt has not begun, and the caller may ask another node.
        """
        self._use(node)
        request = lite.BeginRequest(node.client, self._number, self.id, self.since or 0, first)
        try:
            reply = await node.stub.begin(request, timeout=self.deadline - monotonic())
        except BaseException as error:
            node.undo(self._number)
            if isinstance(error, OrbitError):
                error.executed = Executed.NO
            raise
        self._beginning, self.begun = None, reply.begun
        return OutcomeConverter.from_proto(reply)

    def _use(self, node: CoordinatingNode) -> None:
        if self._is_over:
            raise _ended()
        self._node, self._number = node, next(node.numbers)
        self.since = self.since or node.now()

    async def invoke(
        self, reference: AddressableReference, method: str, args: Sequence[Json], *, timeout: float | None = None
    ) -> Json:
        """Call an actor's method within the transaction, and return its result.

        If no node has begun this attempt at the transaction yet, this call begins it, and concurrent calls wait until
        this call has ended. The actor's own node then coordinates the transaction, if the client knows that node.
        """
        call = write_call(reference, method, render_arguments(args))
        if (beginning := self._beginning) is not None:
            async with beginning:
                if self._beginning is not None:
                    node, learn_home = await self.choose(reference, self.deadline)
                    self._use(node)
                    try:
                        return await self._call(call, method, timeout, learn_home)
                    finally:
                        self._beginning = None
        return await self._call(call, method, timeout)

    async def _call(
        self,
        call: bytes,
        method: str,
        timeout: float | None,
        learn_home: Callable[[str, str], None] | None = None,
    ) -> Json:
        if (node := self._node) is None or self._is_over:
            raise _ended()
        if learn_home is None:
            request = node.write.call(call, self._number)
        else:
            request = node.write.first_call(call, self._number, self.id, self.since or 0)
        try:
            reply = await node.ask(_INVOKE, request, lite.TransactedResult, timeout=timeout)
        except BaseException as error:
            self._has_abandoned |= is_abandoned(error)
            raise
        if learn_home is not None and "home" in vars(reply):
            learn_home(reply.home.node_id, reply.home.url)
        return parse_result(reply.value, method=method)

    async def nest(self, transaction: str, result: str | None) -> Outcome:
        """Ask the coordinator to begin or to end the nested transaction whose id is `transaction`.

        Args:
            result: None to begin the nested transaction. To end it, its result as JSON text.
        """
        if (beginning := self._beginning) is not None:
            async with beginning:
                if self._beginning is not None:
                    await self.begin((await self.choose(None, self.deadline))[0])
        if (node := self._node) is None or self._is_over:
            raise _ended()
        request = build(lite.NestRequest, client=node.client, number=self._number, id=transaction, result=result or "")
        return OutcomeConverter.from_proto(await node.stub.nest(request))

    def spoil(self, flaw: str) -> None:
        """Doom this attempt at the transaction: its `commit` will raise TransactionAborted with the message `flaw`.

        If this is called several times, the first message is kept.
        """
        self._flaw = self._flaw or flaw

    async def commit(self, result: str) -> Outcome:
        """Commit the attempt with this result, and return the outcome.

        Raises:
            TransactionAborted: the attempt has not committed.
            TransactionInDoubt: the coordinator was lost, and no other node can tell the outcome.
        """
        self._is_over = True
        if self._flaw:
            raise TransactionAborted(self._flaw, retryable=False)
        if self._has_abandoned:
            raise TransactionAborted(CANCELLED, retryable=True)
        if (node := self._node) is None:
            return Outcome(is_committed=True, result=result)
        try:
            reply = await node.ask(_COMMIT, node.write.commit(self._number, result), lite.TransactionOutcome)
        except (NetworkError, TimeoutError, TransactionInDoubt) as error:
            if isinstance(error, TimeoutError) and error.executed is Executed.YES:  # in the coordinator's `afterwards`
                self.afterwards = [partial(_fail, error)]
            return await self._learn(error)
        except TransactionAborted:
            self._node = None
            raise
        self._node = None
        return Outcome(reply.is_committed, reply.result)

    async def _learn(self, error: OrbitError) -> Outcome:
        """Ask the other nodes whether the transaction has committed, after its coordinator was lost during the commit.

        Raises TransactionAborted if it has not committed, and TransactionInDoubt if no node can tell.
        """
        try:
            outcome = await self.settle(self.id)
        except OrbitError as doubt:
            problem = f"nobody knows whether transaction {quote(self.id)} has committed; ask for its outcome"
            raise TransactionInDoubt(f"{problem}: {doubt}") from error
        if not outcome.is_committed:
            raise TransactionAborted(f"its coordinator was lost: {error}", retryable=True) from error
        return outcome

    async def roll_back(self) -> None:
        """Roll back this attempt at the transaction, and wait until the coordinator has confirmed that.

        Raises TransactionAborted if the coordinator cannot be reached.
        """
        self._is_over = True
        if (node := self._node) is None:
            return
        try:
            await node.stub.roll_back(lite.RollBackRequest(node.client, self._number))
        except NetworkError as error:
            raise TransactionAborted(f"its coordinator was lost: {error}", retryable=True) from error
        self._node = None

    async def abandon(self) -> None:
        """End the attempt without waiting. If it is still open, the coordinator is asked to roll it back."""
        self._is_over = True
        node, self._node = self._node, None
        if node is not None:
            node.undo(self._number)


def _ended() -> TransactionAborted:
    return TransactionAborted("the transaction has ended", retryable=True)

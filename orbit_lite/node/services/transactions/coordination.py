"""`orbit.lite.Transactions`: a node coordinates the transactions of clients, and of actors on other nodes.

A client's idle transaction is rolled back a minute after the time limit of its last call.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AbstractContextManager

from orbit_lite.actors.transactions.attempts import LocalRun
from orbit_lite.actors.transactions.driver import Transactions
from orbit_lite.actors.transactions.fingerprints import as_of_client, is_of_node
from orbit_lite.actors.transactions.running import without_stamp
from orbit_lite.actors.wire.calls import read_call
from orbit_lite.actors.wire.participation import (
    MAX_ID,
    OutcomeConverter,
    TransactedCallConverter,
    TransactionContextConverter,
)
from orbit_lite.converters.presence import fields, flag, required, text, uint64
from orbit_lite.errors import (
    AuthenticationError,
    ClusterError,
    ConversionError,
    DrainingError,
    InternalError,
    OrbitError,
    OverloadedError,
    Status,
    TransactionAborted,
    quote,
)
from orbit_lite.model import JsonText, NodeId, Outcome
from orbit_lite.model.participation import Tentative
from orbit_lite.model.records import ANSWERS_KEPT
from orbit_lite.node.services.actors.service import for_caller
from orbit_lite.node.services.transactions.ids import Ids
from orbit_lite.node.services.transactions.tracebacks import add_traceback
from orbit_lite.rpc import current_call, current_deadline
from orbit_lite.services.callers import Allow, AllowCall, as_rules, check_invocation, check_node
from orbit_proto.orbit import lite

#: Maximum number of concurrent attempts per client.
_MOST_RUNS = 1_000
#: Seconds after which an idle attempt is rolled back, and between two checks.
_SILENCE, _LOOK = 60.0, 5.0
#: Seconds for the work that follows a commit (`Run.afterwards`), unless the client gives a deadline.
_AFTERWARDS = 30.0
#: In a question to the access rules, stands for the types or methods that no rule names.
_OTHERS = "*"


class _Client:
    """A connected client whose transactions this node coordinates.

    Attributes:
        name: the random number by which the client identifies itself in its requests.
        runs: the client's open transaction attempts, by the numbers that the client has given them.
        may_leave: a future that is resolved when this node stops coordinating transactions for the client.
    """

    def __init__(self, name: int) -> None:
        self.name = name
        self.runs: dict[int, LocalRun] = {}
        self._ends: dict[int, float] = {}  # when each attempt expires unless the client sends a request
        self._undone: dict[int, None] = {}  # the last attempts whose end overtook their beginning
        self.may_leave: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def check(self, number: int) -> None:
        """Raise OrbitError if the client may not begin a transaction attempt with this number."""
        if number in self.runs:
            raise ConversionError("number", f"attempt {number} goes on already")
        if number in self._undone:
            raise TransactionAborted("the transaction has ended", retryable=True)
        if len(self.runs) >= _MOST_RUNS:
            raise OverloadedError(f"{_MOST_RUNS} transactions of the client go on")

    def forbid(self, number: int) -> None:
        """Record the attempt `number` as ended, so that a later request to begin that transaction attempt is refused.

        This is needed when the client's request to end the attempt has overtaken its request to begin it.
        """
        self._undone[number] = None
        if len(self._undone) > _MOST_RUNS:
            del self._undone[next(iter(self._undone))]

    def keep(self, number: int, timeout: float | None) -> None:
        """Postpone the deadline at which the transaction attempt `number` is rolled back for being idle.

        Args:
            timeout: the time limit of the call that the client now makes within the attempt, if any. The attempt begins
                to count as idle only once this limit has passed.
        """
        end = asyncio.get_running_loop().time() + min(timeout or 0.0, ANSWERS_KEPT) + _SILENCE
        self._ends[number] = max(end, self._ends.get(number, 0.0))

    def silent(self) -> list[int]:
        """Return the numbers of this client's transaction attempts that have been idle too long.

        These attempts must be rolled back: the client may have forgotten them, and they keep their actors locked.
        """
        now = asyncio.get_running_loop().time()
        self._ends = {number: end for number, end in self._ends.items() if number in self.runs}
        return [number for number, end in self._ends.items() if end < now]

    def find(self, number: int) -> LocalRun:
        if (run := self.runs.get(number)) is None:
            raise TransactionAborted("the transaction has ended", retryable=True)
        return run


class _TellingAborts(AbstractContextManager[object, None]):
    """A context manager that prepares any `TransactionAborted` raised in its block for sending to a remote caller.

    It adds gRPC metadata which says that the request had no effect. Without that metadata, the caller would see only
    the gRPC status, and would conclude that its request may have taken effect.
    """

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if isinstance(error, TransactionAborted):
            for_caller(error)


class TransactionsService(lite.TransactionsBase):
    """The gRPC service through which clients run transactions that this node coordinates.

    Args:
        allow: gets an actor type and a method, and decides whether the caller may call it. Its results mean the same as
            those of a server's guard, but it must not be asynchronous.
        locate: takes the id of another node, or of a shard (one process of a node). Returns the id and URL by which
            clients reach it, or None.
        caller: returns the name and rights of the current caller; see `Ids`. None makes all callers anonymous.
    """

    def __init__(
        self,
        transactions: Transactions,
        allow: Allow | None = None,
        locate: Callable[[NodeId], Awaitable[tuple[NodeId, str] | None]] | None = None,
        *,
        caller: Callable[[], tuple[str, str]] | None = None,
        _rules: AllowCall | None = None,
    ) -> None:
        self._locate = locate
        self._transactions = transactions
        self._allow = _rules or as_rules(allow)
        self._caller = caller or (lambda: ("", ""))
        self._clients: dict[int, _Client] = {}
        self._is_draining = False

    def drain(self) -> None:
        """Refuse new transactions, because the node shuts down.

        Each client is told so once its last open transaction has ended.
        """
        self._is_draining = True
        for client in self._clients.values():
            self._let_go(client)

    async def _wait_drained(self, timeout: float) -> None:
        """Wait at most `timeout` seconds until no client has an open transaction attempt. Call `drain` first."""
        if self._clients:
            await asyncio.wait([client.may_leave for client in self._clients.values()], timeout=timeout)

    def _let_go(self, client: _Client) -> None:
        if self._is_draining and not client.runs and not client.may_leave.done():
            client.may_leave.set_result(None)

    def _refuse_if_draining(self) -> None:
        if self._is_draining:
            raise DrainingError("the node begins no new transactions")

    # ------------------------------------------------------------ who may see a result

    def _to_save(self, result: str) -> str:
        """Return what is saved for a result that the current caller has sent."""
        is_client, _ = self._caller()
        return as_of_client(result) if is_client else result

    async def _check_reader(self, id: str, outcome: Outcome) -> None:
        """Check that the current caller may see the saved outcome of this id.

        `Ids` keeps apart the transactions of clients with different rights. But a client that may call all types that
        the rules name shares its ids with the nodes, whose functions may also call other types.

        Raises:
            AuthenticationError: a node has run the function, and the caller may not call all of its actors.
        """
        is_client, _ = self._caller()
        if is_client and self._allow is not None and is_of_node(outcome.result):
            actors = await self._transactions.records.actors_of(id)
            try:
                for actor_type in {actor.addressable_type for actor in actors} or {_OTHERS}:
                    self._allow(actor_type, _OTHERS)
            except AuthenticationError:
                problem = f"transaction {quote(id)} has committed, for a caller who may call other actors"
                raise AuthenticationError(problem, code=Status.PERMISSION_DENIED) from None

    # ------------------------------------------------------------ attempts

    async def attend(self, attend_request: lite.AttendRequest) -> AsyncGenerator[lite.AttendResponse, None]:
        """Hold open the stream that keeps a client registered for transactions on this node.

        The stream's one reply has the number by which the client identifies itself in later requests. When the stream
        ends, the client's open transaction attempts are rolled back.
        """
        self._refuse_if_draining()
        name = secrets.randbits(63)
        client = self._clients[name] = _Client(name)
        try:
            # Clients of release 0.15.0 look for both flags.
            yield lite.AttendResponse(name, time.time_ns() // 1_000_000, may_roll_back_late=True, reads_fixed=True)
            while not (await asyncio.wait([client.may_leave], timeout=_LOOK))[0]:
                for number in client.silent():
                    await self._end(client, number)
        finally:
            del self._clients[name]
            client.may_leave.cancel()
            for run in client.runs.values():
                await run.abandon()

    def _client(self, name: int) -> _Client:
        client = self._clients.get(name)
        if client is None:
            raise TransactionAborted("the node has lost the client meanwhile", retryable=True)
        return client

    async def begin(self, begin_request: lite.BeginRequest) -> lite.TransactionOutcome:
        """Begin an attempt of a transaction whose id the caller has chosen.

        If a transaction with that id has committed already, return its outcome instead.
        """
        state, number, since = fields(begin_request), begin_request.number, begin_request.since
        if (client := self._clients.get(uint64(state, "client"))) is None:
            raise ClusterError("the node has lost the client meanwhile", retryable=True)
        name = text(state, "id", MAX_ID)
        with _TellingAborts():
            run = await self._begin(client, name, number, since, is_named=True, first=begin_request.first)
        if isinstance(run, Outcome):
            await self._check_reader(name, run)
            return OutcomeConverter.to_proto(run)
        client.keep(begin_request.number, None)
        return lite.TransactionOutcome(begun=run.attempt.begun)

    async def _begin(
        self,
        client: _Client,
        name: str,
        number: int,
        since: int,
        *,
        is_named: bool,
        first: int | None = None,
    ) -> LocalRun | Outcome:
        self._refuse_if_draining()
        ids = Ids(name, *self._caller())
        id = await ids.committed(self._transactions) or ids.saved[0] if is_named else None
        run = await self._transactions.begin(id, since or None, name=ids.saved[-1], first=first)
        if isinstance(run, Outcome):
            return run
        try:
            if is_named and ids.own in ids.saved:
                # `begin` has caught up with the log, which may have brought the commit.
                if await ids.committed(self._transactions) or (await run.nest(ids.own, None)).is_committed:
                    raise ClusterError(f"transaction {quote(name)} has committed meanwhile", retryable=True)
                run._add_alias(ids.own)
            self._client(client.name).check(number)  # only now: the client may have left during the record lookup
        except BaseException:
            await run.abandon()
            raise
        client.runs[number] = run
        return run

    async def invoke(self, transacted_call: lite.TransactedCall) -> lite.TransactedResult:
        """Call an actor within a transaction that this node coordinates, for a client or an actor on another node."""
        deadline = current_deadline()
        timeout = None if deadline is None else deadline.remaining()
        origin = ""  # stays empty for a client, which must get no traceback
        try:
            if transacted_call.fixed_client or transacted_call.client:
                result = await self._call_for_client(transacted_call, timeout)
            else:
                check_node(current_call())
                request, _ = TransactedCallConverter.from_proto(transacted_call)
                if request.transaction is None:
                    raise InternalError("a call without a transaction")
                run = self._transactions.find(request.transaction)
                origin = run.origin
                result = await run.call(request, timeout=timeout)
        except OrbitError as error:
            add_traceback(for_caller(error), origin)
            raise
        reply = lite.TransactedResult(result if isinstance(result, str) else result.decode())
        if transacted_call.id and isinstance(result, Tentative) and self._locate:  # only a first call has the id
            home = await self._locate(result.held.home)
            if home is not None:
                reply.home = lite.ActorHome(str(home[0]), home[1])
        return reply

    async def _call_for_client(self, sent: lite.TransactedCall, timeout: float | None) -> JsonText:
        client, number = self._client(sent.fixed_client or sent.client), sent.number
        name = sent.id and text(fields(sent), "id", MAX_ID)
        since = sent.fixed_since or sent.since
        call, _ = read_call(sent.call)
        call = check_invocation(call, self._allow)
        run = await self._begin(client, name, number, since, is_named=sent.is_named) if name else client.find(number)
        if isinstance(run, Outcome):
            raise TransactionAborted(f"transaction {quote(name)} has committed before", retryable=True)
        client.keep(number, timeout)
        try:
            return await run.call(call, timeout=timeout)
        except asyncio.CancelledError:  # nobody knows what the call did, so the attempt cannot commit
            await self._end(client, number)
            raise

    async def nest(self, nest_request: lite.NestRequest) -> lite.TransactionOutcome:
        """Begin a nested transaction, or end it if the request has a result.

        The enclosing transaction is one that this node coordinates. Its function runs in a client, or in an actor on
        another node.
        """
        state = fields(nest_request)
        with _TellingAborts():
            if uint64(state, "client"):
                run = self._client(nest_request.client).find(nest_request.number)
            else:
                check_node(current_call())
                run = self._transactions.find(required(state, "transaction", TransactionContextConverter.from_proto))
            ids = Ids(text(state, "id", MAX_ID), *self._caller())
            result = self._to_save(text(state, "result")) or None
            earlier = None if result else await ids.committed(self._transactions)
            for id in [earlier] if earlier else ids.saved:
                if (outcome := await run.nest(id, result)).is_committed:
                    break
            await self._check_reader(id, outcome)
            return OutcomeConverter.to_proto(outcome)

    async def _end(self, client: _Client, number: int) -> None:
        """End the client's transaction attempt `number`: stop tracking it, and roll it back if it is still open.

        If the attempt is unknown, the request to begin it may still be on its way. That request will then be refused.
        """
        if (run := client.runs.pop(number, None)) is None:  # its first request may still be on its way
            client.forbid(number)
        else:
            await run.abandon()
            self._let_go(client)

    async def commit(self, commit_request: lite.CommitRequest) -> lite.TransactionOutcome:
        """Commit the changes that an attempt of a client's transaction has made, and return the outcome."""
        result = self._to_save(commit_request.result)
        with _TellingAborts():
            client, number = self._client(commit_request.fixed_client or commit_request.client), commit_request.number
            try:
                outcome = await (run := client.find(number)).commit(result)
            finally:
                await self._end(client, number)
        try:
            for work in run.afterwards:
                seconds = _AFTERWARDS if (deadline := current_deadline()) is None else deadline.remaining()
                await work(asyncio.get_running_loop().time() + seconds)
        except OrbitError as error:
            raise for_caller(error)  # noqa: B904  # it is the same error
        if outcome.result == result:
            return lite.TransactionOutcome(outcome.is_committed, commit_request.result)
        await self._check_reader(run.attempt.id, outcome)  # another transaction has taken the id
        return OutcomeConverter.to_proto(outcome)

    async def roll_back(self, roll_back_request: lite.RollBackRequest) -> lite.RollBackResponse:
        """Undo the changes of one attempt of a client's transaction, and end the attempt."""
        with _TellingAborts():
            client, number = self._client(roll_back_request.client), roll_back_request.number
            try:
                if (run := client.runs.get(number)) is not None:
                    await run.roll_back()
            finally:
                await self._end(client, number)
        return lite.RollBackResponse()

    async def settle(self, settle_request: lite.SettleRequest) -> lite.TransactionOutcome:
        """Return the outcome of the transaction with the requested id, and abort its attempts that are still running.

        If the request sets `is_final`, later attempts of an uncommitted transaction cannot commit either.
        """
        state = fields(settle_request)
        is_final = flag(state, "is_final")
        settle = self._transactions.settle_for_good if is_final else self._transactions.settle
        ids = Ids(text(state, "id", MAX_ID), *self._caller())
        for id in ids.saved:
            if (outcome := await settle(id)).is_committed:
                break
        else:
            if earlier := await ids.committed(self._transactions):
                id, outcome = earlier, await settle(earlier)
        await self._check_reader(id, outcome)
        return OutcomeConverter.to_proto(without_stamp(outcome) if is_final else outcome)

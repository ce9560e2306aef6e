"""`orbit.lite.Fallback`: lets a member go on serving when its Raft log has failed or is behind.

Such a member sends its reads and commits to healthy members. `FallbackService` answers them, and `HealthyMembers` asks.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar

from orbit_lite.actors.wire.participation import MAX_ID, OutcomeConverter
from orbit_lite.actors.wire.questions import page_from_proto, page_to_proto, question_from_proto, question_to_proto
from orbit_lite.converters.presence import fields, flag, octets, text, uint64
from orbit_lite.errors import (
    AddressableNotFound,
    ClusterError,
    CommitRefused,
    ConnectError,
    Executed,
    OrbitError,
    OverloadedError,
    TransactionAborted,
)
from orbit_lite.model import AddressableReference, Directory, LiteKind, NodeId, Outcome
from orbit_lite.model.actor_text import actor_from_text, actor_to_text
from orbit_lite.model.records import Records
from orbit_lite.model.rows import Page, Question
from orbit_lite.node.services.actors.service import for_caller
from orbit_lite.raft import MachineMissing, RaftConsensus, StoreFailed
from orbit_lite.rpc import ConnectionPool, current_call
from orbit_lite.services.callers import check_node
from orbit_proto.orbit import lite

_Answer = TypeVar("_Answer")

#: Seconds that one member gets for its answer, and that all get together.
_EACH, _ALL = 3.0, 15.0
#: Seconds before the next member is asked.
_PAUSE = 0.05
#: Errors that are not retried, because every member would answer the same.
_FINAL = (AddressableNotFound, CommitRefused, MachineMissing, OverloadedError, TransactionAborted)


class FallbackService(lite.FallbackBase):
    """Serves other members whose own copy of the Raft log has failed or is incomplete.

    Such a member sends its lookups, reads and writes here, and this node handles them with its own state.

    Args:
        machine: the name of the state machine that holds the actors' records.
        is_behind: returns whether this node's own state is incomplete, too. It then refuses the requests.
    """

    def __init__(
        self,
        consensus: RaftConsensus,
        directory: Directory,
        records: Records,
        machine: str,
        *,
        is_behind: Callable[[], bool],
    ) -> None:
        self._is_behind = is_behind
        self._consensus = consensus
        self._directory = directory
        self._records = records
        self._machine = machine

    def _check(self) -> None:
        check_node(current_call())
        if (failure := self._consensus.failure) is not None:
            raise StoreFailed(f"{self._consensus.node_id} has failed, too: {failure}")
        if self._is_behind():
            raise ClusterError(f"{self._consensus.node_id} does not have the cluster's state either", retryable=False)

    async def find_home(self, find_home_request: lite.FindHomeRequest) -> lite.ActorHome:
        self._check()
        home = await self._directory.resolve_addressable(actor_from_text(find_home_request.actor))
        return lite.ActorHome(str(home), await self._directory.resolve_node(home))

    async def decide(self, decide_request: lite.DecideRequest) -> lite.DecideResponse:
        self._check()
        state = fields(decide_request)
        machine = LiteKind.DIRECTORY if flag(state, "is_for_directory") else self._machine
        reply = await self._consensus.propose(machine, octets(state, "entry"), version=uint64(state, "version"))
        return lite.DecideResponse(reply, self._records.index)

    async def check_id(self, check_id_request: lite.CheckIdRequest) -> lite.TransactionOutcome:
        self._check()
        try:
            begun = await self._records.begin(text(fields(check_id_request), "id", MAX_ID), check_id_request.first)
        except TransactionAborted as error:
            raise for_caller(error)  # noqa: B904  # it is the same error
        return OutcomeConverter.to_proto(begun) if isinstance(begun, Outcome) else lite.TransactionOutcome(begun=begun)

    async def read(self, store_questions: lite.StoreQuestions) -> lite.StorePages:
        self._check()
        try:
            pages = await self._records.read(list(map(question_from_proto, store_questions.questions)), is_fresh=True)
        except CommitRefused as error:
            raise for_caller(error)  # noqa: B904  # it is the same error
        return lite.StorePages(list(map(page_to_proto, pages)))


class HealthyMembers:
    """Sends this node's requests to another member while its own copy of the Raft log has failed or is incomplete.

    This is the client of `FallbackService`. It tries the other members in turn, and keeps using the first member that
    answers.

    Args:
        urls: returns the addresses of the other members.
    """

    def __init__(self, pool: ConnectionPool, urls: Callable[[], Sequence[str]]) -> None:
        self._pool = pool
        self._urls = urls
        self._turn = 0

    async def find_home(self, actor: AddressableReference) -> tuple[NodeId, str]:
        """Ask a healthy member which node hosts an actor, and return that node's id and URL. Raises OrbitError."""
        request = lite.FindHomeRequest(actor_to_text(actor))
        home = await self._ask(lambda stub: stub.find_home(request, timeout=_EACH), Executed.NO)
        return NodeId.parse(home.node_id), home.url

    async def decide(self, machine: str, entry: bytes, version: int = 1) -> tuple[bytes, int]:
        """Have a healthy member propose an entry to the log. Raises OrbitError.

        Returns:
            The state machine's reply, and a log index that is known to be committed.
        """
        request = lite.DecideRequest(entry, version, machine == LiteKind.DIRECTORY)
        answer = await self._ask(lambda stub: stub.decide(request, timeout=_EACH), Executed.MAYBE)
        return answer.reply, answer.index

    async def check_id(self, transaction: str, first: int | None) -> Outcome | int:
        """Ask a healthy member whether a transaction with this id has already committed, and if so return its outcome.

        Otherwise the caller may make an attempt to run the transaction. The result is then an index of the Raft log,
        which records when that attempt began. This is the remote form of `Records.begin`.

        Args:
            first: if the transaction is being retried, the index that this method returned for its first attempt.
                Otherwise None.
        """
        request = lite.CheckIdRequest(transaction, first)
        answer = await self._ask(lambda stub: stub.check_id(request, timeout=_EACH), Executed.NO)
        return OutcomeConverter.from_proto(answer) if answer.begun is None else answer.begun

    async def read(self, questions: Sequence[Question]) -> list[Page]:
        """Read saved records through a healthy member, as `Records.read` does.

        The member never answers from a stale copy. That matters because this node may have sent its last write
        through a different member, and the read must see that write.
        """
        request = lite.StoreQuestions(list(map(question_to_proto, questions)))
        answer = await self._ask(lambda stub: stub.read(request, timeout=_EACH), Executed.NO)
        return list(map(page_from_proto, answer.pages))

    async def _ask(self, ask: Callable[[lite.FallbackStub], Awaitable[_Answer]], executed: Executed) -> _Answer:
        """Send a request to one member after another, and return the first answer.

        Args:
            ask: sends the request through the given member's stub.
            executed: the value for the attribute `executed` of the error that is raised if the request fails. It
                tells the caller whether the request may have taken effect nevertheless.
        """
        loop, urls = asyncio.get_running_loop(), self._urls()
        deadline, refused = loop.time() + _ALL, set[str]()
        while True:
            url = urls[(turn := self._turn) % len(urls)]
            try:
                return await ask(lite.FallbackStub(self._pool.channel(url, retry=False)))
            except _FINAL as error:
                error.executed = executed
                raise
            except OrbitError as error:
                self._turn = turn + 1
                if not error.retryable or isinstance(error, ConnectError):  # too old, failed, or unreachable
                    refused.add(url)
                if len(refused) == len(urls) or loop.time() >= deadline:
                    problem = f"this node does not have the whole log, and no other member answers for it: {error}"
                    raise StoreFailed(problem, executed=executed, retryable=executed is Executed.NO) from error
            await asyncio.sleep(_PAUSE)

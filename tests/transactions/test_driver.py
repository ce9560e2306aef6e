"""Two-phase commit on several nodes: each failure has the outcome that the protocol promises."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from typing import Any

import pytest

from orbit_lite.errors import ClusterError, ConfigurationError, ConnectionLost, OverloadedError, TransactionAborted
from orbit_lite.model import (
    Abort,
    Acknowledge,
    AddressableReference,
    Commit,
    NodeId,
    Prepare,
    QueryStatus,
    StateType,
    StringKey,
    TransactionId,
    TransactionOperation,
    TransactionVote,
    Vote,
    VoteType,
)
from tests.transactions.world import World, balances

NOTHING, ALL = [0, 0, 0], [5, 5, 5]


def test_all_participants_commit_and_nothing_is_left() -> None:
    world = World().run()
    assert (world.outcome, balances(world)) == ("committed", ALL)
    assert world.steps.index("n1 writes Decide") < world.steps.index("n1 sends commit to a")


def test_each_participant_gets_only_its_own_operations_in_one_message() -> None:
    async def story(world: World) -> None:
        a, b = AddressableReference.of("A", "x"), AddressableReference.of("B", "x")
        operations = [TransactionOperation(str(n), target, "add", n) for n, target in enumerate((a, b, a, b, a))]
        await world.nodes["n1"].driver.commit(operations)
        await world.until("n1 writes End")
        assert (world.nodes["a"].bank.balance, world.nodes["b"].bank.balance) == (0 + 2 + 4, 1 + 3)
        assert sum("sends prepare" in step for step in world.steps) == 2
        for node in world.participants:  # the world checks only its own transaction
            node.bank.balance = 0
            node.bank.committed.clear()

    World().run(story)


@pytest.mark.parametrize("number", [1, 100])
def test_any_number_of_participants_commits(number: int) -> None:
    async def story(world: World) -> None:
        targets = [AddressableReference.of("ABC"[index % 3], index) for index in range(number)]
        await world.nodes["n1"].driver.commit([TransactionOperation("1", target, "add", 0) for target in targets])
        await world.settle()
        assert sum(len(node.bank.committed) for node in world.participants) == number
        for node in world.participants:
            node.bank.committed.clear()

    World().run(story)


def test_a_database_aborts_only_when_it_has_prepared() -> None:
    """Otherwise it would keep what it has prepared, and nobody would know."""

    async def slow_down(world: World) -> None:
        await world.until("n1 writes Begin")
        world.nodes["n1"].pause = 1.0
        await world.until("n1 prepare")
        world.nodes["n1"].pause = 0.001

    async def story(world: World) -> None:
        n1 = world.nodes["n1"]
        world.spawn(slow_down(world))
        world.nodes["b"].bank.refuses = True
        own, refusing = (AddressableReference.of(name) for name in ("N1", "B"))
        operations = [TransactionOperation("1", target, "add", 5) for target in (own, refusing)]
        with pytest.raises(TransactionAborted):
            await n1.driver.commit(operations)
        await world.settle()
        assert (n1.bank.prepared, n1.bank.committed) == ({}, [])
        assert world.steps.index("n1 prepare") < world.steps.index("n1 abort")

    World().run(story)


def test_a_participant_that_cannot_prepare_aborts_all_and_the_caller_learns_why() -> None:
    async def story(world: World) -> None:
        world.nodes["b"].bank.refuses = True
        operation = TransactionOperation("1", AddressableReference.of("B", "x"), "add", 5)
        with pytest.raises(TransactionAborted, match="B:x voted NO: B:x raised ValueError"):
            await world.nodes["n1"].driver.commit([operation])
        await world.commit()

    world = World().run(story)
    assert (world.outcome, balances(world)) == ("aborted", NOTHING)
    assert not any("sends abort to b" in step for step in world.steps)  # it has nothing to undo


@pytest.mark.parametrize("refuses_abort", [False, True])
def test_a_peer_that_rejects_prepare_with_an_error_gets_one_abort(refuses_abort: bool) -> None:
    """Orbit-RS sends only the kind of error, which may be that of a call after its work. It may never acknowledge."""
    heard = []

    async def handle(target: AddressableReference, message: Any, *, sender: NodeId) -> None:
        heard.append(message.kind)
        if isinstance(message, Prepare) or refuses_abort:
            raise ClusterError("the mail server has no leader", peer="b")

    async def story(world: World) -> None:
        world.nodes["b"].driver.handle = handle  # type: ignore[method-assign]
        await world.commit()

    assert World().run(story).outcome == "aborted"
    assert heard == ["prepare", "abort"]


@pytest.mark.parametrize(
    ("plan", "outcome"),
    [
        pytest.param({"n1 writes Begin": "die before"}, NOTHING, id="the coordinator dies before it begins"),
        pytest.param({"n1 sends prepare to b": "die before"}, NOTHING, id="… after it has asked some"),
        pytest.param({"n1 writes Decide": "die before"}, NOTHING, id="… with all votes, before it decides"),
        pytest.param({"n1 writes Decide": "die after"}, ALL, id="… before anyone hears of the decision"),
        pytest.param({"n1 sends commit to b": "die before"}, ALL, id="… after it has told some"),
        pytest.param({"n1 writes End": "die before"}, ALL, id="… when all have acknowledged"),
        pytest.param({"b prepare": "crash before"}, NOTHING, id="a participant crashes before it votes"),
        pytest.param({"b sends vote to n1": "crash before"}, NOTHING, id="… before its YES leaves"),
        pytest.param({"b sends vote to n1": "crash after"}, ALL, id="… in doubt"),
        pytest.param({"b commit": "crash after"}, ALL, id="… before it acknowledges"),
        pytest.param({"b writes Hold": "disk full"}, NOTHING, id="… and cannot write"),
        pytest.param({"n1 writes Decide": "disk full"}, NOTHING, id="the coordinator cannot write its decision"),
    ],
)
def test_a_failure_has_one_outcome_everywhere(plan: dict[int | str, str], outcome: list[int]) -> None:
    assert balances(World(plan).run()) == outcome


def test_a_participant_that_is_cut_off_for_an_hour_waits_and_the_others_do_not() -> None:
    async def story(world: World) -> None:
        c = world.nodes["c"]
        commit = asyncio.create_task(world.commit())
        await world.until("n1 writes Decide")
        c.is_cut_off = True
        await commit
        await world.pause(3600.0)
        assert balances(world) == [5, 5, 0]
        assert c.bank.prepared
        samples = {sample.name: sample.value for sample in c.driver.samples()}
        assert samples["orbit_tx_in_doubt"] == 1
        assert next(world.nodes["n1"].driver.samples()).value == 1
        c.is_cut_off = False

    assert balances(World().run(story)) == ALL


def test_the_decision_waits_until_the_log_takes_it() -> None:
    async def story(world: World) -> None:
        world.spawn(block(world))
        await world.commit()

    async def block(world: World) -> None:
        n1 = world.nodes["n1"]
        await world.until("b sends vote to n1")
        n1.log_error = OverloadedError("too much is under way")
        await world.pause(60.0)
        n1.log_error = None

    world = World().run(story)
    assert (world.outcome, balances(world)) == ("in doubt", ALL)


@pytest.mark.parametrize("pause", [9.99, 9.995, 9.996, 9.997, 9.998, 9.999, 10.0, 10.01])
def test_a_last_vote_that_meets_the_time_limit_gives_one_decision(pause: float) -> None:
    async def story(world: World) -> None:
        world.nodes["b"].pause = pause / 2  # it makes two steps before it votes
        await world.commit()

    World().run(story)


def test_a_coordinator_that_was_taken_for_dead_cannot_commit_any_more() -> None:
    async def story(world: World) -> None:
        world.nodes["b"].pause = 3.0
        world.suspects.add("n1")
        await world.commit()

    world = World().run(story)
    assert (world.outcome, balances(world)) == ("aborted", NOTHING)


@pytest.mark.slow
def test_a_node_finishes_hundreds_of_transactions_of_a_dead_one() -> None:
    async def story(world: World) -> None:
        n1, number = world.nodes["n1"], 300
        operation = TransactionOperation("1", AddressableReference.of("A", "x"), "add", 0)
        world.nodes["a"].is_cut_off = True
        commits = [asyncio.create_task(n1.driver.commit([operation])) for _ in range(number)]
        await world.pause(1.0)
        assert len(n1.machine.begun) == number
        world.spawn(n1.crash(for_good=True))
        world.nodes["a"].is_cut_off = False
        answers = await asyncio.gather(*commits, return_exceptions=True)
        assert {type(answer) for answer in answers} == {TransactionAborted}

    logging.disable(logging.INFO)
    World().run(story)
    logging.disable(logging.NOTSET)


async def test_a_transaction_needs_operations() -> None:
    n1 = World().nodes["n1"]
    n1.start()
    with pytest.raises(ConfigurationError, match="at least one"):
        await n1.driver.commit([])
    await n1.driver.close()


# ------------------------------------------------------------ messages of foreign nodes

FOREIGN = NodeId("n2")
ACCOUNT = AddressableReference("A", StringKey("x"))


def transaction(id: str = "t1") -> TransactionId:
    return TransactionId(id, FOREIGN, datetime(2026, 1, 1, tzinfo=UTC))


class Listener:
    """A foreign coordinator, which notes what it is told."""

    def __init__(self) -> None:
        self.heard: list[Any] = []

    async def handle(self, target: AddressableReference, message: Any, *, sender: NodeId) -> None:
        self.heard.append(message)


def foreign(story: Callable[[Any, Listener], Awaitable[None]]) -> World:
    """Let a story talk to node `a` as a foreign coordinator does."""
    listener = Listener()

    async def play(world: World) -> None:
        world.nodes["n2"].driver.handle = listener.handle  # type: ignore[method-assign]

        async def send(message: Any) -> None:
            await world.nodes["a"].driver.handle(ACCOUNT, message, sender=FOREIGN)

        await story(send, listener)

    return World().run(play)


def prepare(id: str = "t1") -> Prepare:
    others = TransactionOperation("2", AddressableReference.of("B", "x"), "add", 100)
    return Prepare(transaction(id), (TransactionOperation("1", ACCOUNT, "add", 7), others), 5.0)


def test_a_late_prepare_after_an_abort_is_refused() -> None:
    async def story(send: Any, listener: Listener) -> None:
        await send(Abort(transaction()))
        await send(prepare())
        acknowledged, vote = listener.heard
        assert acknowledged == Acknowledge(transaction(), ACCOUNT, success=True)
        assert vote.vote.type is VoteType.NO

    foreign(story)


def test_a_repeated_prepare_gets_the_same_vote() -> None:
    async def story(send: Any, listener: Listener) -> None:
        for _ in range(3):
            await send(prepare())
        assert [heard.vote.type for heard in listener.heard] == [VoteType.YES] * 3
        await send(Abort(transaction()))

    world = foreign(story)
    assert world.steps.count("a prepare") == 1


def test_a_commit_without_a_vote_is_not_acknowledged_as_done() -> None:
    async def story(send: Any, listener: Listener) -> None:
        await send(Commit(transaction()))
        assert [heard.success for heard in listener.heard] == [False]

    foreign(story)


def test_a_participant_that_has_committed_objects_to_an_abort() -> None:
    """An Orbit-RS coordinator aborts what it has committed when its time limit is over."""

    async def story(send: Any, listener: Listener) -> None:
        await send(prepare())
        await send(Commit(transaction()))
        await send(Abort(transaction(), "timed out"))
        assert [getattr(heard, "success", None) for heard in listener.heard] == [None, True, False]

    with pytest.raises(AssertionError, match=r"\[7, 0, 0\]"):  # committed, and stays so
        foreign(story)


def test_an_operator_can_decide_for_a_coordinator_that_is_lost() -> None:
    async def story(world: World) -> None:
        a = world.nodes["a"]
        world.nodes["n2"].is_cut_off = True
        with pytest.raises(ConnectionLost):
            await a.driver.handle(ACCOUNT, prepare(), sender=FOREIGN)
        assert a.bank.prepared
        assert await a.driver.resolve("t1", is_commit=False, reason="the warehouse burnt down", operator="ann") == 1
        assert a.bank.prepared == {}
        (closed,) = a.machine._closed.values()
        assert closed.reason == "the warehouse burnt down"
        decision = a.machine.resolved["t1"]
        assert (decision.is_commit, decision.operator, decision.reason) == (False, "ann", "the warehouse burnt down")
        assert await a.driver.resolve("t1", is_commit=True, reason="") == 0
        world.nodes["n2"].is_cut_off = False

    World().run(story)


def test_participants_follow_an_operator_even_if_the_asked_node_dies_in_between() -> None:
    async def story(world: World) -> None:
        a = world.nodes["a"]
        world.nodes["n2"].is_cut_off = True
        with pytest.raises(ConnectionLost):
            await a.driver.handle(ACCOUNT, prepare(), sender=FOREIGN)
        await a.driver.write_down("t1", is_commit=False, reason="lost", operator="ann")
        assert a.bank.prepared
        await world.pause(60.0)
        assert a.bank.prepared == {}
        world.nodes["n2"].is_cut_off = False

    World().run(story)


def test_only_participants_vote_and_only_once() -> None:
    async def story(world: World) -> None:
        driver = world.nodes["n1"].driver
        world.nodes["b"].pause = 1.0
        commit = asyncio.create_task(world.commit())
        await world.until("a sends vote to n1")
        await world.pause(0.1)
        (begin,) = world.nodes["n1"].machine.begun.values()
        a, stranger = AddressableReference.of("A", "x"), AddressableReference.of("D", "x")
        yes, no = TransactionVote(VoteType.YES), TransactionVote(VoteType.NO)
        with pytest.raises(ClusterError, match="D:x has no part"):
            await driver.handle(a, Vote(begin.transaction, stranger, yes), sender=FOREIGN)
        await driver.handle(a, Vote(begin.transaction, a, no), sender=FOREIGN)  # it has said YES
        assert await commit == "committed"

    World().run(story)


def test_a_coordinator_answers_questions_from_the_log() -> None:
    async def story(world: World) -> None:
        driver, heard = world.nodes["n2"].driver, Listener()
        world.nodes["a"].driver.handle = heard.handle  # type: ignore[method-assign]
        world.nodes["a"].pause = 1.0
        commit = asyncio.create_task(driver.commit([TransactionOperation("1", ACCOUNT, "add", 5)], timeout=5.0))
        await world.until("n2 sends prepare to a")
        (begin,) = driver.machine.begun.values()
        unknown = TransactionId("gone", begin.transaction.coordinator, begin.transaction.created_at)
        stranger = TransactionId("gone", NodeId("n9"), begin.transaction.created_at)
        for asked in (begin.transaction, unknown):
            await driver.handle(ACCOUNT, QueryStatus(asked), sender=NodeId("a"))
        states = [message.state.type for message in heard.heard if message.kind == "status_response"]
        assert states == [StateType.PREPARING, StateType.ABORTED]
        with pytest.raises(ClusterError, match="nothing is known"):
            await driver.handle(ACCOUNT, QueryStatus(stranger), sender=NodeId("a"))
        assert await driver.status(begin.transaction.id) is not None
        assert await driver.status("gone") is None
        await driver.handle(ACCOUNT, Vote(begin.transaction, ACCOUNT, TransactionVote(VoteType.NO)), sender=NodeId("a"))
        with pytest.raises(TransactionAborted):
            await commit

    World().run(story)

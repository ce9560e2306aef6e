"""No fault breaks a transaction in two: one coordinator, three participants, and everything that can go wrong.

The clusters remember nothing that has ended, which is the hardest case. Each rule that keeps transactions whole is also
taken out once, and a fault must show it.
"""

from __future__ import annotations

import itertools
import logging
import random
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from orbit_lite.model import StateType, StatusResponse, TransactionState
from orbit_lite.transactions import coordinator, participant
from orbit_lite.transactions.coordinator import Duty as Task
from orbit_lite.transactions.entries import Close
from orbit_lite.transactions.machine import DecisionMachine
from orbit_lite.transactions.participant import BranchState, Duty, Order
from orbit_lite.transactions.participants import Participants
from tests.transactions.world import World, faults_of, single_faults


@pytest.fixture(autouse=True)
def _quiet() -> Iterator[None]:
    logging.disable(logging.CRITICAL)  # each fault is reported, as it should be
    yield
    logging.disable(logging.NOTSET)


@pytest.mark.slow
def test_no_single_fault_breaks_a_transaction() -> None:
    outcomes = {World({step: fault}, memory=0).run().outcome for step, fault in single_faults()}
    assert outcomes == {"committed", "aborted", "in doubt"}


def pairs() -> Iterator[dict[int | str, str]]:
    """Yield each fault with each one that can follow it."""
    for first, fault in single_faults():
        steps = World({first: fault}, memory=0).run().steps
        for second in range(first + 1, len(steps)):
            for other in faults_of(steps[second]):
                yield {first: fault, second: other}


@pytest.mark.slow
def test_a_second_fault_makes_no_difference() -> None:
    for plan in itertools.islice(pairs(), 0, None, 151):
        World(plan, memory=0).run()


@pytest.mark.crash
@pytest.mark.timeout(3600)
def test_no_two_faults_break_a_transaction() -> None:
    for plan in pairs():
        World(plan, memory=0).run()


def play(seed: int) -> None:
    """Let one transaction meet up to six faults, slow nodes, and a partition."""
    chance = random.Random(seed)
    faults = [*World.faults]
    plan: dict[int | str, str] = {chance.randrange(60): chance.choice(faults) for _ in range(chance.randint(1, 6))}

    async def story(world: World) -> None:
        for node in world.nodes.values():
            node.pause = chance.choice([0.001, 0.001, 0.001, 0.3, 3.0])
        if chance.random() < 0.3:
            world.suspects.add("n1")
        if chance.random() < 0.3:
            world.spawn(cut_off(world))
        await world.commit()
        await world.pause(100.0)

    World(plan, memory=chance.choice([0, 1000])).run(story)


@pytest.mark.slow
def test_faults_at_random_break_no_transaction() -> None:
    for seed in range(40):
        play(seed)


@pytest.mark.crash
@pytest.mark.timeout(3600)
def test_many_faults_at_random_break_no_transaction() -> None:
    for seed in range(20_000):
        play(seed)


# ------------------------------------------------------------ rules that are taken out

Patch = Callable[[pytest.MonkeyPatch], None]


def commit_before_the_decision(patch: pytest.MonkeyPatch) -> None:
    patch.setitem(coordinator.DUTIES, StateType.COMMITTING, (Task.TELL, Task.DECIDE))


def prepare_before_the_transaction_is_known(patch: pytest.MonkeyPatch) -> None:
    patch.setitem(coordinator.DUTIES, StateType.PREPARING, (Task.TELL, Task.BEGIN))


def forget_the_decision_before_all_acknowledge(patch: pytest.MonkeyPatch) -> None:
    patch.setitem(coordinator.DUTIES, StateType.COMMITTING, (Task.DECIDE, Task.END, Task.TELL))


def vote_yes_before_it_is_durable(patch: pytest.MonkeyPatch) -> None:
    patch.setitem(participant.DUTIES, (BranchState.UNKNOWN, Order.PREPARE), (Duty.HOLD, Duty.VOTE_YES, Duty.PREPARE))


def prepare_before_it_is_written_down(patch: pytest.MonkeyPatch) -> None:
    patch.setitem(participant.DUTIES, (BranchState.UNKNOWN, Order.PREPARE), (Duty.PREPARE, Duty.HOLD, Duty.VOTE_YES))


def acknowledge_before_the_commit(patch: pytest.MonkeyPatch) -> None:
    patch.setitem(
        participant.DUTIES,
        (BranchState.HELD, Order.COMMIT),
        (Duty.ACKNOWLEDGE, Duty.COMMIT, Duty.CLOSE_COMMITTED),
    )


def forget_who_has_finished(patch: pytest.MonkeyPatch) -> None:
    def close(machine: DecisionMachine, entry: Close) -> Close:
        machine._held.pop((entry.transaction.id, entry.participant), None)
        return entry

    patch.setattr(DecisionMachine, "_close", close)


def decide_alone_when_the_coordinator_is_silent(patch: pytest.MonkeyPatch) -> None:
    async def ask(self: Participants, hold: Any) -> None:
        aborted = TransactionState(StateType.ABORTED)
        await self.learn(StatusResponse(hold.transaction, aborted), hold.transaction.coordinator)

    patch.setattr(Participants, "_ask", ask)


def let_the_last_decision_count(patch: pytest.MonkeyPatch) -> None:
    apply = DecisionMachine.apply

    def apply_last(machine: DecisionMachine, index: int, data: bytes) -> bytes:
        if data.startswith(b'["Decide"'):
            machine._decided.clear()
        return apply(machine, index, data)

    patch.setattr(DecisionMachine, "apply", apply_last)


async def quietly(world: World) -> None:
    await world.commit()


async def with_a_slow_log(world: World) -> None:
    world.nodes["n1"].pause = 0.3
    await world.commit()


async def with_a_long_partition(world: World) -> None:
    """Cut a participant off when it has voted."""
    world.spawn(cut_off(world))
    await world.commit()


async def cut_off(world: World) -> None:
    await world.until("n1 writes Decide")
    world.nodes["c"].is_cut_off = True
    await world.pause(60.0)
    world.nodes["c"].is_cut_off = False


async def with_a_coordinator_taken_for_dead(world: World) -> None:
    world.nodes["b"].pause = 3.0
    world.suspects.add("n1")
    await world.commit()


@pytest.mark.parametrize(
    ("remove", "story", "plan"),
    [
        (
            commit_before_the_decision,
            with_a_slow_log,
            {"n1 sends commit to c": "lose the message", "n1 writes Decide": "crash before"},
        ),
        (prepare_before_the_transaction_is_known, with_a_slow_log, {"n1 writes Begin": "die before"}),
        (forget_the_decision_before_all_acknowledge, quietly, {"n1 sends commit to b": "crash before"}),
        (vote_yes_before_it_is_durable, quietly, {"b sends vote to n1": "crash after"}),
        (prepare_before_it_is_written_down, quietly, {"b writes Hold": "disk full"}),
        (acknowledge_before_the_commit, quietly, {"b commit": "crash after"}),
        (forget_who_has_finished, quietly, {"n1 sends prepare to b": "deliver again, much later"}),
        (decide_alone_when_the_coordinator_is_silent, with_a_long_partition, {}),
        (let_the_last_decision_count, with_a_coordinator_taken_for_dead, {}),
    ],
)
def test_each_rule_is_needed(
    monkeypatch: pytest.MonkeyPatch, remove: Patch, story: Any, plan: dict[int | str, str]
) -> None:
    World(plan, memory=0).run(story)
    remove(monkeypatch)
    with pytest.raises(AssertionError):
        World(plan, memory=0).run(story)

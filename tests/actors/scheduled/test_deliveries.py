"""Scheduled calls: made when they are due, again when they fail, and counted once. The time is an argument."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any
from unittest.mock import Mock

import pytest

from orbit_lite import OrbitNode
from orbit_lite.actors.admin.records import RecordsAdministration
from orbit_lite.actors.scheduled import deliveries as deliveries_module
from orbit_lite.errors import ClusterError, InvocationFailed
from orbit_lite.model import AddressableReference, InvocationRequest, LaterCall
from orbit_lite.model.records import Change, ChangeSet
from orbit_lite.model.retries import SCHEDULED_ATTEMPTS as ATTEMPTS
from orbit_lite.node.admin.page.actions import perform
from orbit_lite.raft import StoreFailed
from tests.actors.scheduled.world import ALICE, BOB, World, later, world

__all__ = ["world"]  # fixtures

pytestmark = [pytest.mark.real_loop, pytest.mark.quick]

DAY = 86_400_000


async def test_a_call_is_made_once_when_it_is_due(world: World) -> None:
    await world.commit(later("remind", world.now + 30 * DAY))
    assert await world.at(world.now + 30 * DAY - 1) == []
    assert await world.at(world.now + 1) == ["remind"]
    assert await world.at(world.now + 60 * DAY) == []
    assert world.left() == []


async def test_a_call_that_fails_is_made_again_and_parked_at_last(world: World) -> None:
    def fail() -> None:
        raise InvocationFailed.because("no")

    world.answer = fail
    await world.commit(later("remind", world.now))
    attempts = 0
    for _ in range(ATTEMPTS + 3):
        attempts += len(await world.at(world.now + DAY))
    assert attempts == ATTEMPTS
    [parked] = await world.journal.recorded(ALICE)
    assert (parked.call.name, parked.at, parked.attempts, parked.problem) == ("remind", None, ATTEMPTS, "no")


async def test_an_operator_finds_parked_calls_and_begins_all_attempts_anew(world: World) -> None:
    answers = [False] * (ATTEMPTS + 2) + [True]

    def answer() -> None:
        if not answers.pop(0):
            raise InvocationFailed.because("no")

    world.answer = answer
    operator = RecordsAdministration(world.journal, world.machine)
    await world.commit(later("remind", world.now))
    for _ in range(ATTEMPTS):
        await world.at(world.now + DAY)
    assert await operator.parked(10) == [ALICE]
    assert samples(operator)["orbit_actor_recorded_calls_parked"] == 1
    with pytest.raises(ClusterError, match="'remnd'; it has remind"):
        await operator.retry(ALICE, "remnd")
    await operator.retry(ALICE, "remind")
    assert await operator.parked(10) == []
    made = [await world.soon(), await world.at(world.now + DAY), await world.at(world.now + DAY)]
    assert made == [["remind"]] * 3
    assert world.left() == []


async def test_the_admin_page_retries_parked_calls_and_no_others(world: World) -> None:
    def fail() -> None:
        raise InvocationFailed.because("no")

    world.answer = fail
    await world.commit(later("remind", world.now), later("renew", world.now + 365 * DAY))
    for _ in range(ATTEMPTS):
        await world.at(world.now + DAY)
    records = RecordsAdministration(world.journal, world.machine)
    assert await perform(OrbitNode(), records, "ann", {"do": "retry"}) == "Parked calls retried: 1."
    assert await world.soon() == ["remind"]


async def test_many_paused_runs_hide_no_parked_call_and_use_up_no_retry(world: World) -> None:
    def fail() -> None:
        raise InvocationFailed.because("no")

    world.answer = fail
    records = RecordsAdministration(world.journal, world.machine)
    await world.commit(
        *(LaterCall(f"workflow {run}", ALICE, "$workflow", f'["resume","{run}"]', 0) for run in range(9))
    )
    assert await world.soon() == []
    assert await records.parked(2) == []
    await world.commit(*(later(name, world.now) for name in "abc"))
    for _ in range(ATTEMPTS):
        await world.at(world.now + DAY)
    assert await records.retry_parked(2) == 2
    assert await world.soon() == ["a", "b"]


async def test_an_operator_cancels_a_call_with_its_repetitions(world: World) -> None:
    operator = RecordsAdministration(world.journal, world.machine)
    await world.commit(later("tick", world.now + 10, every="60s"), later("once", world.now + DAY))
    await world.at(world.now + 10)
    await operator.cancel(ALICE, "tick")
    assert [name for name, *_ in world.left()] == ["once"]
    assert samples(operator)["orbit_actor_recorded_calls"] == 1


async def test_calls_that_nobody_makes_are_late(world: World) -> None:
    await world.deliveries.close()
    await world.commit(later("remind", world.now))
    world.now += 5_000
    told = samples(RecordsAdministration(world.journal, world.machine))
    assert told["orbit_actor_recorded_calls_late_seconds"] == 5.0
    assert (told["orbit_actor_records"], told["orbit_actor_claims_total"], told["orbit_actor_commits_total"]) == (
        1,
        1,
        1,
    )


async def test_actors_are_found_by_the_beginning_of_their_keys(world: World) -> None:
    operator = RecordsAdministration(world.journal, world.machine)
    actors = [AddressableReference.of("Account", key) for key in ("al", "alice", "alien", "bob", 7)]
    for actor in (*actors, AddressableReference.of("Accounts", "alice")):
        life = await world.journal.claim(actor)
        await world.journal.commit(ChangeSet([Change(actor, life.epoch, 0, 1, b"{}")]))
    await world.journal.claim(AddressableReference.of("Account", "alma"))  # has a life and no state
    assert await operator.find("Account", "al", 10) == actors[:3]
    world.machine.flush()
    assert await operator.find("Account", "al", 2) == actors[:2]
    assert await operator.find("Account", "", 10) == [actors[4], *actors[:4]]


def samples(operator: RecordsAdministration) -> Mapping[str, object]:
    return {sample.name: sample.value for sample in operator.samples()}


async def test_a_call_that_repeats_leaves_out_what_was_missed(world: World) -> None:
    world.now = 0
    await world.commit(later("tick", 60_000, every="60s"))
    assert await world.at(60_000) == ["tick"]
    assert world.left() == [("tick", 120_000, 0)]
    assert await world.at(250_000) == ["tick"]  # late: those at 180 and 240 s are left out
    assert world.left() == [("tick", 300_000, 0)]


async def test_a_cancelled_or_replaced_call_is_not_made(world: World) -> None:
    await world.commit(later("one", world.now + 10), later("two", world.now + 10))
    await world.commit(later("two", world.now + 20), cancelled=("one",))
    assert await world.at(world.now + 15) == []
    assert await world.at(world.now + 15) == ["two"]


async def test_the_answer_of_a_durable_receiver_removes_the_call_in_the_same_entry(world: World) -> None:
    await world.deliveries.close()
    await world.commit(later("remind", world.now))
    [(_, call)] = world.machine.due(10)
    delivery = f"@{call.number}/{call.due_ms}/0"
    assert await world.journal.answer(BOB, delivery) is None
    await world.commit(answers={delivery: "!failed"})
    assert await world.journal.answer(BOB, delivery) is None
    await world.commit(answers={delivery: "7"})
    assert world.left() == []
    assert await world.journal.answer(BOB, delivery) == "null"  # a late attempt does not run
    assert await world.journal.answer(BOB, f"{delivery}.1f-1") is None  # nor is a call that it made taken for it


async def test_a_node_that_lags_does_not_take_a_call_for_answered(world: World) -> None:
    await world.deliveries.close()
    assert (
        await world.journal.answer(BOB, f"@1/{world.now}/0") is None
    )  # it does not know yet that the call was scheduled
    await world.commit(later("tick", world.now, every="60s"))
    assert await world.journal.answer(BOB, f"@1/{world.now + 60_000}/0") is None  # nor that it was moved
    assert await world.journal.answer(BOB, f"@1/{world.now - 60_000}/0") == "null"


async def test_calls_that_were_made_do_not_hide_those_behind_them(world: World) -> None:
    await world.commit(*(later(f"c-{number}", world.now + DAY) for number in range(150)))
    for _ in range(2):  # now only the tables have them
        world.machine.flush()
    assert len(await world.at(world.now + DAY)) == 150


async def test_a_call_that_is_due_at_once_waits_for_no_timer(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deliveries_module, "_GATHER", 3600.0)
    for number in range(10):
        await world.commit(later(f"step{number}", world.now))
        assert await world.soon() == [f"step{number}"]


async def test_calls_for_much_later_do_not_cause_a_scan_each(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deliveries_module, "_GATHER", 3600.0)
    monkeypatch.setattr(world.machine, "due", scan := Mock(wraps=world.machine.due))
    for number in range(10):
        await world.commit(later(f"c-{number}", world.now + DAY))
        await world.soon()
    assert scan.call_count == 0
    for number in range(10):  # each comes before the next look
        await world.commit(later(f"d-{number}", world.now + 30_000 - 1_000 * number))
        await world.soon()
    assert 0 < scan.call_count <= 4


async def test_a_scan_passes_neither_calls_that_ended_nor_those_of_tomorrow(world: World) -> None:
    await world.commit(*(later(f"c-{number}", world.now) for number in range(20)))
    await world.commit(*(later(f"d-{number}", world.now + DAY) for number in range(20)))
    await world.soon()
    assert len(await world.machine.take_due(world.now, 64, ())) == 1
    assert len(world.machine.state.recent.times) == 20


async def test_an_error_while_calls_are_looked_for_does_not_end_the_search(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as broken:
        broken.setattr(world.machine, "due", Mock(side_effect=StoreFailed("the disk does not answer")))
        await world.commit(later("remind", world.now))
        assert await world.at(world.now) == []
    assert await world.at(world.now) == ["remind"]


async def test_receivers_that_hang_do_not_keep_the_others_waiting(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(deliveries_module, "_SLOW", 0.0)
    monkeypatch.setattr(deliveries_module, "_LAGS", 0)
    monkeypatch.setattr(deliveries_module, "_MAX_UNDER_WAY", 100)

    async def hang(request: InvocationRequest, **_: Any) -> str:
        world.made.append((request.method, request.call_id))
        return str(await asyncio.Event().wait())

    monkeypatch.setattr(world, "handle", hang)
    receivers = [AddressableReference.of("Account", number) for number in range(150)]
    await world.commit(*(LaterCall(str(one), one, "hang", "[]", world.now + DAY) for one in receivers))
    made = await world.at(world.now + DAY)
    assert (len(made + await world.at(world.now)), len(world.made)) == (100, 0)


async def test_a_repeating_call_that_fails_is_tried_at_each_of_its_times(world):
    world.answer = Mock(side_effect=InvocationFailed.because("no"))
    await world.commit(later("sweep", world.now, "1m"))
    for _ in range(2 * ATTEMPTS + 3):
        assert await world.at(world.now + 60_000) == ["sweep"]
    assert [call.problem for call in await world.journal.recorded(ALICE)] == ["no"]
    world.answer = Mock()
    assert await world.at(world.now + 60_000) == ["sweep"]
    assert world.left() == [("sweep", world.now + 60_000, 0)]


@pytest.mark.parametrize("end", ["success", "cancel"])
async def test_a_repeating_call_that_keeps_failing_is_reported_and_tried_hourly(world, monkeypatch, end):
    monkeypatch.setattr(deliveries_module, "_RECOUNT", 0.0)
    world.answer = Mock(side_effect=InvocationFailed.because("no"))
    await world.commit(later("bill", world.now, "30d"))
    for failures in range(1, ATTEMPTS + 3):
        assert await world.at(world.now + DAY // 12) == ["bill"]
        assert samples(world.deliveries) == {"orbit_actor_recorded_calls_failing": failures >= ATTEMPTS}
    assert await world.at(world.now + 60_000) == []
    if end == "cancel":
        await world.commit(cancelled=("bill",))
    world.answer = Mock()
    await world.at(world.now + DAY // 12)
    assert samples(world.deliveries) == {"orbit_actor_recorded_calls_failing": 0}

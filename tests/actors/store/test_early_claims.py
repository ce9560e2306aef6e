"""A claim that was made before the actor had its home counts only while it is the latest one."""

from __future__ import annotations

import asyncio

import pytest

from orbit_lite.actors.store.journal import Journal
from orbit_lite.actors.store.machine import LoneLog, RecordsMachine
from orbit_lite.model import AddressableReference
from orbit_lite.model.actor_text import actor_to_text
from tests.actors.store.changes import save

ACTOR = AddressableReference.of("Account", "a")


def two_nodes() -> tuple[RecordsMachine, Journal, Journal]:
    machine = RecordsMachine()
    log = LoneLog(machine, lambda: None)
    return machine, Journal(log, machine, name="a", clock=int), Journal(log, machine, name="b", clock=int)


async def claimed_early(records: Journal) -> Journal:
    records._claim_early(ACTOR)
    await asyncio.sleep(1)
    return records


async def test_all_calls_of_a_new_actor_share_one_claim() -> None:
    machine, here, _ = two_nodes()
    claims = await claimed_early(here)
    claims._claim_early(ACTOR)
    life = await claims.claim(ACTOR)
    assert (life.epoch, machine.applied_index) == (1, 1)
    assert (await claims.claim(ACTOR)).epoch == 2, "the next life has its own"


async def test_an_actor_that_lived_elsewhere_in_between_is_claimed_again() -> None:
    _, here, there = two_nodes()
    claims = await claimed_early(here)
    await save(there, ACTOR, b"newer")
    life = await claims.claim(ACTOR)
    assert life.state == b"newer"
    assert here.is_alive(ACTOR, life.epoch)


async def test_an_unused_claim_leaves_no_record() -> None:
    machine, here, _ = two_nodes()
    (await claimed_early(here))._drop_claim(ACTOR)
    await here.drain(10)
    assert machine.state.record(actor_to_text(ACTOR)) is None


@pytest.mark.slow
async def test_an_unused_claim_deletes_no_state() -> None:
    _, here, there = two_nodes()
    claims = await claimed_early(here)
    await save(there, ACTOR, b"after the claim")
    claims._drop_claim(ACTOR)
    (await claimed_early(here))._drop_claim(ACTOR)
    await here.drain(10)
    assert (await there.claim(ACTOR)).state == b"after the claim"


async def test_a_claim_is_taken_without_waiting_only_once_and_while_it_is_the_latest() -> None:
    _, here, there = two_nodes()
    here._claim_early(ACTOR)
    assert here._take_claim(ACTOR) is None, "it is not decided"
    await here.drain(10)
    assert here._take_claim(ACTOR).epoch == 1
    assert here._take_claim(ACTOR) is None
    here._claim_early(ACTOR)
    await here.drain(10)
    await there.claim(ACTOR)
    assert here._take_claim(ACTOR) is None

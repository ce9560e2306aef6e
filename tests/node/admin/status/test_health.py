"""The answers of a running node's health services."""

from __future__ import annotations

import logging

import pytest

from orbit_lite.node.admin.status.health import LIVENESS, READINESS, NodeHealth
from orbit_lite.node.admin.status.readiness import ConsensusFacts, Facts
from orbit_lite.services import HealthState, ServingStatus

SERVING, NOT_SERVING = ServingStatus.SERVING, ServingStatus.NOT_SERVING


async def test_health_checks_follow_the_nodes_state_at_once() -> None:
    facts = Facts(is_starting=True)
    state = HealthState()
    health = NodeHealth(state, lambda: facts)
    assert (state.get(""), state.get(READINESS), state.get(LIVENESS)) == (NOT_SERVING, NOT_SERVING, SERVING)
    health.start(["shop.Orders"])
    facts = Facts()
    assert {name: state.get(name) for name in ("", READINESS, LIVENESS, "shop.Orders")} == dict.fromkeys(
        ("", READINESS, LIVENESS, "shop.Orders"), SERVING
    )
    facts = Facts(consensus=ConsensusFacts(has_leader=False))
    assert (state.get(""), state.get("shop.Orders"), state.get(LIVENESS)) == (NOT_SERVING, NOT_SERVING, SERVING)
    facts = Facts(consensus=ConsensusFacts(failure="the disk is full"))
    assert state.get(LIVENESS) is NOT_SERVING
    await health.close()


async def test_a_draining_node_is_live_so_that_nobody_kills_it() -> None:
    facts = Facts(is_stopping=True)
    state = HealthState()
    NodeHealth(state, lambda: facts)
    assert (state.get(""), state.get(LIVENESS)) == (NOT_SERVING, SERVING)


async def test_watchers_are_told_without_asking() -> None:
    facts = Facts()
    state = HealthState()
    health = NodeHealth(state, lambda: facts, interval=0.0)
    health.start([])
    with state.subscribe("") as watch:
        assert await anext(watch) is SERVING
        facts = Facts(is_stopping=True)
        assert await anext(watch) is NOT_SERVING
    await health.close()


async def test_an_expected_state_is_no_warning(caplog: pytest.LogCaptureFixture) -> None:
    """A program that has not configured logging sees warnings."""
    caplog.set_level(logging.INFO)
    facts = Facts()
    health = NodeHealth(HealthState(), lambda: facts)
    health.start([])
    for facts in (Facts(is_starting=True), Facts(is_stopping=True), Facts(refusal="no")):  # noqa: B007  (health asks)
        health.refresh()
    assert [record.levelno for record in caplog.records] == [logging.INFO, logging.INFO, logging.WARNING]
    await health.close()


async def test_a_newcomer_that_is_not_taken_in_yet_is_no_warning(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    facts = Facts(is_starting=True)
    health = NodeHealth(HealthState(), lambda: facts)
    health.start([])
    facts = Facts(consensus=ConsensusFacts(is_member=False, has_leader=False))
    health.refresh()
    assert [record.levelno for record in caplog.records] == [logging.INFO]
    await health.close()


async def test_a_missing_lease_is_a_warning_only_after_there_was_one(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    facts = Facts(is_starting=True)
    health = NodeHealth(HealthState(), lambda: facts)
    health.start([])
    without = Facts(consensus=ConsensusFacts(), has_lease=False)
    for facts in (without, Facts(consensus=ConsensusFacts()), without):  # noqa: B007  (health asks)
        health.refresh()
    assert [record.levelno for record in caplog.records] == [logging.INFO, logging.INFO, logging.WARNING]
    await health.close()


async def test_the_status_that_a_program_sets_for_its_own_services_stays() -> None:
    state = HealthState()
    health = NodeHealth(state, Facts)
    health.start([])
    state.set("shop", NOT_SERVING)
    state.set("", NOT_SERVING)
    assert (state.get("shop"), state.get("")) == (NOT_SERVING, NOT_SERVING)
    await health.close()

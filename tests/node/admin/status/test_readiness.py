from __future__ import annotations

import re

import pytest

from orbit_lite.node.admin.status.readiness import ConsensusFacts, Facts, Verdict, judge


def test_a_node_that_can_do_its_work_is_ready_and_live() -> None:
    assert judge(Facts()) == Verdict()
    assert judge(Facts(consensus=ConsensusFacts())).is_ready


@pytest.mark.parametrize(
    ("facts", "problem"),
    [
        (Facts(is_starting=True), "the node is starting"),
        (Facts(is_stopping=True), "the node is shutting down"),
        (Facts(refusal="this is cluster a"), "no member takes the node in: this is cluster a"),
        (Facts(is_late=True, consensus=ConsensusFacts()), "the event loop is over a second late"),
        (Facts(consensus=ConsensusFacts(has_leader=False)), "no node leads the cluster"),
        (Facts(has_lease=False), "no word from this node"),
        (Facts(consensus=ConsensusFacts(is_member=False)), "was removed from its cluster"),
        (
            Facts(consensus=ConsensusFacts(lacks="it gets the state of 'ledger' from n2"), has_lease=False),
            "not have the cluster's state yet: it gets the state of 'ledger' from n2",
        ),
        (
            Facts(consensus=ConsensusFacts(is_member=False, waits="n1 does not answer")),
            "not joined .* n1 does not answer",
        ),
        (Facts(consensus=ConsensusFacts(is_member=False, was_member=False)), "not joined .* not have the log"),
        (Facts(superseded="n1 was started again"), "another process has this node's id"),
    ],
)
def test_a_restart_is_not_asked_for_where_it_changes_nothing(facts: Facts, problem: str) -> None:
    verdict = judge(facts)
    assert verdict.is_live
    assert not verdict.is_ready
    assert re.search(problem, verdict.problems[0])


def test_a_node_whose_store_has_failed_needs_a_restart() -> None:
    verdict = judge(Facts(consensus=ConsensusFacts(failure="the disk is full", has_leader=False), has_lease=False))
    assert not verdict.is_live
    assert len(verdict.problems) == 1, "what follows from the failure is no problem of its own"
    assert "the disk is full" in verdict.problems[0]

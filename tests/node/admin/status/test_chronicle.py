"""How a node tells what changed in its cluster."""

from __future__ import annotations

from dataclasses import replace

import pytest

from orbit_lite.node.admin.status.chronicle import Chronicle, Standing


def told(*standings: Standing) -> list[str]:
    """Return the events of a node that sees its cluster in these states, one after the other."""
    chronicle = Chronicle()
    for at, standing in enumerate(standings):
        chronicle.note(at, standing)
    return [f"{event.text} ({event.mood})" for event in reversed(chronicle.events)]


def led(leader: str = "one", term: int = 1, *problems: str, **members: str) -> Standing:
    members = members or {"one": "up", "two": "up"}
    return Standing(leader=leader, term=term, members=members, problems=problems)


def test_a_new_leader_and_the_loss_of_the_old_one_are_told() -> None:
    assert told(led(), led(), led(""), led("two", 2)) == [
        "one leads, in term 1 (good)",
        "nobody leads: one has lost the lead (bad)",
        "two leads, in term 2 (good)",
    ]


@pytest.mark.parametrize(
    ("before", "after", "event"),
    [
        ("up", "down", "two is down (bad)"),
        ("down", "up", "two is back (good)"),
        ("up", "draining", "two drains (plain)"),
        ("draining", "down", "two has stopped (plain)"),
    ],
)
def test_each_change_of_a_member_has_its_words(before: str, after: str, event: str) -> None:
    assert told(led(one="up", two=before), led(one="up", two=after))[1:] == [event]


def test_members_come_and_go() -> None:
    assert told(led(one="up"), led(one="up", two="up"), led(one="up"))[1:] == [
        "two joined (good)",
        "two left the cluster (plain)",
    ]


def test_a_node_that_starts_tells_nothing_of_its_own_confusion() -> None:
    """Until it is ready, it takes the others to be down."""
    starting = led("", 0, "the node has not joined its cluster yet", one="down", two="up")
    assert told(starting, led()) == ["one leads, in term 1 (good)"]


def test_a_node_that_was_ready_tells_why_it_is_not_any_more() -> None:
    late = led("one", 1, "the event loop is late")
    assert told(led(), late, late, led())[1:] == ["the event loop is late (bad)"]


def test_the_loss_of_the_leader_is_told_once() -> None:
    lost = led("", 1, "no node leads the cluster", one="down", two="up")
    assert told(led(), lost, lost, led())[1:] == [
        "nobody leads: one has lost the lead (bad)",
        "one leads, in term 1 (good)",
    ]


def test_only_the_last_events_are_kept() -> None:
    assert len(told(*(led("one", term) for term in range(1000)))) == 50


def test_a_node_without_a_leader_names_the_members_that_do_not_answer_once() -> None:
    alone = led("", 1, "no node leads the cluster", one="up", two="down")
    polled = replace(alone, silent={"two"})
    assert told(led(), alone, polled, alone, polled, led("one", 2))[1:] == [
        "nobody leads: one has lost the lead (bad)",
        "two is down (bad)",
        "two is back (good)",
        "one leads, in term 2 (good)",
    ]


def test_a_member_was_lost_if_its_lease_has_ended_and_it_has_not_come_back() -> None:
    down = led(one="up", two="down")
    expired = replace(down, expired={"two"})
    assert told(led(), expired, down, led(one="up"))[-1] == "two was lost, and is no member any more (bad)"
    assert told(led(), expired, led(), down, led(one="up"))[-1] == "two left the cluster (plain)"

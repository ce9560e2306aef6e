"""How the answers of all nodes become one picture of the cluster."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import pytest

from orbit_lite.model import AddressableReference, Key, LaterCall, NodeId, NodeInfo, NodeStatus, NodeView, RecordedCall
from orbit_lite.node.admin.status.activity import NodeActivity
from orbit_lite.node.admin.status.chronicle import Event
from orbit_lite.node.admin.status.overview import ClusterState, WatchedMember, overview
from orbit_lite.node.admin.status.seconds import KEPT_SECONDS, ActiveMethod, ActiveSecond

pytestmark = pytest.mark.quick

NOW = 1_000_000.2
LAST = 999_999
ONE, TWO = NodeId("one"), NodeId("two", "shop")


def member(
    node_id: NodeId, *, silent: bool = False, status: NodeStatus = NodeStatus.ACTIVE, **told: Any
) -> WatchedMember:
    view = NodeView(node=NodeInfo(node_id, "http://a:1", 1, status=status), reachable=True, is_self=node_id == ONE)
    seconds = {LAST: ActiveSecond(LAST, 1, {1_000: 3, 50_000: 1})}
    return WatchedMember(view, seconds, activity=NodeActivity(now=NOW, **told), heard=NOW, is_silent=silent)


def shown(*members: WatchedMember, **more: Any) -> dict[str, Any]:
    """Return the overview after a journey as JSON."""
    state = ClusterState(cluster_id="default", now=NOW, members=members, **more)
    document: dict[str, Any] = json.loads(json.dumps(overview(state)))
    return document


def test_the_charts_add_up_the_calls_of_all_nodes() -> None:
    load = shown(member(ONE), member(TWO))["load"]
    assert {len(series) for series in load.values()} == {KEPT_SECONDS}
    assert [series[-1] for series in load.values()] == [8, 2, 1.0, 50.0]
    assert [series[0] for series in load.values()] == [None, 0, None, None], "nobody knows: that is no zero"


def test_nodes_have_the_names_that_people_use_and_always_the_same_order() -> None:
    nodes = shown(member(TWO), member(ONE), leader=TWO, voters=frozenset({ONE, TWO}))["nodes"]
    assert [(node["name"], node["role"], node["is_self"]) for node in nodes] == [
        ("one", "voter", True),
        ("shop:two", "leader", False),
    ]


def test_a_node_that_does_not_answer_is_down_and_has_no_actors() -> None:
    state = shown(member(ONE, actors={"Cart": 2}), member(TWO, silent=True, actors={"Cart": 3}, problems=("old",)))
    assert [(node["state"], node["actors"], node["problems"]) for node in state["nodes"]] == [
        ("up", 2, []),
        ("down", 0, []),
    ]
    assert state["types"] == [{"type": "Cart", "actors": 2, "nodes": {"one": 2}}]


def test_a_node_that_is_not_ready_says_why() -> None:
    one, two = shown(member(ONE, problems=("it is late",)), member(TWO, status=NodeStatus.DRAINING))["nodes"]
    assert (one["state"], one["problems"]) == ("not ready", ["it is late"])
    assert two["state"] == "draining"


def test_methods_that_fail_come_first_then_the_slowest() -> None:
    slow, failing = ActiveMethod("A.slow", 0, {900_000: 1}), ActiveMethod("A.failing", 1, {10: 1})
    state = shown(
        member(ONE, methods=(slow, failing)), member(TWO, methods=(failing, ActiveMethod("A.fast", 0, {5: 1})))
    )
    assert [(row["method"], row["calls"], row["errors"]) for row in state["methods"]] == [
        ("A.failing", 2, 2),
        ("A.slow", 1, 0),
        ("A.fast", 1, 0),
    ]


def test_names_that_a_stranger_chose_stay_short_and_in_one_line() -> None:
    actor = AddressableReference("Cart", Key.of("\u202eevil\n" * 1000))
    recorded = RecordedCall(LaterCall("reminder", actor, "remind", "[]", 5, "1 day"), None, 9, "x" * 10_000)
    state = shown(member(ONE), recorded=[(actor, recorded)], recorded_count=1, events=[Event(NOW, "one leads")])
    row = state["recorded"][0]
    assert len(json.dumps(row)) < 1_000
    assert "\u202e" not in json.dumps(row, ensure_ascii=False)
    assert "\\u202eevil" in row["target"]
    assert state["events"] == [{"at": NOW, "text": "one leads", "mood": "plain"}]


def deletion_of_a_run(attempts=0):
    call = LaterCall("workflow 7", AddressableReference.of("Order", "a"), "$workflow", '["expire","7"]', 5)
    return call.target, RecordedCall(call, 5, attempts)


def test_the_deletion_of_an_ended_run_counts_as_waiting_only_if_it_fails():
    state = shown(member(ONE), recorded=[deletion_of_a_run(), deletion_of_a_run(attempts=3)], recorded_count=2)
    assert [(row["purpose"], row["attempts"]) for row in state["recorded"]] == [("deletes an ended run", 3)]
    assert (state["waiting_count"], state["recorded_count"]) == (1, 2)


def test_the_number_of_waiting_calls_is_not_guessed_from_the_first_ones():
    assert shown(member(ONE), recorded=[deletion_of_a_run()], recorded_count=500)["waiting_count"] is None


def test_a_workflow_has_one_row_also_beside_a_node_of_release_0_14():
    new = ActiveMethod("Order.ship$run", 1, {2_000_000: 2}, "ORB-1400"), ActiveMethod("Order.ship$start", 0, {5: 3})
    names = "Order.ship$start", "Order.ship$wait", "Order.$workflow", "Order.pay"
    old = tuple(ActiveMethod(name, 0, {5: 1}) for name in names)
    rows = shown(member(ONE, methods=new), member(TWO, methods=old))["methods"]
    assert [(row["method"], row["launches"], row["calls"], row["errors"], row["median"]) for row in rows] == [
        ("Order.ship", 4, 2, 1, 2_000),
        ("Order.pay", None, 1, 0, 0.005),
    ]


def test_the_calls_of_a_silent_or_former_member_count_for_a_minute():
    gone = member(TWO, silent=True, methods=(ActiveMethod("A.b", 0, {5: 21}),))
    for age, calls in ((59, [21]), (61, [])):
        aged = replace(gone, heard=NOW - age)
        for state in (shown(member(ONE), aged), shown(member(ONE), former=[aged])):
            assert [row["calls"] for row in state["methods"]] == calls
            assert state["load"]["calls"][-1] == 8


def test_a_member_that_answers_is_not_called_down():
    """A node that restarts while there is no majority takes all others for unreachable."""
    alive = member(TWO, problems=("no leader",))
    alive.view = replace(alive.view, reachable=False)
    assert shown(alive)["nodes"][0]["state"] == "not ready"
    assert shown(replace(alive, missed=1))["nodes"][0]["state"] == "down"


def test_parked_calls_come_before_paused_runs_and_only_they_can_be_retried():
    actor = AddressableReference.of("Order", 7)
    paused = RecordedCall(LaterCall("workflow 7", actor, "$workflow", '["resume","7"]', 0), None, 1)
    parked = RecordedCall(LaterCall("bell", actor, "ring", "[]", 5), None, 9)
    rows = shown(member(ONE), recorded=[(actor, paused)] * 20 + [(actor, parked)])["recorded"]
    assert [row["retry"] for row in rows[:2]] == [{"actor": "Order:l:7", "name": "bell"}, None]

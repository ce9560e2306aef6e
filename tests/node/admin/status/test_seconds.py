"""What a node remembers of its last seconds."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from orbit_lite.node.admin.status.seconds import KEPT_SECONDS, Activity, percentile
from orbit_lite.telemetry import CallStats, Sample

pytestmark = pytest.mark.repeated(by="oldest")


class Node:
    """Calls methods, and lets a second pass."""

    def __init__(self) -> None:
        self.activity = Activity()
        self.now = 1000
        self.runs = CallStats()
        self._stats = CallStats()

    def call(self, method: str, *seconds: float, error: bool = False) -> None:
        for one in seconds:
            stats = self._stats.method(method)
            if error:
                stats.failed("ORB-1400", one)
            else:
                stats.latency.record(one)

    def tick(self, times: int = 1) -> None:
        for _ in range(times):
            self.now += 1
            self.activity.note(self.now, self._samples())

    def _samples(self) -> Iterator[Sample]:
        yield Sample("orbit_raft_term", 7.0)
        yield from self._stats.samples("orbit_actor", "method")
        for sample in self.runs.samples("", "workflow"):
            yield Sample("orbit_workflow_run_duration_seconds", sample.value, sample.labels)


@pytest.fixture
def node() -> Node:
    return Node()


def test_each_second_has_only_its_own_calls(node: Node) -> None:
    node.call("Account.credit", 0.001, 0.001, 0.1)
    node.tick()
    node.call("Account.debit", 0.001, error=True)
    node.tick()
    node.tick()
    seconds = node.activity.seconds()
    assert [(second.at, sum(second.latencies.values()), second.errors) for second in seconds] == [
        (1001, 3, 0),
        (1002, 1, 1),
        (1003, 0, 0),
    ]
    assert percentile(seconds[0].latencies, 50) == pytest.approx(1_000, rel=0.1)
    assert percentile(seconds[0].latencies, 99) == pytest.approx(100_000, rel=0.1)


def test_who_asks_again_gets_only_what_is_new(node: Node) -> None:
    node.tick(3)
    assert [second.at for second in node.activity.seconds(after=1002)] == [1003]


def test_old_seconds_are_forgotten(node: Node) -> None:
    node.tick(KEPT_SECONDS + 5)
    assert len(node.activity.seconds()) == KEPT_SECONDS


def test_methods_are_counted_for_about_a_minute(node: Node) -> None:
    node.call("Old.call", 0.1)
    node.tick(40)
    node.call("New.call", 0.1, 0.1, error=True)
    node.tick()
    assert [(method.name, method.calls, method.errors, method.problem) for method in node.activity.methods(9)] == [
        ("New.call", 2, 2, "ORB-1400"),
        ("Old.call", 1, 0, ""),
    ]
    assert [method.name for method in node.activity.methods(1)] == ["New.call"], "failing methods come first"
    node.tick(30)
    assert [method.name for method in node.activity.methods(9)] == ["New.call"]
    node.tick(40)
    assert not node.activity.methods(9)


def test_a_run_counts_as_one_call_and_so_does_a_refused_launch(node):
    for method in ("Order.ship", "Order.ship$start", "Order.ship$wait", "Order.$workflow"):
        node.call(method, 1.0)
    node.call("Order.ship$start", 0.001, error=True)
    node.runs.method("Order.ship").failed("ORB-1400", 2.0)
    node.tick()
    counted = {method.name: (method.calls, method.errors) for method in node.activity.methods(9)}
    assert counted == {"Order.ship": (1, 1), "Order.ship$run": (1, 1), "Order.ship$start": (1, 0)}
    [second] = node.activity.seconds()
    assert (sum(second.latencies.values()), second.errors) == (2, 2)
    assert percentile(second.latencies, 100) == pytest.approx(2_000_000, rel=0.1)


@given(st.dictionaries(st.integers(0, 9), st.integers(1, 5), min_size=1), st.integers(0, 100))
def test_a_percentile_is_that_of_the_sorted_list(latencies: dict[int, int], percent: int) -> None:
    single = sorted(duration for duration, count in latencies.items() for _ in range(count))
    rank = max(1, -(-len(single) * percent // 100))
    assert percentile(latencies, percent) == single[rank - 1]


def test_without_calls_there_is_no_duration() -> None:
    assert percentile({}, 99) == 0


@given(st.lists(st.floats(0, 2e-5) | st.floats(0, 10_000), min_size=1))
@example([1.05e-6, 1.15e-6, 0.00995, 3_700.0, 9_000.0])
def test_every_call_counts_whatever_it_took(durations):
    node = Node()
    node.call("Counter.read", *durations)
    node.tick()
    [second], [method] = node.activity.seconds(), node.activity.methods(9)
    assert sum(second.latencies.values()) == method.calls == len(durations)


def test_a_limit_drops_the_methods_that_the_page_shows_last(node):
    node.call("Busy.call", *[0.001] * 9)
    node.call("Slow.call", 1.0)
    node.call("Failing.call", 0.001, error=True)
    node.tick()
    assert [method.name for method in node.activity.methods(2)] == ["Failing.call", "Slow.call"]

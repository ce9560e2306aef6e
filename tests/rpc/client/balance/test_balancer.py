"""Which endpoint gets a call, decided without a network: policies, locality, ejection."""

from __future__ import annotations

import random
from collections import Counter
from dataclasses import dataclass, field
from math import inf, nan

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.rpc import BreakerConfig
from orbit_lite.rpc.client.admission import Admission
from orbit_lite.rpc.client.balance.backend import Backend, Locality
from orbit_lite.rpc.client.balance.balancer import Balancer
from orbit_lite.rpc.client.balance.outliers import eject_outliers
from orbit_lite.rpc.client.balance.rules import Balancing, Criterion, Outliers, Weighting
from orbit_lite.rpc.rpc_config import POLICIES

pytestmark = pytest.mark.quick


@dataclass
class Link:
    open_calls: int = 0
    given: float = 1.0
    admission: Admission = field(default_factory=lambda: Admission("http://test", BreakerConfig()))

    def share(self, now: float) -> float:
        return self.given


class Service:
    def __init__(self, count: int, policy: str = "round_robin") -> None:
        self.links = [Link() for _ in range(count)]
        self.backends = [Backend(link, BreakerConfig()) for link in self.links]
        for backend in self.backends:
            backend.is_ready, backend.awaited_until = True, -inf
        self.balancer: Balancer[Backend] = Balancer(Balancing(policy), random.Random(1).random)
        self.balancer.update(self.backends)

    def shares(self, calls: int, now: float = 0.0) -> list[int]:
        picked = Counter(self.balancer.pick(now, (), "/get") for _ in range(calls))
        return [picked[backend] for backend in self.backends]

    def sweep(self, failures: list[int], rules: Outliers, now: float = 0.0, calls: int = 100) -> list[int]:
        for backend, failed in zip(self.backends, failures, strict=True):
            backend.successes, backend.failures = calls - failed, failed
        return [self.backends.index(one) for one in eject_outliers(self.backends, rules, now, lambda: 0.5)]


@pytest.mark.parametrize("policy", ["round_robin", "least_request", "weighted"])
def test_equal_endpoints_get_equal_shares(policy: str) -> None:
    assert Service(3, policy).shares(30) == [10, 10, 10]


def test_pick_first_stays_with_an_endpoint_until_it_fails() -> None:
    service = Service(3, "pick_first")
    assert service.shares(5) == [5, 0, 0]
    for service.backends[0].is_ready in (False, True):
        assert service.shares(5) == [0, 5, 0]


def test_pick_first_passes_each_endpoint_once_in_an_outage_although_all_have_been_ready():
    service = Service(100, "pick_first")
    for backend in service.backends:
        backend._became_ready()
        backend.disconnected()
    dialled = []
    while (backend := service.balancer.pick(0.0)) is not None:
        dialled.append(backend)
        backend.awaited_until = -inf  # its dial has failed
    assert dialled == service.backends
    assert len(service.balancer.wanted) < 10 * len(dialled)  # it has each endpoint that a pick has looked at


def test_least_request_never_picks_the_busiest() -> None:
    service = Service(3, "least_request")
    service.links[1].open_calls = 1
    assert service.shares(300)[1] == 0


def test_least_request_avoids_a_slow_endpoint_until_others_queue_or_its_latency_is_old() -> None:
    service = Service(2, "least_request")
    for backend, latency in zip(service.backends, (0.001, 0.1), strict=True):
        backend.note_latency(latency, 0.0, is_complete=True)
    assert service.shares(10) == [10, 0]
    assert service.shares(10, now=2.0) == [10, 0]  # also for a caller that makes few calls
    assert service.shares(10, now=7.0) == [5, 5]
    service.links[0].open_calls = 200
    assert service.shares(10) == [0, 10]


def test_least_request_prefers_a_quick_endpoint_only_while_it_answers():
    service = Service(2, "least_request")
    quick, slow = service.backends
    quick.note_latency(0.02, 0.0, is_complete=True)
    slow.note_latency(1.5, 0.0, is_complete=True)
    for _ in range(3):
        quick.note_asked("/get", 1.0)
    service.links[0].open_calls = 3
    assert service.shares(10, now=2.4) == [10, 0]
    assert service.shares(10, now=2.6) == [0, 10]

    service.links[0].open_calls = 2
    quick.note_latency(0.02, 2.7, is_complete=True)
    assert service.shares(10, now=2.8) == [10, 0]


def test_least_request_does_not_take_an_open_stream_for_silence():
    service = Service(2, "least_request")
    quick, slow = service.backends
    service.links[0].open_calls = 2
    quick.note_asked("/get", 0.0)
    quick.note_ended("/get")
    quick.note_latency(0.001, 0.001, is_complete=True)
    slow.note_latency(0.1, 0.1, is_complete=True)
    assert service.shares(10, now=3.0) == [10, 0]


def test_least_request_does_not_take_a_quick_failure_for_speed() -> None:
    service = Service(2, "least_request")
    service.backends[0].note_latency(0.001, 0.0, is_complete=False)
    service.backends[1].note_latency(0.1, 0.0, is_complete=True)
    assert service.shares(10) == [5, 5]


def test_least_request_counts_shed_calls_as_in_flight_for_a_second() -> None:
    service = Service(2, "least_request")
    service.links[1].open_calls = 2
    for _ in range(3):
        service.backends[0]._note_shed(0.0)
    assert service.shares(10, now=0.9) == [0, 10]
    assert service.shares(10, now=1.0) == [10, 0]


def test_weights_count_after_the_blackout_and_until_they_expire() -> None:
    """gRFC A58: qps / (utilization + eps / qps); an endpoint without reports has the mean weight."""
    service = Service(3, "weighted")
    service.backends[0].note_load(0.0, Weighting(), qps=100, eps=0, utilization=0.25)
    service.backends[1].note_load(0.0, Weighting(), qps=100, eps=50, utilization=0.25)
    assert service.shares(600, now=9.0) == [200, 200, 200]
    assert service.shares(600, now=10.0) == pytest.approx([300, 100, 200], abs=1)
    assert service.shares(600, now=180.0) == [200, 200, 200]


@given(st.lists(st.tuples(*[st.floats() | st.sampled_from([nan, 1e-320, 1e308, 1.0])] * 3), min_size=2, max_size=2))
def test_no_report_starves_another_endpoint(reports: list[tuple[float, ...]]) -> None:
    service = Service(2, "weighted")
    for backend, (qps, eps, utilization) in zip(service.backends, reports, strict=True):
        backend.note_load(0.0, Weighting(), qps=qps, eps=eps, utilization=utilization)
    assert all(service.shares(210, now=10.0))


def test_calls_stay_on_the_host_then_in_the_zone() -> None:
    service = Service(3)
    service.backends[2].locality, service.backends[1].locality = Locality.HOST, Locality.ZONE
    service.balancer.update(service.backends)
    assert service.shares(4) == [0, 0, 4]
    service.links[2].given = 0.0
    assert service.shares(4) == [0, 4, 0]
    service.backends[1].is_ready = False
    assert service.shares(4) == [4, 0, 0]
    assert set(service.balancer.wanted) == {service.backends[1]}


def test_an_ejected_endpoint_gets_a_probe_and_then_a_growing_share() -> None:
    service = Service(2)
    ejection = service.backends[0].ejection
    ejection.open(0.0, 1.0, at_least=30.0)
    assert [service.shares(1000, now)[0] for now in (29.0, 30.0)] == [0, 1]
    ejection.succeeded(30.0, 30.0)
    assert [service.shares(1000, now)[0] for now in (30.0, 35.0, 40.0)] == pytest.approx([90, 333, 500], abs=30)


@given(
    st.sampled_from(sorted(set(POLICIES.values()))),
    st.lists(st.tuples(st.booleans(), st.sampled_from([0, 0.1, 1]), st.booleans(), st.booleans()), max_size=6),
)
def test_a_call_gets_a_usable_endpoint_if_there_is_one_and_an_untried_one_if_possible(
    policy: str, states: list[tuple[bool, float, bool, bool]]
) -> None:
    service = Service(len(states), policy)
    tried = set()
    for backend, link, state in zip(service.backends, service.links, states, strict=True):
        backend.is_ready, link.given, is_ejected, was_tried = state
        if is_ejected:
            backend.ejection.open(0.0, 1.0)
        if was_tried:
            tried.add(backend)
    usable = {backend for backend in service.backends if backend.is_ready and backend.link.share(0.0)}
    assert service.balancer.pick(0.0, tried) in (usable - tried or usable or [None])


# ---------------------------------------------------------------- outliers (gRFC A50)


@pytest.mark.parametrize(
    ("failures", "rules", "ejected"),
    [
        ([0, 0, 30, 0, 0], Outliers(), [2]),
        ([30] * 7, Outliers(), []),
        ([0, 0, 100, 0], Outliers(), []),  # too few hosts
        ([0, 0, 30, 0, 0], Outliers(success_rate=Criterion(1900, 101)), []),  # too few calls
        ([0, 0, 30, 0, 0], Outliers(success_rate=Criterion(1900, 100, enforcement=40)), []),
        ([85, 86, 90, 90, 0], Outliers(), [1]),
        ([85, 86, 90, 90, 0], Outliers(max_ejection_percent=40), [1, 2]),
    ],
)
def test_outliers_are_ejected(failures: list[int], rules: Outliers, ejected: list[int]) -> None:
    assert Service(len(failures)).sweep(failures, rules) == ejected


def test_each_ejection_in_a_row_lasts_longer() -> None:
    service, now, times = Service(5), 0.0, []
    ejection = service.backends[0].ejection
    for _ in range(3):
        service.sweep([50, 0, 0, 0, 0], Outliers(max_ejection_time=70.0), now)
        times.append(ejection.probe_at - now)
        ejection.admit(now := ejection.probe_at)
        ejection.succeeded(now, now)
    assert times == [30, 60, 70]


def test_a_long_poll_does_not_make_its_endpoint_look_slow() -> None:
    service = Service(2, "least_request")
    for backend in service.backends:
        backend.note_latency(0.001, 0.0, is_complete=True)
    service.backends[0].note_latency(25.0, 0.0, is_complete=True)
    assert service.shares(10) == [5, 5]


def mostly_down(policy, count=1000):
    """Return a service of which only the last endpoint is ready, after a few calls."""
    service = Service(count, policy)
    for backend in service.backends[:-1]:
        backend.is_ready = False
    assert service.shares(5)[-1] == 5
    service.balancer.wanted.clear()
    return service


@pytest.mark.parametrize("policy", ["round_robin", "least_request", "weighted"])
def test_endpoints_that_are_mostly_down_cost_no_pick_and_are_all_dialled_at_a_limited_rate(policy):
    service = mostly_down(policy)
    for millisecond in range(10_100):
        assert service.balancer.pick(millisecond / 1000) is service.backends[-1]
        if millisecond % 1000 == 0:  # as after each answer of a resolver
            service.balancer.update(service.backends)
    assert len(service.balancer.wanted) <= 1010
    assert set(service.balancer.wanted) == set(service.backends[:-1])


@pytest.mark.parametrize("policy", ["round_robin", "least_request", "weighted"])
def test_a_parked_endpoint_gets_calls_as_soon_as_it_is_ready(policy):
    service = mostly_down(policy)
    service.backends[0]._became_ready()
    service.balancer.note_ready()
    assert service.shares(10)[0] == 5


def test_all_endpoints_are_dialled_once_none_is_ready():
    service = mostly_down("round_robin")
    service.backends[-1].is_ready = False
    assert service.balancer.pick(0.0) is None
    assert set(service.balancer.wanted) == set(service.backends)


def test_a_few_endpoints_that_are_down_are_dialled_at_each_chance():
    service = mostly_down("round_robin", 17)
    service.balancer.pick(0.0)
    assert set(service.balancer.wanted) == set(service.backends[:-1])


def test_pick_first_dials_no_other_endpoint_while_its_own_is_ready():
    service = mostly_down("pick_first")
    service.balancer.pick(5.0)
    assert not service.balancer.wanted

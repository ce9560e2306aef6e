from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.directory.announced.table import FORGOTTEN_AFTER, MAX_MEMBERS, MemberTable, Observation
from orbit_lite.errors import ConfigurationError, OverloadedError
from orbit_lite.model import NodeCapabilities, NodeId, NodeInfo, NodeStatus

LEASE = 15.0
ME, OTHER, THIRD = NodeId("me"), NodeId("other"), NodeId("third")

ACTIVE, DRAINING, STOPPED = NodeStatus.ACTIVE, NodeStatus.DRAINING, NodeStatus.STOPPED


def info(
    node_id: NodeId = OTHER, *, types: tuple[str, ...] = ("Account",), status: NodeStatus = ACTIVE, url: str = ""
) -> NodeInfo:
    return NodeInfo(node_id, url or f"http://{node_id.key}:50051", 50051, NodeCapabilities(types), status)


@pytest.fixture
def members() -> MemberTable:
    members = MemberTable(ME, lease_duration=LEASE)
    members.set_self(info(ME), incarnation=100)
    return members


# ---------------------------------------------------------------- who hosts what


def test_our_own_node_hosts_what_it_says(members: MemberTable) -> None:
    assert members.hosts_of("Account") == (ME,)
    assert members.hosts_of("Order") == ()


def test_a_node_that_announces_itself_hosts_what_it_says(members: MemberTable) -> None:
    assert members.observe(info(types=("Account", "Order", "Order")), incarnation=1, now=0.0) is Observation.JOINED
    assert members.hosts_of("Account") == (ME, OTHER)
    assert members.hosts_of("Order") == (OTHER,)


@pytest.mark.parametrize("status", [DRAINING, STOPPED])
def test_a_node_that_is_not_active_hosts_nothing(members: MemberTable, status: NodeStatus) -> None:
    members.observe(info(), incarnation=1, now=0.0)
    assert members.observe(info(status=status), incarnation=1, now=1.0) is Observation.RENEWED
    assert members.hosts_of("Account") == (ME,)


def test_our_own_node_hosts_nothing_once_it_drains(members: MemberTable) -> None:
    members.set_self(info(ME, status=DRAINING), incarnation=100)
    assert members.hosts_of("Account") == ()


def test_types_can_come_and_go_with_an_announcement(members: MemberTable) -> None:
    members.observe(info(types=("Order",)), incarnation=1, now=0.0)
    members.observe(info(types=("Invoice",)), incarnation=1, now=1.0)
    assert (members.hosts_of("Order"), members.hosts_of("Invoice")) == ((), (OTHER,))


def test_hosts_stay_the_same_object_while_they_stay_the_same(members: MemberTable) -> None:
    """Callers compare them on every call."""
    members.observe(info(), incarnation=1, now=0.0)
    before = members.hosts_of("Account")
    members.observe(info(), incarnation=1, now=1.0)
    members.observe(info(THIRD, types=("Order",)), incarnation=1, now=2.0)
    assert members.hosts_of("Account") is before


# ---------------------------------------------------------------- leases


def test_a_node_hosts_until_its_lease_ends(members: MemberTable) -> None:
    members.observe(info(), incarnation=1, now=0.0)
    members.advance(LEASE - 0.001)
    assert members.hosts_of("Account") == (ME, OTHER)
    members.advance(LEASE)
    assert members.hosts_of("Account") == (ME,)


def test_every_announcement_begins_a_new_lease(members: MemberTable) -> None:
    members.observe(info(), incarnation=1, now=0.0)
    assert members.observe(info(), incarnation=1, now=10.0) is Observation.RENEWED
    members.advance(LEASE + 5.0)
    assert members.hosts_of("Account") == (ME, OTHER)
    members.advance(LEASE + 10.0)
    assert members.hosts_of("Account") == (ME,)


def test_a_node_that_was_silent_for_long_is_back_with_its_next_announcement(members: MemberTable) -> None:
    members.observe(info(), incarnation=1, now=0.0)
    members.advance(LEASE * 2)
    assert members.observe(info(), incarnation=1, now=LEASE * 2) is Observation.RENEWED
    assert members.hosts_of("Account") == (ME, OTHER)


def test_our_own_lease_never_ends(members: MemberTable) -> None:
    members.advance(1e12)
    assert members.hosts_of("Account") == (ME,)


def test_time_never_goes_back(members: MemberTable) -> None:
    members.advance(LEASE)
    members.observe(info(), incarnation=1, now=0.0)
    assert members.hosts_of("Account") == (ME,)


def test_a_failed_call_moves_no_actors(members: MemberTable) -> None:
    members.observe(info(), incarnation=1, now=0.0)
    members.failed(OTHER, "connection refused", now=1.0)
    assert members.hosts_of("Account") == (ME, OTHER)


def test_a_node_that_stays_away_is_forgotten_in_the_end(members: MemberTable) -> None:
    members.observe(info(), incarnation=5, now=0.0)
    members.advance(FORGOTTEN_AFTER * LEASE - 0.001)
    assert len(members.views(0.0)) == 2
    members.advance(FORGOTTEN_AFTER * LEASE)
    assert len(members.views(0.0)) == 1


# ---------------------------------------------------------------- incarnations


def test_a_node_that_restarts_with_its_clock_set_back_is_taken_in(members: MemberTable) -> None:
    """The process that answers at the address now is the node; an incarnation only shows that it was restarted."""
    members.observe(info(status=STOPPED), incarnation=3_600_000, now=0.0)
    assert members.observe(info(), incarnation=1, now=1.0) is Observation.JOINED
    assert members.hosts_of("Account") == (ME, OTHER)


def test_a_restarted_node_replaces_its_former_self_whatever_that_was(members: MemberTable) -> None:
    members.observe(info(status=STOPPED), incarnation=1, now=0.0)
    restarted = info(url="http://other:50099")
    assert members.observe(restarted, incarnation=2, now=1.0) is Observation.JOINED
    assert members.hosts_of("Account") == (ME, OTHER)


@pytest.mark.parametrize(("later", "earlier"), [(DRAINING, ACTIVE), (STOPPED, ACTIVE), (STOPPED, DRAINING)])
def test_an_announcement_that_was_overtaken_does_not_turn_a_status_back(
    members: MemberTable, later: NodeStatus, earlier: NodeStatus
) -> None:
    members.observe(info(status=later), incarnation=1, now=0.0)
    assert members.observe(info(status=earlier), incarnation=1, now=1.0) is Observation.STALE
    assert members.hosts_of("Account") == (ME,)


@given(st.permutations([ACTIVE, DRAINING, STOPPED]))
def test_the_order_in_which_answers_of_one_start_arrive_does_not_matter(statuses: list[NodeStatus]) -> None:
    members = MemberTable(ME, lease_duration=LEASE)
    for status in statuses:
        members.observe(info(status=status), incarnation=1, now=0.0)
    [view] = members.views(0.0)
    assert view.node.status is STOPPED


def test_our_own_announcement_is_known_as_such(members: MemberTable) -> None:
    assert members.observe(info(ME), incarnation=100, now=0.0) is Observation.SELF


def test_another_process_under_our_name_is_noticed_and_changes_nothing(members: MemberTable) -> None:
    assert members.observe(info(ME, types=("Order",)), incarnation=101, now=0.0) is Observation.TWIN
    assert members.hosts_of("Order") == ()


# ---------------------------------------------------------------- addresses


def test_nodes_are_found_where_they_said_they_are(members: MemberTable) -> None:
    members.observe(info(), incarnation=1, now=0.0)
    assert members.address_of(OTHER) == "http://other:50051"
    assert members.address_of(ME) == "http://me:50051"
    members.observe(info(url="http://moved:1"), incarnation=1, now=1.0)
    assert members.address_of(OTHER) == "http://moved:1"


def test_a_node_nobody_heard_of_is_not_found(members: MemberTable) -> None:
    assert members.address_of(THIRD) is None


def test_a_node_whose_lease_has_ended_is_still_found(members: MemberTable) -> None:
    """Leases only decide where actors are placed; the caller finds out whether the node answers."""
    members.observe(info(), incarnation=1, now=0.0)
    members.advance(LEASE)
    assert members.address_of(OTHER) == "http://other:50051"


def test_seeds_are_found_before_they_have_announced_anything(members: MemberTable) -> None:
    members = MemberTable(ME, lease_duration=LEASE, seeds={THIRD: "http://rust:50051"})
    assert members.address_of(THIRD) == "http://rust:50051"
    members.observe(info(THIRD), incarnation=1, now=0.0)
    assert members.address_of(THIRD) == "http://third:50051"
    members.forget(THIRD)
    members.set_seeds({})
    assert members.address_of(THIRD) is None


def test_an_address_belongs_to_the_node_that_announced_it_last(members: MemberTable) -> None:
    """A node without a configured id draws a new one at every start."""
    members.observe(info(OTHER, url="http://host:1"), incarnation=1, now=0.0)
    members.observe(info(THIRD, url="http://host:1"), incarnation=2, now=1.0)
    assert members.hosts_of("Account") == (ME, THIRD)
    assert members.address_of(OTHER) is None


def test_an_address_that_was_left_can_be_taken(members: MemberTable) -> None:
    members.observe(info(OTHER, url="http://host:1"), incarnation=1, now=0.0)
    members.observe(info(OTHER, url="http://host:2"), incarnation=1, now=1.0)
    members.observe(info(THIRD, url="http://host:1"), incarnation=1, now=2.0)
    assert members.address_of(OTHER) == "http://host:2"
    assert members.address_of(THIRD) == "http://host:1"


# ---------------------------------------------------------------- views and bounds


def test_operators_see_every_node_ourselves_first(members: MemberTable) -> None:
    members.observe(info(THIRD), incarnation=3, now=0.0)
    members.observe(info(OTHER), incarnation=2, now=1.0)
    me, other, third = members.views(4.0)
    assert (me.node.id, me.is_self, me.reachable, me.last_seen) == (ME, True, True, 0.0)
    assert (other.node.id, other.is_self, other.reachable, other.last_seen) == (OTHER, False, True, 3.0)
    assert (third.node.id, third.last_seen) == (THIRD, 4.0)


def test_a_node_is_unreachable_from_a_failure_to_its_next_announcement(members: MemberTable) -> None:
    members.observe(info(), incarnation=1, now=0.0)
    members.failed(OTHER, "connection\nrefused", now=1.0)
    view = members.views(1.0)[1]
    assert (view.reachable, view.last_error) == (False, r"connection\nrefused")
    members.observe(info(), incarnation=1, now=2.0)
    view = members.views(2.0)[1]
    assert (view.reachable, view.last_error) == (True, "")


def test_a_node_is_unreachable_when_its_lease_has_ended_or_it_has_stopped(members: MemberTable) -> None:
    members.observe(info(), incarnation=1, now=0.0)
    members.observe(info(THIRD, status=STOPPED), incarnation=1, now=LEASE)
    assert [view.reachable for view in members.views(LEASE)] == [True, False, False]


def test_failures_of_unknown_nodes_are_ignored(members: MemberTable) -> None:
    members.failed(THIRD, "away", now=0.0)
    assert len(members.views(0.0)) == 1


def test_a_forgotten_node_is_as_if_it_had_never_been(members: MemberTable) -> None:
    members.observe(info(), incarnation=5, now=0.0)
    members.forget(OTHER)
    members.forget(OTHER)
    assert members.hosts_of("Account") == (ME,)
    assert members.observe(info(), incarnation=1, now=1.0) is Observation.JOINED


def test_the_table_does_not_grow_without_bound(members: MemberTable) -> None:
    for number in range(MAX_MEMBERS):
        members.observe(info(NodeId(f"node-{number}")), incarnation=1, now=0.0)
    with pytest.raises(OverloadedError, match=f"{MAX_MEMBERS} members are known"):
        members.observe(info(), incarnation=1, now=0.0)
    assert members.observe(info(NodeId("node-0")), incarnation=1, now=0.0) is Observation.RENEWED
    members.advance(FORGOTTEN_AFTER * LEASE)
    assert members.observe(info(), incarnation=1, now=FORGOTTEN_AFTER * LEASE) is Observation.JOINED


def test_members_that_say_too_much_are_not_taken_in(members: MemberTable) -> None:
    talkative = tuple("x" * 1000 + str(number) for number in range(4000))
    members.observe(info(types=talkative), incarnation=1, now=0.0)
    with pytest.raises(OverloadedError, match="what members say takes"):
        members.observe(info(THIRD, types=talkative), incarnation=1, now=0.0)
    members.observe(info(), incarnation=1, now=0.0)
    members.observe(info(THIRD, types=talkative), incarnation=1, now=0.0)
    members.forget(THIRD)
    members.observe(info(NodeId("fourth"), types=talkative), incarnation=1, now=0.0)


def test_only_new_announcements_need_a_question(members: MemberTable) -> None:
    members.observe(info(), incarnation=1, now=0.0)
    assert members.is_current(info(), 1, now=1.0)
    assert not members.is_current(info(), 2, now=1.0)
    assert not members.is_current(info(status=STOPPED), 1, now=1.0)
    assert not members.is_current(info(), 1, now=LEASE)


def test_the_older_address_of_a_name_is_known(members: MemberTable) -> None:
    members.set_seeds({THIRD: "http://seed:1"})
    members.observe(info(), incarnation=1, now=0.0)
    assert members.other_address(info()) is None
    assert members.other_address(info(url="http://elsewhere:1")) == "http://other:50051"
    assert members.other_address(info(THIRD)) == "http://seed:1"
    assert members.other_address(info(NodeId("new"))) is None
    members.observe(info(THIRD), incarnation=1, now=0.0)
    assert members.other_address(info(THIRD, url="http://seed:1")) is None, "the configuration has the last word"
    assert members.is_address("http://other:50051")
    assert not members.is_address("http://elsewhere:1")


def test_a_node_speaks_for_itself_only(members: MemberTable) -> None:
    with pytest.raises(ConfigurationError, match="cannot speak for"):
        members.set_self(info(OTHER), incarnation=1)


@pytest.mark.parametrize("lease", [0.0, -1.0, float("nan")])
def test_a_lease_has_a_length(lease: float) -> None:
    with pytest.raises(ConfigurationError, match=r"^lease_duration="):
        MemberTable(ME, lease_duration=lease)


def test_the_repr_is_one_line(members: MemberTable) -> None:
    members.observe(info(), incarnation=1, now=0.0)
    assert repr(members) == "<MemberTable of (default:me), 1 others, 1 actor types>"

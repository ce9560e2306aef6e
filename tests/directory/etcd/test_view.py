"""What a node concludes from the keys, and how it assigns partitions."""

from __future__ import annotations

from collections import Counter

from hypothesis import given, settings
from hypothesis import strategies as st

from orbit_lite.directory import Placement
from orbit_lite.directory.etcd.assignment import assign
from orbit_lite.directory.etcd.keys import OWNERS, Entry, Member, Owner, encode_owners, member_key
from orbit_lite.directory.etcd.tables import Table
from orbit_lite.directory.etcd.view import View
from orbit_lite.model import NodeId, NodeInfo


def member(life: int, lease_duration: float = 10.0) -> Entry:
    info = NodeInfo(NodeId(f"n{life}"), "http://host:1", 1)
    return Entry(member_key(info.id), Member(info, life, life, lease_duration).encode(), 1, life)


def owners(term: int) -> Entry:
    return Entry(OWNERS, encode_owners([Owner(1, term)] * 64), 1)


def listed(*entries: Entry) -> View:
    view = View(10.0)
    view.replace(entries, 1, 0.0)
    return view


def test_a_life_that_vanishes_may_run_for_its_own_lease() -> None:
    view = listed(member(1, lease_duration=30.0))
    assert view.apply([Entry(member(1).key, None, 2)], 100.0) == [NodeId("n1")]
    view.confirm(129.0)
    assert view.may_run(1)
    view.confirm(130.0)
    assert not view.may_run(1)


def test_terms_do_not_go_back_with_a_restored_etcd() -> None:
    view = listed(member(1), owners(9))
    view.replace([member(1), owners(8)], 1, 0.0)
    assert set(view.owners) == {Owner(1, 9)}
    assert set(assign(view, 0.0)) == {Owner(1, 10)}


def test_an_owner_gains_no_partition_without_a_new_term_since_it_would_not_rebuild_it() -> None:
    view = listed(member(1), Entry(OWNERS, encode_owners([Owner(1, 9), Owner(2, 8)] * 32), 1))
    view.apply([owners(9)], 0.0)  # by a node that found no owners, in the same second
    assert view.needs_terms


def test_only_a_node_that_knows_a_later_term_can_vouch_for_the_time_before_a_listing() -> None:
    view = listed(member(1), owners(9))
    view.vouch(9)
    assert view.blind_until == 10.0
    view.vouch(10)
    assert view.is_settled


def test_a_new_owner_also_waits_for_lives_that_a_later_listing_brings_back() -> None:
    view = listed(member(1), owners(9))
    table = Table(Owner(1, 9), [0], view, Placement())
    table.reported.add(1)
    view.replace([member(1), member(2), owners(9)], 1, 0.0)
    view.confirm(10.0)
    assert (table.check(), table.missing) == (False, [2])


@settings(max_examples=20)
@given(st.integers(1, 90), st.integers(1, 20))
def test_shares_are_even_and_partitions_move_only_to_nodes_that_join(nodes: int, joining: int) -> None:
    view = listed(*map(member, range(1, nodes + 1)))
    view.apply([Entry(OWNERS, encode_owners(assign(view, 5.0)), 2)], 0.0)
    view.apply(map(member, range(100, 100 + joining)), 0.0)
    after = assign(view, 5.0)
    shares = Counter(owner.life for owner in after)
    assert max(shares.values()) - min(shares[life] for life in view.live) <= 1
    assert all(new == old or (new.life >= 100 and new.term == 6) for old, new in zip(view.owners, after, strict=True))

"""When a node ends the leases of others."""

import pytest

from orbit_lite.directory.postgres.expiry import Expiry


def polled_for_a_while():
    expiry = Expiry(max_gap=1, grace=2)
    for second in range(11):
        expiry.note([], clock=1000 + second, now=second)
    return expiry


def test_an_overdue_lease_ends_at_once():
    expiry = polled_for_a_while()
    expiry.note([7], clock=1011, now=11)
    assert expiry.expired(11) == [7]


@pytest.mark.parametrize("clock", [1046, 1010 + 8 * 3600, 1010 - 8 * 3600], ids=["outage", "set ahead", "set back"])
def test_after_an_interruption_the_holders_get_their_time_again(clock):
    expiry = polled_for_a_while()
    expiry.note([7, 8], clock=clock, now=46)
    assert expiry.expired(47.9) == []
    expiry.note([7, 9], clock=clock + 1, now=47)
    assert expiry.expired(47.9) == []
    assert expiry.expired(48) == [7, 9]


def test_a_node_that_has_just_connected_cannot_know_of_an_outage():
    expiry = Expiry(max_gap=1, grace=2)
    expiry.note([7], clock=1000, now=5)
    assert (expiry.expired(6.9), expiry.expired(7)) == ([], [7])


def test_nodes_that_always_poll_late_still_end_a_lease():
    expiry = polled_for_a_while()
    for late in (11.5, 13, 14.5):
        expiry.note([7], clock=1000 + late, now=late)
    assert expiry.expired(14.5) == [7]

"""What the faults of the simulated network do to messages and calls."""

import pytest

from orbit_lite.errors import TimeoutError
from orbit_lite.testing.simulation.kernel.network import Call, Network, Weather, links
from orbit_lite.testing.simulation.kernel.world import World

[THERE], [BACK] = links("a", "b"), links("b", "a")


@pytest.fixture
def world():
    return World(1)


@pytest.fixture
def network(world):
    return Network(world.after, world.stream("network"), world.coverage)


def test_a_cut_has_one_direction_and_lasts_until_the_last_of_its_faults_ends(world, network):
    seen = []
    network.cut([THERE], 3)
    network.cut([THERE], 1)
    for time, link in ((2, THERE), (2, BACK), (4, THERE)):
        world.at(time, network.send, link, seen.append, (time, link))
    world.sleep(5)
    assert seen == [(2, BACK), (4, THERE)]


def test_a_request_that_is_held_back_arrives_after_its_call_has_ended_for_good(world, network):
    served, ends = [], []
    network.hold([THERE], 3)
    call = Call(network, THERE, served.append, ends.append, timeout=1)
    world.sleep(2)
    assert not served
    world.sleep(2)
    assert served == [call]
    call.reply("too late")
    world.sleep(1)
    assert [type(end) for end in ends] == [TimeoutError]


@pytest.fixture
def send(world, network):
    """Return a function that sends on links of 1,000 bytes a second. Its result gets the time of the arrival."""
    network.weather = Weather(minimum_delay=0.25, maximum_delay=0.25)
    network.rate = 1000

    def send(link, size):
        arrivals = []
        network.send(link, lambda: arrivals.append(world.now), size=size)
        return arrivals

    return send


def test_data_waits_for_earlier_data_of_its_direction_and_heartbeats_do_not(world, send):
    arrivals = send(THERE, 2000), send(THERE, 500), send(BACK, 500), send(THERE, 0)
    world.sleep(5)
    assert arrivals == ([2.25], [2.75], [0.75], [0.25])


def test_the_end_of_all_faults_empties_the_queues(world, network, send):
    arrivals = send(THERE, 2000), send(THERE, 2000)
    world.at(1, network.heal)
    world.sleep(5)
    assert arrivals == ([1.25], [1.25])

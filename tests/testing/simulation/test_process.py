"""A simulated process runs asyncio's code in the world's time, until it is paused or killed."""

import asyncio
import socket

import pytest

from orbit_lite.testing.simulation.kernel.process import Process
from orbit_lite.testing.simulation.kernel.world import World
from tests.simulators.kernel import StallingProcess


@pytest.fixture
def world():
    world = World(1)
    yield world
    world.clean_up()


def test_a_killed_process_runs_no_further_callback(world):
    process, seen = Process(world), []
    process.post(seen.append, "before")
    process.post(process.kill)
    process.post(seen.append, "after")
    process.call_later(1, seen.append, "timer")
    world.sleep(2)
    assert seen == ["before"]


@pytest.mark.parametrize(("timers_last", "order"), [(True, ["message", "timer"]), (False, ["timer", "message"])])
def test_a_paused_process_catches_up_after_its_longest_pause(world, timers_last, order):
    process, seen = StallingProcess(world), []
    process.call_later(1, seen.append, "timer")
    world.at(2, process.call_now, seen.append, "message")
    for seconds in (5, 3):
        process.pause(seconds, timers_last=timers_last)
    world.sleep(4)
    assert not seen
    world.sleep(2)
    assert seen == order


def test_timers_follow_a_clock_that_drifts_and_jumps(world):
    process, seen = Process(world, rate=0.5, ahead=100.0), []
    process.call_later(10, lambda: seen.extend((world.now, process.time())))
    world.sleep(4)
    process.set_clock(rate=2.0)
    process.jump(2)
    world.sleep(20)
    assert seen == pytest.approx([7, 110])


def test_a_process_reads_a_real_socket_in_its_next_turn(world):
    process, (near, far) = Process(world), socket.socketpair()
    with near, far:
        near.setblocking(False)
        reading = process.spawn(process.sock_recv(near, 5))
        process.spawn(asyncio.sleep(2))
        world.at(1, far.send, b"hello")
        world.sleep(3)
        assert reading.result() == b"hello"

from __future__ import annotations

import asyncio

from orbit_lite.rpc.link.secure import SHARE, Handshakes
from orbit_lite.testing.clock import VirtualTimeLoop, virtual_time


class Shaking:
    """A connection in its handshake. log: what happened to all of them. cost: seconds of a step."""

    def __init__(self, owner: Handshakes, log: list[str], name: str, cost: float = 0.0, host: str = "") -> None:
        self.owner, self.log, self.name, self.cost, self.host = owner, log, name, cost, host
        owner.begin(self)

    def step(self) -> None:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, VirtualTimeLoop)
        loop.jump(self.cost)
        self.log.append(self.name)

    def give_up(self, reason: str) -> None:
        self.log.append(f"{self.name}: {reason}")
        self.owner.end(self)


@virtual_time
async def test_a_handshake_that_takes_too_long_ends() -> None:
    handshakes, log = Handshakes(10.0, 100), list[str]()
    Shaking(handshakes, log, "one")
    await asyncio.sleep(6)
    quick, slow = Shaking(handshakes, log, "quick"), Shaking(handshakes, log, "slow")
    handshakes.end(quick)
    await asyncio.sleep(5)
    assert log == ["one: the handshake took longer than 10 s"]
    await asyncio.sleep(5)
    assert log[1:] == ["slow: the handshake took longer than 10 s"]
    assert len(handshakes) == 0
    handshakes.end(slow)


@virtual_time
async def test_the_oldest_makes_room_for_the_newest() -> None:
    handshakes, log = Handshakes(10.0, 2), list[str]()
    for name in "abcd":
        Shaking(handshakes, log, name)
    assert log == ["a: too many handshakes are open", "b: too many handshakes are open"]
    handshakes.close()


@virtual_time
async def test_a_host_with_many_makes_room_for_the_others() -> None:
    handshakes, log = Handshakes(10.0, 3), list[str]()
    for name, host in (("victim", "a"), ("flood 1", "b"), ("flood 2", "b"), ("flood 3", "b"), ("another", "c")):
        Shaking(handshakes, log, name, host=host)
    assert [line.partition(":")[0] for line in log] == ["flood 1", "flood 2"]
    handshakes.close()


@virtual_time
async def test_others_run_between_handshakes() -> None:
    handshakes, log = Handshakes(10.0, 100), list[str]()
    for name in "abcd":
        handshakes.wait(Shaking(handshakes, log, name, SHARE / 2))
    for _ in range(3):
        await asyncio.sleep(0)
        log.append("others")
    assert log == ["a", "b", "others", "c", "d", "others", "others"]
    handshakes.close()


@virtual_time
async def test_hosts_take_turns() -> None:
    handshakes, log = Handshakes(10.0, 100), list[str]()
    for name, host in (("flood 1", "b"), ("flood 2", "b"), ("flood 3", "b"), ("victim", "a")):
        handshakes.wait(Shaking(handshakes, log, name, host=host))
    await asyncio.sleep(0)
    assert log == ["flood 1", "victim", "flood 2", "flood 3"]
    handshakes.close()


@virtual_time
async def test_one_that_has_ended_does_not_go_on() -> None:
    handshakes, log = Handshakes(10.0, 100), list[str]()
    one = Shaking(handshakes, log, "one")
    handshakes.wait(one)
    handshakes.end(one)
    await asyncio.sleep(0)
    assert log == []


@virtual_time
async def test_a_closed_server_ends_them_all() -> None:
    handshakes, log = Handshakes(10.0, 100), list[str]()
    handshakes.wait(Shaking(handshakes, log, "a"))
    Shaking(handshakes, log, "b")
    handshakes.close()
    await asyncio.sleep(20)
    assert log == ["a: the server was closed", "b: the server was closed"]


@virtual_time
async def test_a_begun_handshake_goes_before_new_ones_but_not_for_ever():
    handshakes, log = Handshakes(10.0, 100), list[str]()
    begun = Shaking(handshakes, log, "begun")
    for _ in range(6):
        handshakes.wait(Shaking(handshakes, log, "new"))
        handshakes.wait(begun)
        await asyncio.sleep(0)
    assert log[::2] == ["new", "begun", "begun", "begun", "begun", "new"]
    handshakes.close()

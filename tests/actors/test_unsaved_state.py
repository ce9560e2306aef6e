"""An actor that assigns a state without declaring it does not lose that state silently."""

import asyncio
from collections import Counter
from dataclasses import dataclass

import pytest

from orbit_lite import ConfigurationError, DurableDict, InvocationFailed, OrbitClient, OrbitNode, actor
from orbit_lite.testing import MemoryNode, virtual_time

pytestmark = [pytest.mark.real_loop, pytest.mark.pypy]


@dataclass
class Money:
    cents: int = 0


def assign(self):
    self.state = Money()


async def assign_later(self) -> None:
    self.state = Money()


async def ping(self) -> int:
    return 1


def account(**members):
    return actor("Account")(type("Account", (), {"ping": ping, **members}))


@pytest.mark.parametrize(
    "members",
    [{"__init__": assign}, {"on_activate": assign_later}, {"__init__": assign, "__slots__": ("state", "context")}],
)
@virtual_time
async def test_an_actor_that_assigns_it_at_its_start_is_not_activated(members):
    async with MemoryNode(actors=[account(**members)]) as node:
        with pytest.raises(
            InvocationFailed, match=r"Account\.state needs an annotation in the class body.*`state: Money`"
        ):
            await node.actor("Account", "ann").invoke("ping")


@pytest.mark.parametrize("kind", [dict, list, set, Counter])
@virtual_time
async def test_a_container_is_refused_too(kind):
    problem = rf"Account\.state is a {kind.__name__}, which is not saved: make it a field of a dataclass"
    with pytest.raises(ConfigurationError, match=problem):
        MemoryNode(actors=[account(state=kind())])
    async with MemoryNode(actors=[account(__init__=lambda self: setattr(self, "state", kind()))]) as node:
        with pytest.raises(InvocationFailed, match=problem):
            await node.actor("Account", "ann").invoke("ping")


@dataclass
class Ticket:
    state: str = "open"


async def close(self) -> str:
    self.last = ticket = await self.tickets.setdefault(1, Ticket())
    ticket.state = self.last.state = "closed"
    return ticket.state


async def assign_in_closure(self) -> None:
    self.state = lambda: self


async def assign_argument(me, value: int) -> None:
    me.state = value


@virtual_time
async def test_an_actor_with_collections_may_set_the_state_of_another_object():
    tickets = {"__annotations__": {"tickets": DurableDict[int, Ticket]}}
    async with MemoryNode(actors=[account(close=close, **tickets)]) as node:
        assert await node.actor("Account", "ann").invoke("close") == "closed"
    for own in assign_later, assign_in_closure, assign_argument:
        with pytest.raises(ConfigurationError, match="saves its `state`, too"):
            MemoryNode(actors=[account(open=own, **tickets)])


async def assign_a_dict(self) -> None:
    await asyncio.sleep(0)
    self.state = {}


async def assign_in_a_task(self) -> None:
    asyncio.get_running_loop().call_later(1, assign, self)


@pytest.mark.parametrize("method", [assign_later, assign_a_dict])
@pytest.mark.parametrize("members", [{}, {"state": None}, {"__slots__": ("state", "context")}])
@virtual_time
async def test_a_call_that_assigns_it_fails_and_no_later_call_finds_it(method, members):
    async with MemoryNode(actors=[account(open=method, **members)]) as node:
        ann = node.actor("Account", "ann")
        for _ in range(2):
            assert await ann.invoke("ping") == 1
            with pytest.raises(InvocationFailed, match=r"Account\.state .* give the attribute another name"):
                await ann.invoke("open")


async def assign_if(self, is_wanted: bool) -> None:
    if is_wanted:
        assign(self)


@pytest.mark.parametrize("members", [{}, {"__slots__": ("state", "context")}])
async def test_a_clients_call_on_the_fast_path_fails_too(members):
    async with OrbitNode(port=0, actors=[account(open=assign_if, **members)]) as node, OrbitClient(node.url) as client:
        ann = client.actor("Account", "ann")
        await ann.invoke("open", False)  # only a method that has run before takes that path
        with pytest.raises(InvocationFailed, match=r"Account\.state needs an annotation"):
            await ann.invoke("open", True)
        assert await ann.invoke("ping") == 1


@virtual_time
async def test_the_loss_is_logged_if_a_task_has_assigned_it(caplog):
    async with MemoryNode(actors=[account(open=assign_in_a_task)]) as node:
        await node.actor("Account", "ann").invoke("open")
        await asyncio.sleep(2)
    assert "the state of Account:ann is lost" in caplog.text


@pytest.mark.parametrize(
    "members", [{"__init__": lambda self: setattr(self, "state", "idle")}, {"state": property(lambda self: Money())}]
)
@virtual_time
async def test_other_attributes_of_that_name_stay_plain(members, caplog):
    async with MemoryNode(actors=[account(**members)]) as node:
        assert await node.actor("Account", "ann").invoke("ping") == 1
    assert "is lost" not in caplog.text

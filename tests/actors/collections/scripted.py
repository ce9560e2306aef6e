"""An actor with collections whose methods are functions of the tests."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass, field

import pytest

from orbit_lite import DurableDict, DurableList, actor, blocking, read_only
from orbit_lite.actors import ActorRegistry
from orbit_lite.testing import MemoryNode


@dataclass
class Message:
    text: str = ""
    tags: list[str] = field(default_factory=list)


@dataclass
class Room:
    count: int = 0
    last: Message | None = None


class Scripted:
    """Runs the function of this number, and leaves its result in the list, so that it need not be JSON."""

    def __init__(self, scripts):
        self.scripts = scripts

    async def run(self, number: int) -> None:
        result = self.scripts[number](self)
        self.scripts[number] = [await result if asyncio.iscoroutine(result) else result]

    @read_only
    async def read(self, number: int) -> None:
        await self.run(number)

    @blocking
    def block(self, number: int) -> None:
        self.scripts[number] = [self.scripts[number](self)]

    async def stream(self, number: int) -> AsyncIterator[int]:
        async for value in self.scripts[number](self):
            yield value

    async def give(self, number: int):
        return self.scripts[number](self)


@actor("Chat", errors=[KeyError, IndexError, ValueError, AssertionError])
class Chat(Scripted):
    state: Room
    messages: DurableList[Message]
    drafts: DurableDict[str, Message]
    posts: DurableDict[str, int]


class Host(MemoryNode):
    """Hosts `Chat`, or another version of it after `deploy`."""

    Message = Message

    def __init__(self):
        super().__init__()
        self.scripts = []
        self.register(Chat, scripts=self.scripts)

    async def deploy(self, annotations, *, options=None, **members):
        cls = actor("Chat", **options or {})(type("Chat", (Scripted,), {"__annotations__": annotations, **members}))
        self._registry = ActorRegistry()
        self._registry.register(cls, scripts=self.scripts)
        await self.restart()

    def stream(self, script):
        return self.actor(Chat, "lobby").stream(self.number(script))

    def number(self, script):
        self.scripts.append(script)
        return len(self.scripts) - 1

    async def run(self, script, method="run"):
        await getattr(self.actor(Chat, "lobby"), method)(number := self.number(script))
        return self.scripts[number].pop()

    def read(self, script):
        return self.run(script, "read")

    async def saved(self, script):
        await self.restart()
        return await self.read(script)

    async def texts(self):
        return [message.text for message in await self.saved(lambda me: me.messages[:])]


@pytest.fixture
def chat():
    return Host()

"""Nothing builds on a change that takes a unique value until the store has decided, whatever kind of turn made it."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from typing import Annotated
from uuid import uuid4

import pytest

from orbit_lite import DurableList, Unique, UniqueViolation, actor
from orbit_lite._base.background import create_task
from orbit_lite.errors import CommitRefused, Executed, TimeoutError
from orbit_lite.model import AddressableReference, Attempt, InvocationRequest
from orbit_lite.testing import MemoryNode, virtual_time

pytestmark = pytest.mark.real_loop


@dataclass
class Room:
    slug: Annotated[str | None, Unique] = None
    posts: int = 0


@actor("Chat")
class Chat:
    state: Room
    slugs: DurableList[str]
    pages: DurableList[list[str]]

    def __init__(self, tasks):
        self.tasks = tasks

    async def on_activate(self):
        if self.context.key.value == "eager":
            await self.open("taken")

    async def open(self, slug: str) -> None:
        self.state.slug = slug
        self.slugs.append(slug)

    async def open_each(self, slugs: list[str]) -> AsyncIterator[str]:
        for slug in slugs:
            await self.open(slug)
            yield slug

    async def open_and_pay(self) -> AsyncIterator[int]:
        async def pay():
            self.state.posts += 10

        self.state.slug = "free"
        payment = asyncio.create_task(self.context.transact(pay, timeout=50))
        yield 1
        await payment

    async def open_and_tell(self, slug: str) -> None:
        await self.open(slug)
        self.tasks.append(create_task(self.context.actor(Chat, "owner").say()))

    async def open_soon(self, slug: str) -> None:
        async def soon():
            await asyncio.sleep(1)
            await self.open(slug)

        self.tasks.append(asyncio.create_task(soon()))

    async def open_and_edit(self) -> None:
        async def edit():
            await asyncio.sleep(1)
            self.pages.append([])
            (await self.pages[0]).append("late")

        self.state.slug = "free"
        self.tasks.append(asyncio.create_task(edit()))

    async def stream_and_edit(self) -> AsyncIterator[int]:
        yield 1
        await self.open_and_edit()

    async def read(self) -> list[list[str]]:
        return await self.pages[:]

    async def say(self) -> list:
        self.state.posts += 1
        return [self.state.posts, self.state.slug, *await self.slugs[:]]


class Chats(MemoryNode):
    """Commits take ten seconds, and the actor "owner" has the slug "taken"."""

    async def __aenter__(self):
        await super().__aenter__()
        self.tasks = []
        self.register(Chat, tasks=self.tasks)
        await self.actor(Chat, "owner").open("taken")
        records = self.system.transactions.records
        commit = records.commit

        async def slowly(done):
            await asyncio.sleep(10)
            await done

        records.commit = lambda changes: asyncio.ensure_future(slowly(commit(changes)))
        self.chat = self.actor(Chat, "one", timeout=100)
        return self


@pytest.mark.parametrize(("slug", "after"), [("taken", [1, None]), ("free", [1, "free", "free"])])
@virtual_time
async def test_the_next_call_waits_for_the_decision_although_the_caller_has_left(slug, after):
    async with Chats() as node:
        with pytest.raises(TimeoutError):
            await node.actor(Chat, "one", timeout=1).open(slug)
        assert await node.chat.say() == after


@virtual_time
async def test_a_stream_ends_at_the_value_that_is_taken():
    async with Chats() as node:
        slugs = node.chat.open_each(["free", "taken", "other"])
        assert await anext(slugs) == "free"
        with pytest.raises(UniqueViolation):
            await anext(slugs)
        assert await node.chat.say() == [1, "free", "free"]


@virtual_time
async def test_a_transaction_of_a_streams_task_begins_after_the_decision():
    async with Chats() as node:
        assert [value async for value in node.chat.open_and_pay()] == [1]
        await node.restart()
        assert await node.chat.say() == [11, "free"]


@pytest.mark.parametrize("is_stream", [False, True])
@virtual_time
async def test_a_value_that_a_task_changes_in_place_during_the_decision_is_saved(is_stream):
    async with Chats() as node:
        if is_stream:
            assert [value async for value in node.chat.stream_and_edit()] == [1]
        else:
            await node.chat.open_and_edit()
        await node.restart()
        assert await node.chat.read() == [["late"]]


@virtual_time
async def test_the_tasks_of_a_refused_call_tell_nobody():
    async with Chats() as node:
        with pytest.raises(UniqueViolation):
            await node.chat.open_and_tell("taken")
        await asyncio.gather(*node.tasks, return_exceptions=True)
        assert await node.actor(Chat, "owner").say() == [1, "taken", "taken"]


@virtual_time
async def test_a_tasks_violation_is_blamed_on_no_call(caplog):
    async with Chats() as node:
        await node.chat.open_soon("taken")
        await asyncio.sleep(2)
        with pytest.raises(CommitRefused) as raised:
            await node.chat.say()
        assert (type(raised.value), raised.value.retryable) == (CommitRefused, True)
        assert await node.chat.say() == [1, None]
        assert "was not saved" in caplog.text


@virtual_time
async def test_a_violation_in_an_activation_reaches_the_caller():
    @dataclass
    class Ticket:
        seat: Annotated[int, Unique] = 1
        id: str = field(default_factory=lambda: uuid4().hex)

    class Booking:
        __annotations__ = {"state": Ticket}

        async def get(self):
            return self.state.seat

    async with Chats() as node:
        node.register(actor("Booking")(Booking))
        await node.actor(Booking, "first").get()
        for call in (node.actor(Chat, "eager").say, node.actor(Booking, "second").get):
            with pytest.raises(UniqueViolation) as raised:
                await call()
            assert raised.value.holder in ("Chat:s:owner", "Booking:s:first")


@virtual_time
async def test_a_retry_that_was_refused_keeps_its_answer_and_leaves_no_record():
    async def attempt(kind):
        request = InvocationRequest(
            AddressableReference.of("Chat", "one"), "open", '["taken"]', call_id="c", attempt=kind
        )
        with pytest.raises(UniqueViolation) as raised:
            await node.system.handle(request, source=None, timeout=100)
        return raised.value.holder

    async with Chats() as node:
        await attempt(Attempt.AGAIN)
        await node.actor(Chat, "owner").open("other")
        assert [await attempt(kind) for kind in (Attempt.FIRST, Attempt.AGAIN)] == ["Chat:s:owner"] * 2
        assert await node.find(Chat).count() == 1


@virtual_time
async def test_a_refusal_for_another_reason_does_not_say_that_the_method_has_not_run():
    """Else the retry would count as a first attempt, and the actors that the method has called would count twice."""

    async def refuse():
        raise CommitRefused("the members did not answer")

    async with Chats() as node:
        node.system.transactions.records.commit = lambda _: asyncio.ensure_future(refuse())
        request = InvocationRequest(AddressableReference.of("Chat", "one"), "open", '["free"]', call_id="call")
        with pytest.raises(CommitRefused, match="did not answer") as refusal:
            await node.system.handle(request, source=None)
        assert refusal.value.executed is Executed.MAYBE

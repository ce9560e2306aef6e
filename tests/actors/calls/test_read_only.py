"""Read-only methods of an actor run beside each other, and never beside one that may change it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from orbit_lite.actors import ActorSystem, actor, read_only
from orbit_lite.actors.call import ActorCall
from orbit_lite.actors.mailbox import Mailbox
from orbit_lite.errors import InvocationFailed
from orbit_lite.model import AddressableReference
from tests.helpers.counter import Count

Host = Callable[..., ActorSystem]


def call(*, reads: bool) -> ActorCall:
    made = ActorCall(None, AddressableReference.of("Library", "a"), "method")
    made.is_reading = reads
    return made


def active() -> Mailbox:
    mailbox: Mailbox = Mailbox(10)
    mailbox.begin()
    mailbox.activated()
    return mailbox


def test_readers_run_together_until_a_writer_waits() -> None:
    mailbox = active()
    first, second, writer, late = call(reads=True), call(reads=True), call(reads=False), call(reads=True)
    assert [mailbox.admit(one) for one in (first, second, writer, late)] == [True, True, False, False]
    assert list(mailbox.running) == [first, second]
    assert mailbox.next_reader() is None
    assert mailbox.finish(first) is None
    assert list(mailbox.running) == [second]
    assert mailbox.finish(second) is writer
    assert mailbox.next_reader() is None
    assert mailbox.finish(writer) is late
    assert mailbox.finish(late) is None
    assert mailbox.is_idle


def test_readers_that_waited_behind_a_writer_begin_together() -> None:
    mailbox = active()
    writer, *readers = (call(reads=reads) for reads in (False, True, True, True))
    for one in (writer, *readers):
        mailbox.admit(one)
    assert mailbox.finish(writer) is readers[0]
    assert [mailbox.next_reader() for _ in range(3)] == [readers[1], readers[2], None]
    assert mailbox.depth == 0


@actor("Library")
class Library:
    running = 0
    most = 0

    async def _work(self) -> None:
        self.running += 1
        self.most = max(self.most, self.running)
        try:
            await asyncio.sleep(1)
        finally:
            self.running -= 1

    @read_only
    async def read(self) -> int:
        await self._work()
        return self.most

    async def write(self) -> int:
        self.most = 0
        await self._work()
        return self.most


async def test_only_read_only_methods_share_an_actor(host: Host) -> None:
    library = host(Library).ref("Library", "a")
    calls = [library.invoke(method) for method in ("write", "read", "read", "read", "write", "read")]
    assert await asyncio.gather(*calls) == [1, 3, 3, 3, 1, 1]


async def test_a_reader_that_gives_up_keeps_nobody_from_running(host: Host) -> None:
    library = host(Library).ref("Library", "a")
    readers = [asyncio.create_task(library.invoke("read")) for _ in range(3)]
    writer = asyncio.create_task(library.invoke("write"))
    await asyncio.sleep(0.5)
    for reader in readers[:2]:
        reader.cancel()
    assert await writer == 1
    assert await readers[2] == 3


@actor("Archive")
class Archive:
    state: Count

    async def add(self) -> int:
        self.state.value += 1
        return self.state.value

    @read_only
    async def count(self) -> int:
        return self.state.value

    @read_only
    async def steal(self) -> int:
        self.state.value -= 1
        return self.state.value


async def test_a_read_only_method_that_changes_the_state_fails_and_changes_nothing(host: Host, records: Any) -> None:
    archive = host(Archive, records=records).ref("Archive", "a")
    await archive.invoke("add")
    with pytest.raises(InvocationFailed, match="steal on Archive - a read-only method has changed the state"):
        await archive.invoke("steal")
    assert await archive.invoke("count") == 1

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack
from itertools import count
from typing import TypeAlias

import pytest

from orbit_lite.actors.store.journal import Journal
from orbit_lite.actors.store.postgres.address import Address
from orbit_lite.actors.store.postgres.database import Database
from orbit_lite.actors.store.postgres.moving import open_store
from orbit_lite.actors.store.postgres.store import PostgresStore

pytestmark = pytest.mark.pypy

Connect: TypeAlias = Callable[..., Awaitable[tuple[Journal, PostgresStore]]]


async def all_members_are_new():
    pass


@pytest.fixture
async def connect(database_url: str) -> AsyncIterator[Connect]:
    """Return a function that connects one more node to the test's database."""
    numbers = count()
    async with AsyncExitStack() as ends:

        async def connect(
            url: str = database_url, *, cluster: str = "default", timeout: float = 30.0, opens: bool = True
        ) -> tuple[Journal, PostgresStore]:
            database = Database(Address.parse(url, {}), cluster, timeout=timeout)
            ends.push_async_callback(database.close)
            store = PostgresStore(database, all_members_are_new)
            if opens:
                await open_store(database)
            store.waits = ""
            journal = Journal(store, store, name=f"node/{next(numbers)}", clock=lambda: 0)
            ends.push_async_callback(journal.close)
            return journal, store

        yield connect

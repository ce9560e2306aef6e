import pytest

from tests.actors.store.postgres.faults import Link


@pytest.fixture
async def link(database_url):
    async with Link(database_url) as link:
        yield link

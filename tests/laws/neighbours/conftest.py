import pytest

from tests.laws.neighbours.scene import Echo


@pytest.fixture
async def echo():
    async with Echo() as service:
        yield service

import pytest

from tests.laws.passing.scene import Scene

pytestmark = pytest.mark.pypy


@pytest.fixture
async def scene():
    async with Scene() as scene:
        yield scene

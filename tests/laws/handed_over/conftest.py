import pytest

from tests.laws.handed_over.scene import Recorder


@pytest.fixture
async def service():
    async with Recorder() as recorder:
        yield recorder

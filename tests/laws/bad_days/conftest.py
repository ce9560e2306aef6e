import pytest

from tests.helpers.idle_time import idle_time


@pytest.fixture(autouse=True)
def block_loop():
    with idle_time(speed=20) as block:
        yield block

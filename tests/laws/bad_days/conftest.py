import pytest

from tests.idle_time import idle_time


@pytest.fixture(autouse=True)
def _fast_idle_time():
    with idle_time(speed=20):
        yield

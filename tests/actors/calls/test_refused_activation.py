"""A retryable error of `on_activate` reaches the callers that wait."""

import pytest

from orbit_lite import ClusterError, Executed, actor
from orbit_lite.testing import MemoryNode


class NotReady(ClusterError):
    def __init__(self, message="not ready", *, executed=None, retryable=True):
        super().__init__(message, executed=executed, retryable=retryable)


@actor("Late")
class Late:
    async def on_activate(self) -> None:
        raise NotReady

    async def greet(self) -> None: ...


async def test_a_users_own_class_of_error_needs_only_the_public_arguments():
    async with MemoryNode(actors=[Late]) as node:
        with pytest.raises(NotReady) as raised:
            await node.actor(Late, "a").greet()
    assert raised.value.executed is Executed.NO

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest

from tests.actors.transactions.cluster import Cluster

pytestmark = pytest.mark.pypy


@pytest.fixture
async def cluster() -> AsyncIterator[Callable[..., Cluster]]:
    """Make clusters whose nodes host the given classes."""
    made: list[Cluster] = []

    def make(*classes: type, **options: Any) -> Cluster:
        made.append(Cluster(*classes, **options))
        return made[-1]

    yield make
    for one in reversed(made):
        await one.close()

"""The hedged calls of a client have a budget, although other retries have none by default."""

from math import inf

import pytest

from orbit_lite.node.client.idempotent import Idempotent
from orbit_lite.rpc import RetryConfig, Unavailable
from tests.helpers.waiting import settle

PATH = "/Account/get"


@pytest.mark.parametrize(("settings", "hedges"), [({}, 3), ({"budget_tokens": 0}, 6)])
async def test_calls_that_keep_failing_are_no_longer_hedged(settings, hedges):
    methods = Idempotent(RetryConfig(idempotent_methods={PATH}, hedging_delay=0, **settings), None)
    numbers = []

    async def attempt(number):
        numbers.append(number)
        await settle()
        raise Unavailable("try again")

    for _ in range(6):
        with pytest.raises(Unavailable):
            await methods.run(PATH, attempt, inf, nodes=2)
    assert numbers.count(1) == hedges

"""A durable actor under random schedules: its callers lose replies and repeat calls, its homes take it from each other.

Each call writes its number into the actor's state, and learns the whole state. The truth is what the records have at
the end: a caller may only have learned beginnings of it, with its own number in it, and no number is there twice.
"""

from __future__ import annotations

import asyncio
import itertools
import json
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, cast

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from orbit_lite.actors import ActorSystem, actor
from orbit_lite.actors.model.json_values import parse_result
from orbit_lite.errors import Executed, InvocationFailed, OrbitError
from orbit_lite.model import AddressableReference, Attempt, InvocationRequest
from orbit_lite.testing.clock import run
from tests.helpers.memory_records import MemoryRecords
from tests.helpers.systems import make_system

pytestmark = pytest.mark.same_everywhere

LOG = AddressableReference.of("Log", "a")


@dataclass
class Numbers:
    seen: list[int] = field(default_factory=list)


@actor("Log")
class Log:
    state: Numbers

    async def write(self, number: int, seconds: float) -> list[int]:
        self.state.seen.append(number)
        await asyncio.sleep(seconds)
        return self.state.seen

    async def read(self, number: int, seconds: float) -> list[int]:
        await asyncio.sleep(seconds)
        return self.state.seen

    async def fail(self, number: int, seconds: float) -> list[int]:
        self.state.seen.append(number)
        await asyncio.sleep(seconds)
        raise InvocationFailed.because("as it should")


@dataclass(frozen=True)
class Plan:
    """One call. at: when it is made. works: seconds that the method takes. patience: seconds until the caller believes
    its connection lost, and sends the call again. travels: seconds on the way, for each attempt. homes: where they go.
    """

    method: str
    at: int
    works: int
    patience: int
    travels: tuple[int, ...]
    homes: tuple[int, ...]


SECONDS = st.integers(0, 4)
PLANS = st.builds(
    Plan,
    st.sampled_from(["write", "write", "read", "fail"]),
    st.integers(0, 10),
    st.sampled_from([0, 0, 0, 1]),
    st.integers(1, 8),
    st.tuples(SECONDS, SECONDS, SECONDS),
    st.tuples(*[st.integers(0, 1)] * 3),
)


class Caller:
    """Makes one call until it learns the outcome, or has no attempt left."""

    def __init__(self, number: int, plan: Plan, systems: Sequence[ActorSystem], records: Any) -> None:
        self.number, self.plan, self._systems, self._records = number, plan, systems, records
        self.learned: list[int] | None = None
        self.error: OrbitError | None = None
        self.late: list[asyncio.Task[Any]] = []

    async def call(self) -> None:
        await asyncio.sleep(self.plan.at)
        attempt = Attempt.FIRST
        for travels, home in zip(self.plan.travels, self.plan.homes, strict=True):
            sent = asyncio.create_task(self._send(attempt, travels, self._systems[home]))
            done, _ = await asyncio.wait([sent], timeout=self.plan.patience)
            if not done:
                self.late.append(sent)  # it is still on its way, and may arrive after the next attempt
                attempt = Attempt.IF_DURABLE
                continue
            try:
                self.learned = sent.result()
                return
            except OrbitError as error:
                self.error = error
                if error.executed is Executed.YES:
                    return
                if error.executed is Executed.MAYBE:
                    attempt = Attempt.IF_DURABLE
        if attempt is not Attempt.FIRST:
            self.error = None  # the caller does not know what came of its call

    async def _send(self, attempt: Attempt, travels: int, system: ActorSystem) -> list[int]:
        await asyncio.sleep(travels)
        arguments = f"[{self.number},{self.plan.works}]"
        request = InvocationRequest(LOG, self.plan.method, arguments, call_id=f"c-{self.number}", attempt=attempt)
        learned = cast(list[int], parse_result(await system.handle(request, source=None)))
        assert learned == written(self._records)[: len(learned)]  # no reply comes before its commit
        return learned


def written(records: Any) -> list[int]:
    state = records.rows[LOG].state if LOG in records.rows else None
    return [] if state is None else json.loads(state)["seen"]


@pytest.mark.slow
@settings(max_examples=2 * settings().max_examples)
@given(st.lists(PLANS, min_size=1, max_size=8), st.lists(SECONDS, min_size=1, max_size=8))
def test_nothing_learned_is_lost_and_nothing_counts_twice(plans: list[Plan], delays: list[int]) -> None:
    async def scenario() -> None:
        records = MemoryRecords(itertools.cycle(delays).__next__)
        systems = [make_system(Log, records=records) for _ in range(2)]
        callers = [Caller(number, plan, systems, records) for number, plan in enumerate(plans)]
        await asyncio.gather(*(caller.call() for caller in callers))
        await asyncio.gather(*(late for caller in callers for late in caller.late), return_exceptions=True)
        truth = written(records)
        assert len(set(truth)) == len(truth)
        for caller in callers:
            if caller.learned is not None:
                assert caller.learned == truth[: len(caller.learned)]
                assert (caller.number in caller.learned) == (caller.plan.method == "write")
            elif caller.error is not None:
                assert caller.number not in truth
        for system in systems:
            await system.close()

    run(scenario())

"""Actors whose state survives, seen from their callers."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import pytest

from orbit_lite.actors import ActorRef, ActorSystem, actor
from orbit_lite.actors.call import current_call
from orbit_lite.errors import (
    CommitRefused,
    Executed,
    InvocationFailed,
    OrbitError,
    StateUnknown,
    TimeoutError,
    TransactionAborted,
)
from orbit_lite.model import AddressableReference, Attempt, InvocationRequest, Json
from orbit_lite.model.records import Life
from tests.helpers.bank import Funds
from tests.helpers.waiting import now

if TYPE_CHECKING:
    from tests.helpers.memory_records import MemoryRecords

pytestmark = pytest.mark.quick

Host = Callable[..., ActorSystem]

ALICE = AddressableReference.of("Account", "alice")


@dataclass
class Balance:
    cents: int = 0
    notes: list[str] = field(default_factory=list)


@actor("Account")
class Account(Funds):
    state: Balance

    async def debit(self, cents: int) -> int:
        if cents > self.state.cents:
            raise InvocationFailed.because("insufficient funds")
        self.state.cents -= cents
        return self.state.cents

    async def fail(self, replace: bool = False) -> None:
        if replace:
            self.state = Balance()
        self.state.cents += 1000
        self.state.notes.append("half done")
        raise InvocationFailed.because("insufficient funds")

    async def wait(self) -> None:
        self.state.cents += 1000
        await asyncio.sleep(60.0)

    async def send(self, cents: int, to: str) -> None:
        self.state.cents -= cents
        await self.context.actor("Account", to).invoke("credit", cents)

    async def each(self, steps: int) -> AsyncIterator[int]:
        for _ in range(steps):
            self.state.cents += 1
            yield self.state.cents

    async def close(self) -> None:
        del self.state


@actor("Hooked")
class Hooked:
    """Notes in its state when a life begins and ends."""

    state: Balance

    async def on_activate(self) -> None:
        self.state.notes.append("begins")

    async def on_deactivate(self) -> None:
        self.state.notes.append("ends")

    async def get(self) -> list[str]:
        return self.state.notes


@pytest.fixture
def alice(host: Host, records: MemoryRecords) -> ActorRef:
    return host(Account, records=records).ref("Account", "alice")


def start(ref: ActorRef, method: str, *args: Json, timeout: float | None = None) -> asyncio.Task[Json]:
    return asyncio.create_task(ref.invoke(method, *args, timeout=timeout))


# ---------------------------------------------------------------- state


async def test_a_new_life_finds_what_the_last_one_left(host: Host, records: MemoryRecords) -> None:
    assert await host(Account, records=records).ref("Account", "a").invoke("credit", 5) == 5
    assert await host(Account, records=records).ref("Account", "a").invoke("credit", 2) == 7


async def test_only_calls_that_change_the_state_are_committed(alice: ActorRef, records: MemoryRecords) -> None:
    assert [await alice.invoke("get"), await alice.invoke("credit", 0)] == [0, 0]
    assert records.commits == 0
    assert [await alice.invoke("credit", 5), await alice.invoke("get")] == [5, 5]
    assert records.commits == 1


@pytest.mark.parametrize("replaces", [False, True])
async def test_a_method_that_raises_leaves_the_state_as_it_was(
    alice: ActorRef, records: MemoryRecords, replaces: bool
) -> None:
    await alice.invoke("credit", 5)
    with pytest.raises(InvocationFailed, match="insufficient funds"):
        await alice.invoke("fail", replaces)
    assert await alice.invoke("get") == 5
    assert records.commits == 1


async def test_a_method_that_is_cancelled_leaves_the_state_as_it_was(alice: ActorRef) -> None:
    await alice.invoke("credit", 5)
    with pytest.raises(TimeoutError):
        await alice.invoke("wait", timeout=1.0)
    calling = start(alice, "wait")
    await asyncio.sleep(1.0)
    calling.cancel()
    assert await alice.invoke("get") == 5


async def test_an_actor_that_deletes_its_state_starts_anew(alice: ActorRef, records: MemoryRecords) -> None:
    await alice.invoke("credit", 5)
    records.delay = lambda: 1.0
    deleting, reading = start(alice, "close"), start(alice, "get")
    assert [await deleting, await reading] == [None, 0]
    assert records.rows[ALICE].state is None
    assert records.claims == 2


async def test_hooks_see_the_state_and_may_change_it(host: Host, records: MemoryRecords) -> None:
    for notes in (["begins"], ["begins", "ends", "begins"]):
        system = host(Hooked, records=records)
        assert await system.ref("Hooked", "a").invoke("get") == notes
        await system.close()


async def test_an_actor_that_cannot_be_claimed_refuses_its_calls(alice: ActorRef, records: MemoryRecords) -> None:
    async def refuse(actor: AddressableReference) -> Life:
        raise StateUnknown("there is no leader", retryable=True)

    claim, records.claim = records.claim, refuse  # type: ignore[method-assign]
    with pytest.raises(StateUnknown, match="there is no leader") as raised:
        await alice.invoke("get")
    assert (raised.value.executed, raised.value.retryable) == (Executed.NO, True)
    records.claim = claim  # type: ignore[method-assign]
    assert await alice.invoke("get") == 0


# ---------------------------------------------------------------- replies wait, methods do not


async def test_replies_wait_for_the_commit_and_the_next_call_does_not(alice: ActorRef, records: MemoryRecords) -> None:
    await alice.invoke("get")
    records.delay = lambda: 1.0
    begin = now()
    assert await asyncio.gather(*(alice.invoke("credit", 1) for _ in range(50))) == list(range(1, 51))
    assert now() - begin == pytest.approx(1.0)


@pytest.mark.parametrize("method", ["get", "fail"])
async def test_reads_and_errors_wait_for_the_commits_before_them(
    alice: ActorRef, records: MemoryRecords, method: str
) -> None:
    await alice.invoke("get")
    records.delay = lambda: 1.0
    begin = now()
    start(alice, "credit", 5)
    await asyncio.gather(start(alice, method), return_exceptions=True)
    assert now() - begin == pytest.approx(1.0)


async def test_a_call_of_a_method_leaves_when_earlier_changes_are_durable(host: Host, records: MemoryRecords) -> None:
    system = host(Account, records=records)
    alice, bob = system.ref("Account", "alice"), system.ref("Account", "bob")
    await asyncio.gather(alice.invoke("get"), bob.invoke("get"))
    records.delay = lambda: 1.0
    begin = now()
    crediting, sending = start(alice, "credit", 5), start(alice, "send", 5, "bob")
    await asyncio.sleep(0.5)
    assert await bob.invoke("get") == 0
    await crediting
    await sending
    assert now() - begin == pytest.approx(3.0)  # alice's credit, then bob's, then alice's sending
    assert await bob.invoke("get") == 5


async def test_a_held_call_activates_an_actor_that_has_ended_meanwhile(host: Host, records: MemoryRecords) -> None:
    system = host(Account, records=records)
    alice, bob = system.ref("Account", "alice"), system.ref("Account", "bob")
    await asyncio.gather(alice.invoke("get"), bob.invoke("credit", 1))
    records.delay = lambda: 1.0
    calls = start(alice, "credit", 5), start(alice, "send", 5, "bob")
    await asyncio.sleep(0.5)
    assert await system.deactivate_idle(now=now() + 1e6) == 1
    await asyncio.gather(*calls)
    assert await bob.invoke("get") == 6


async def test_a_stream_gives_each_value_once_its_change_is_durable(alice: ActorRef, records: MemoryRecords) -> None:
    await alice.invoke("get")
    records.delay = lambda: 1.0
    begin = now()
    crediting = start(alice, "credit", 5)
    await asyncio.sleep(0)
    times = [now() - begin async for _ in alice.stream("each", 2)]
    assert times == pytest.approx([1.0, 2.0])
    assert now() - begin == pytest.approx(2.0)
    await crediting
    assert await alice.invoke("get") == 7


async def test_a_stream_that_its_caller_leaves_keeps_what_it_has_given(alice: ActorRef) -> None:
    async with aclosing(alice.stream("each", 5)) as values:
        assert await anext(values) == 1
    assert await alice.invoke("get") in (1, 2)  # the next value is made while the caller has this one


async def test_a_time_limit_ends_the_wait_for_a_commit(alice: ActorRef, records: MemoryRecords) -> None:
    await alice.invoke("get")
    records.delay = lambda: 10.0
    with pytest.raises(TimeoutError, match="while the actor's state was saved") as raised:
        await alice.invoke("credit", 5, timeout=1.0)
    assert raised.value.executed is Executed.MAYBE


# ---------------------------------------------------------------- lost commits


async def test_a_lost_commit_fails_what_depends_on_it_and_the_rest_begins_a_new_life(
    alice: ActorRef, records: MemoryRecords
) -> None:
    await alice.invoke("credit", 5)
    records.delay = lambda: 1.0
    changing, reading, running = start(alice, "credit", 1), start(alice, "get"), start(alice, "wait")
    waiting = start(alice, "credit", 2)
    await asyncio.sleep(0.5)
    records.rows[ALICE].epoch += 100  # as when another node has claimed the actor
    outcomes = await asyncio.gather(changing, reading, running, return_exceptions=True)
    for outcome in outcomes:
        assert isinstance(outcome, CommitRefused)
        assert (outcome.executed, outcome.retryable) == (Executed.MAYBE, True)
    assert await waiting == 7
    assert records.claims == 2


async def test_an_idle_actor_begins_a_new_life_after_a_lost_commit(alice: ActorRef, records: MemoryRecords) -> None:
    await alice.invoke("credit", 5)
    records.rows[ALICE].epoch += 100
    with pytest.raises(CommitRefused):
        await alice.invoke("credit", 5)
    assert await alice.invoke("get") == 5


# ---------------------------------------------------------------- calls that come more than once


async def handle(system: ActorSystem, method: str, arguments: str, attempt: Attempt, call_id: str = "id-1") -> str:
    request = InvocationRequest(ALICE, method, arguments, call_id=call_id, attempt=attempt)
    return str(await system.handle(request, source=None))


async def test_a_repeated_call_gets_its_first_answer_also_in_another_life(host: Host, records: MemoryRecords) -> None:
    assert await handle(host(Account, records=records), "credit", "[5]", Attempt.FIRST) == "5"
    system = host(Account, records=records)
    assert await handle(system, "credit", "[5]", Attempt.IF_DURABLE) == "5"
    assert await handle(system, "credit", "[5]", Attempt.FIRST, "id-2") == "10"


@pytest.mark.parametrize("method", ["credit", "get", "debit"])
async def test_a_first_attempt_that_is_late_cannot_run_any_more(
    host: Host, records: MemoryRecords, method: str
) -> None:
    arguments = "[]" if method == "get" else "[5]"
    system = host(Account, records=records)

    async def outcome(attempt: Attempt) -> str:
        try:
            return await handle(system, method, arguments, attempt)
        except OrbitError as error:
            return repr(error)

    repeated = await outcome(Attempt.IF_DURABLE)
    await handle(system, "credit", "[100]", Attempt.FIRST, "id-2")
    assert await outcome(Attempt.FIRST) == repeated
    system = host(Account, records=records)
    assert await outcome(Attempt.FIRST) == repeated


async def test_a_repeated_method_repeats_its_calls_under_the_same_ids(host: Host, records: MemoryRecords) -> None:
    system = host(Account, records=records)
    bob = system.ref("Account", "bob")
    await system.ref("Account", "alice").invoke("get")
    records.rows[ALICE].epoch += 100
    with pytest.raises(CommitRefused):
        await handle(system, "send", '[5,"bob"]', Attempt.FIRST)
    assert await bob.invoke("get") == 5
    await handle(system, "send", '[5,"bob"]', Attempt.IF_DURABLE)
    assert [await bob.invoke("get"), await system.ref("Account", "alice").invoke("get")] == [5, -5]


async def test_an_actor_without_state_refuses_a_call_that_may_have_run(host: Host) -> None:
    @actor("Plain")
    class Plain:
        async def get(self) -> int:
            return 1

    request = InvocationRequest(AddressableReference.of("Plain", "a"), "get", call_id="1", attempt=Attempt.IF_DURABLE)
    with pytest.raises(InvocationFailed, match="an earlier attempt may have run") as raised:
        await host(Plain).handle(request, source=None)
    assert raised.value.executed is Executed.NO


@actor("GivesWay")
class GivesWay:
    """Stands for an actor whose transaction has to give way."""

    state: Balance

    async def try_again(self) -> None:
        call = current_call.get()
        assert call is not None
        if now() < call.deadline - 999.9999:  # only in its first moment
            call.refused = error = TransactionAborted("an older one needs the actor", retryable=True)
            raise error


async def test_a_method_that_would_run_again_follows_its_actor_that_has_left(
    host: Host, records: MemoryRecords, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("orbit_lite.actors.calls.serving._PAUSE", 100.0)
    system = host(GivesWay, records=records)
    calling = start(system.ref("GivesWay", "a"), "try_again", timeout=1000.0)
    await asyncio.sleep(0.0001)
    assert await system.deactivate_idle(now=now() + 1e6) == 1
    assert await calling is None

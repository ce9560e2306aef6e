"""A job's calls through a client count once each. `tests/laws/reruns` has the crashes of a real node."""

import asyncio
import multiprocessing
from dataclasses import dataclass, field

import pytest

from orbit_lite import BlockingClient, IdempotencyKeyReused, Jobs, OrbitClient, OrbitNode, actor, in_subprocess
from orbit_lite.actors.call import ActorCall
from orbit_lite.actors.idempotency import is_from_accepted_work, with_launcher
from orbit_lite.actors.patience import Patience
from orbit_lite.actors.turns.repeats import Repeats
from orbit_lite.model import AddressableReference, InvocationRequest

pytestmark = pytest.mark.real_loop

jobs = Jobs("shop")
tries = []


@dataclass
class Statement:
    lines: list[int] = field(default_factory=list)


@actor("Account")
class Account:
    state: Statement

    async def book(self, cents: int) -> int:
        self.state.lines.append(cents)
        return len(self.state.lines)


def book(url: str) -> int:
    return BlockingClient(url).actor("Account", "a").invoke("book", 500)


def book_in_forks(url: str) -> list[int]:
    with multiprocessing.get_context("fork").Pool(1, maxtasksperchild=1) as pool:
        first = pool.apply(book, [url])
    with multiprocessing.get_context("fork").Pool(1, maxtasksperchild=1) as pool:
        return [first, pool.apply(book, [url])]


@jobs.job
async def in_tasks(url: str) -> list[int]:
    async with OrbitClient(url) as one, OrbitClient(url) as other:
        return await asyncio.gather(*(client.actor(Account, "a").book(500) for client in (one, other)))


@jobs.job
async def in_threads(url: str) -> list[int]:
    return await asyncio.gather(asyncio.to_thread(book, url), asyncio.to_thread(book, url))


@jobs.job
async def in_workers(url: str) -> list[int]:
    return [await in_subprocess(book)(url), await in_subprocess(book)(url)]


@jobs.job
async def in_forks(url: str) -> list[int]:
    return await in_subprocess(book_in_forks)(url)


@jobs.job(retries=1, backoff=0.01)
def in_retries(url: str) -> list[int]:
    tries.append(book(url))
    if len(tries) % 2:
        raise ConnectionError("the mail server is down")
    return tries[-2:]


HAS_FORK = pytest.mark.skipif("fork" not in multiprocessing.get_all_start_methods(), reason="needs fork")


@pytest.mark.parametrize(
    "job",
    [
        in_tasks,
        in_threads,
        in_retries,
        pytest.param(in_workers, marks=pytest.mark.slow),
        pytest.param(in_forks, marks=[pytest.mark.slow, HAS_FORK]),
    ],
    ids=lambda job: job.name,
)
async def test_equal_calls_all_count_without_a_crash(job):
    async with OrbitNode(port=0, actors=[jobs, Account], dev_mode=True) as node:
        assert sorted([*await job.run(node.url), *await job.run(node.url)]) == [1, 2, 3, 4]


def test_a_node_does_not_take_a_clients_call_for_its_own_step():
    assert not is_from_accepted_work(Patience(origin=lambda: f"{'a' * 32}/1").next_id("Account"))


def launch_by(launcher, arguments):
    """Return a job's first launch without an id, as it arrives from a client that may see only its own runs."""
    reference = AddressableReference.of("Account", "a")
    call_id = Patience(origin=lambda: "step").next_id("Account")
    request = InvocationRequest(reference, "pay$start", f'[null,"{arguments}",null]', call_id=call_id)
    request = with_launcher(request, launcher)
    call = ActorCall(None, reference, request.method)
    call.id, call.arguments = request.call_id, request.arguments
    return call


def test_a_restricted_clients_repeated_launch_must_have_the_same_arguments():
    first = launch_by("ann", [1])
    answers, _ = Repeats().to_save(first, '"run"', {})
    assert launch_by("bob", [1]).id != first.id
    assert Repeats().checked(launch_by("ann", [1]), answers[first.id]) == '"run"'
    with pytest.raises(IdempotencyKeyReused):
        Repeats().checked(launch_by("ann", [2]), answers[first.id])

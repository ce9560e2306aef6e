"""The two rules for code that runs again, on a node that is really killed: with each store, and with shards.

1. A scheduled call that fails is retried, unless it may have changed another durable actor. Then it is parked.
2. After a crash, each call that a method repeats gets its first result. If it has other arguments, it raises.

One life of two processes plays all scenes of a store. Each test then looks at one outcome.
"""

import asyncio
import json
import uuid
from itertools import product

import pytest

from orbit_lite import OrbitClient, OrbitError
from orbit_lite.actors.turns.argument_digests import OTHER_ARGUMENTS
from orbit_lite.model.stops import STOPPED
from tests import needs
from tests.laws.reruns import shop
from tests.laws.reruns.stage import end_of, running, until_waiting

pytestmark = pytest.mark.slow

RETRIED = {"fail nothing": [2], "fail read": [2], "fail outbox": [2, 2], "fail_harmlessly call": [1, 1, 2]}
PARKED = ["fail call", "fail callee", "fail transaction"]
HOSTS = ["method", "settle", "settle_through", "in_method_step", "in_function_step", "job"]
#: Jobs that call actors through an `OrbitClient`, a `BlockingClient`, and one in a worker process.
CLIENTS = ["client", "thread", "worker"]
WITH_DUE_TIME = ["settle due", "in_function_step due", "job due"]
TRANSACTED = ["settle transacted", "service transacted"]
CRASHED = [
    *map(" ".join, product(HOSTS, ["equal", "keyed", "timed", "left"])),
    *map(" ".join, product(CLIENTS, ["equal", "keyed", "left"])),
    *WITH_DUE_TIME,
    *TRANSACTED,
]


async def perform(client, name, has_restarted):
    """Begin the work of this name, and return its problem once it has ended, or ""."""
    host = name.split()[0]
    cashier = client.actor(shop.Cashier, name, timeout=170)
    try:
        if host == "method":
            await cashier.settle(name)
        elif host in ("job", *CLIENTS):
            await client.actor(f"shop.settle_{host}", name).invoke("run", name, timeout=170)
        elif host.endswith("step"):
            await getattr(cashier, host)(name)
        else:
            await cashier.plan(host, name)
            if name in CRASHED:  # until then, the method keeps its actor busy
                await has_restarted.wait()
            return await end_of(client, name)
    except OrbitError as error:
        return str(error)
    return ""


async def play(folder, port, crashed, options):
    has_restarted = asyncio.Event()
    async with OrbitClient(f"http://127.0.0.1:{port}") as client:
        async with running(folder, port=port, **options):
            failing = [*RETRIED, *PARKED]
            ends = await asyncio.gather(*(perform(client, name, has_restarted) for name in failing))
            problems = dict(zip(failing, ends, strict=True))
            crashing = asyncio.gather(*(perform(client, name, has_restarted) for name in crashed))
            await until_waiting(folder, crashed)
        async with running(folder, port=port, **options):
            has_restarted.set()
            problems.update(zip(crashed, await crashing, strict=True))
            return {name: (await client.actor(shop.Account, name).lines(), problems[name]) for name in problems}


@pytest.fixture(
    scope="module",
    params=[
        ("raft", 1),
        pytest.param(("raft", 2), marks=needs.unix_sockets),
        pytest.param(("postgres", 1), marks=pytest.mark.server),
        pytest.param(("postgres", 2), marks=[pytest.mark.server, needs.unix_sockets]),
    ],
    ids=lambda param: f"{param[0]}-{param[1]}",
)
def outcome_of(request, tmp_path_factory, reserve_port):
    """Return a function that gives the statement, the problem and the results of a piece of work."""
    store, shards = request.param
    folder = tmp_path_factory.mktemp(store)
    options = {"shards": shards, "shard_carrier": "thread"}
    if store == "raft":
        options["data_dir"] = str(folder / "data")
    else:
        server = request.getfixturevalue("postgres")
        options["state"] = options["directory"] = f"{server.url}?schema=test_{uuid.uuid4().hex}"
    crashed = [name for name in CRASHED if shards == 1 or not name.startswith("job")]
    outcomes = asyncio.run(play(folder, reserve_port(), crashed, options))

    def outcome_of(name):
        if name not in outcomes:
            pytest.skip("with shards, a job reaches actors through a client")
        file = folder / f"results {name}"
        return *outcomes[name], json.loads(file.read_text(encoding="utf-8")) if file.exists() else None

    return outcome_of


@pytest.mark.parametrize("name", RETRIED)
def test_a_scheduled_call_that_has_changed_no_other_actor_or_is_retryable_is_retried(outcome_of, name):
    assert outcome_of(name) == (RETRIED[name], "", None)


@pytest.mark.parametrize("name", PARKED)
def test_a_scheduled_call_that_fails_after_a_change_is_parked_with_its_error(outcome_of, name):
    lines, problem, _ = outcome_of(name)
    assert lines == [1]
    assert STOPPED in problem
    assert "ConnectionError" in problem


@pytest.mark.parametrize("name", [*(f"{host} equal" for host in HOSTS), *WITH_DUE_TIME])
def test_a_repeated_call_gets_its_first_result(outcome_of, name):
    assert outcome_of(name) == ([1, 2, 3], "", [1, 2, 3])


@pytest.mark.parametrize("shape", ["timed", "left"])
@pytest.mark.parametrize("host", HOSTS)
def test_a_repeated_call_with_other_arguments_raises_and_is_not_retried(outcome_of, host, shape):
    lines, problem, results = outcome_of(f"{host} {shape}")
    assert (lines, results) == ([1, 2], None)
    assert OTHER_ARGUMENTS in problem
    assert "`due_time()`" in problem
    assert "idempotency key" in problem


@pytest.mark.parametrize("host", [*HOSTS, *CLIENTS])
def test_a_loop_over_the_work_that_is_left_goes_on_with_keys(outcome_of, host):
    assert outcome_of(f"{host} keyed") == ([1, 2, 3], "", [2, 3])


@pytest.mark.parametrize("host", CLIENTS)
def test_a_call_through_a_client_never_gets_another_calls_result(outcome_of, host):
    assert outcome_of(f"{host} equal") == ([1, 2, 1, 2, 3], "", [3, 4, 5])
    assert outcome_of(f"{host} left") == ([1, 2, 2, 3], "", [3, 4])


@pytest.mark.parametrize("name", TRANSACTED)
def test_a_crash_after_a_transaction_parks_a_scheduled_call(outcome_of, name):
    lines, problem, results = outcome_of(name)
    assert (lines, results) == ([1, 2], None)
    assert STOPPED in problem

"""`@simulate`: right programs pass with every seed, wrong ones fail with a short story, and one seed is one run."""

from __future__ import annotations

import asyncio
import os
import shlex
import sys
import threading
import time
from dataclasses import dataclass

import pytest

from orbit_lite import ActorContext, Jobs, actor, blocking, in_subprocess, read_only
from orbit_lite.errors import ConfigurationError, Executed, OrbitError
from orbit_lite.node.testing.scenarios.run import ScenarioSimulation
from orbit_lite.testing import SimulatedCluster, simulate
from orbit_lite.testing.clock import Deadlock
from tests.helpers.programs import run_python
from tests.node.testing.orders import Order, Payments, Purchase, payments

__all__ = ["payments"]  # fixtures

SEEDS = 6
DAY = 86_400


@dataclass
class Balance:
    cents: int = 100


@actor("Account")
class Account:
    state: Balance
    context: ActorContext

    async def add(self, cents: int) -> None:
        self.state.cents += cents

    async def add_daily(self) -> None:
        self.context.later("add", 1, after="1d", every="1d")

    @blocking
    def take_from(self, other: str) -> None:
        time.sleep(0.5)
        asyncio.run(self.context.actor(Account, other).add(-1))
        self.state.cents += 1

    @read_only
    async def balance(self) -> int:
        return self.state.cents


@actor("Echo")
class Echo:
    async def echo(self) -> None:
        await asyncio.sleep(0.05)


def play(test, seed):
    """Run one seed as the decorator does, and return its trace."""
    simulation = ScenarioSimulation(seed, 3)
    cluster = SimulatedCluster(simulation)
    simulation.play(cluster._run(test(cluster)))
    return simulation.trace.lines()


def play_all(test):
    for seed in range(50):
        play(test, seed)


async def transfer(cluster, cents):
    await cluster.actor(Account, "alice").add(-cents)
    await cluster.actor(Account, "bob").add(cents)


async def total(cluster):
    return sum([await cluster.actor(Account, key).balance() for key in ("alice", "bob")])


# ---------------------------------------------------------------- right programs


@pytest.mark.parametrize("charge", ["charge", "charge_on_a_thread"])
@simulate(seeds=SEEDS)
async def test_a_step_that_uses_its_key_charges_once(cluster, payments, charge):
    cluster.register(Order, charge=getattr(payments, charge))
    cluster.always(lambda: len(payments.charges) <= 1)
    order = cluster.actor(Order, "77")
    run = await cluster.launch(order.fulfil, 500, id="order-77")
    async for status in cluster.watch(order.status):
        if status != "new":
            break
    await order.approve()
    events = cluster.events(order)
    assert [(await anext(events))[1] for _ in range(2)] == ["paid", "shipped"]
    receipt = await run.result()
    assert await cluster.find(Order, status="shipped") == [("77", Purchase("shipped", receipt))]
    assert list(payments.charges.values()) == [500]


@simulate(Account, seeds=SEEDS)
async def test_transactions_keep_an_invariant_that_calls_actors(cluster):
    @cluster.always
    async def no_money_is_lost():
        assert await cluster.transact(total, cluster) == 200

    await asyncio.gather(*(cluster.transact(transfer, cluster, cents) for cents in (1, 2, -4)))
    assert await cluster.actor(Account, "bob").balance() == 99


@simulate(Account, seeds=SEEDS)
async def test_days_pass_for_workflows_scheduled_calls_and_the_test(cluster, payments):
    cluster.register(Order, charge=payments.charge)
    order, account, began = cluster.actor(Order, "77"), cluster.actor(Account, "alice"), time.time()
    await account.add_daily()
    await order.fulfil(500)
    assert await order.status() == "held"
    await asyncio.sleep(1.5 * DAY)
    assert await account.balance() == 104
    assert 4.5 * DAY < time.time() - began < 4.6 * DAY


class TestInAClass:
    @simulate(Account, seeds=2, nodes=1)
    @pytest.mark.parametrize("cents", [1])
    async def test_it_gets_its_request_and_parameters(self, cluster, request, cents):
        await cluster.actor(Account, "alice").add(cents)
        assert f"seed{cluster.seed}" in request.node.name


def test_a_killed_node_runs_no_finally_block():
    async def scenario(cluster):
        cluster.register(Order, charge=(payments := Payments()).charge_slowly)
        await cluster.launch(cluster.actor(Order, "77").fulfil, 500)
        await asyncio.sleep(5)
        cluster._simulation._fault("kill all", cluster._simulation._members[0], 1.0, "now")
        await cluster.settle()
        assert await cluster.actor(Order, "77").status() == "paid"
        assert payments.ended == 1

    play(scenario, 0)


@pytest.mark.slow
def test_a_caller_waits_for_a_run_through_any_number_of_crashes():
    async def scenario(cluster):
        cluster.register(Order, charge=Payments().charge)
        order = cluster.actor(Order, "77")
        result = asyncio.ensure_future(order.fulfil(500))
        for _ in range(6):
            await asyncio.sleep(10)
            cluster._simulation._fault("kill all", cluster._simulation._members[-1], 0.1, "now")
        await order.approve()
        assert await result == "receipt"

    play(scenario, 0)


@pytest.mark.slow
def test_one_seed_is_one_run_also_with_threads_clocks_and_random_numbers():
    async def scenario(cluster):
        cluster.register(Account)
        cluster.register(Order, charge=Payments().charge_on_a_thread)
        await asyncio.gather(*(cluster.launch(cluster.actor(Order, key).fulfil, 500) for key in "ab"))
        await cluster.actor(Account, "alice").take_from("bob")

    before = set(threading.enumerate())
    assert play(scenario, 11) == play(scenario, 11) != play(scenario, 21)
    for thread in set(threading.enumerate()) - before:
        thread.join(60)
        assert not thread.is_alive()


# ---------------------------------------------------------------- wrong programs


@pytest.mark.slow
@pytest.mark.parametrize("method", ["fulfil", "charge_at_once"])
def test_a_charge_without_a_key_is_repeated(method):
    async def scenario(cluster):
        cluster.register(Order, charge=(payments := Payments()).charge_without_key)
        cluster.always(lambda: len(payments.charges) <= 1)
        await getattr(cluster.actor(Order, "77"), method)(500)

    play(scenario, 0)
    with pytest.raises(AssertionError, match=r"an invariant does not hold: .*len\(payments.charges\) <= 1"):
        play_all(scenario)


def test_an_invariant_sees_a_transfer_that_is_no_transaction():
    async def scenario(cluster):
        cluster.register(Account)

        @cluster.always
        async def no_money_is_lost():
            return await cluster.transact(total, cluster) == 200

        await transfer(cluster, 5)

    with pytest.raises(AssertionError, match="does not hold: no_money_is_lost"):
        play_all(scenario)


def test_a_call_that_is_not_safe_to_repeat_fails_as_for_a_real_client():
    async def scenario(cluster):
        cluster.register(Echo)
        for key in range(20):
            await cluster.actor(Echo, key).echo()

    with pytest.raises(OrbitError) as raised:
        play_all(scenario)
    assert raised.value.executed is Executed.MAYBE


def test_the_log_has_the_traceback_of_a_method(caplog):
    async def scenario(cluster):
        cluster.register(Order, charge=None)
        await cluster.actor(Order, "77").charge_at_once(500)

    with pytest.raises(OrbitError, match="TypeError"):
        play(scenario, 0)
    assert "in charge_at_once" in caplog.text


def test_a_test_that_hangs_says_where(monkeypatch):
    async def scenario(cluster):
        cluster.register(Order, charge=Payments().charge_slowly)
        await cluster.launch(cluster.actor(Order, "77").fulfil, 500)
        await asyncio.Event().wait()

    monkeypatch.setattr("orbit_lite.node.testing.scenarios.run._HANGS", 10.0)
    with pytest.raises(Deadlock, match=r"scenario waits at .*test_simulate.py:\d+\nOrder\('77'\).fulfil is running"):
        play(scenario, 0)


def test_a_test_that_spins_ends(monkeypatch):
    async def scenario(_):
        while True:  # noqa: ASYNC110
            await asyncio.sleep(0)

    monkeypatch.setattr("orbit_lite.testing.simulation.kernel.process._MOST_ROUNDS", 100)
    with pytest.raises(OrbitError, match="never waits"):
        play(scenario, 0)


def test_mistakes_in_its_use_are_refused():
    async def without_cluster(): ...

    async def too_late(cluster):
        cluster.register(Account)
        await cluster.actor(Account, "alice").balance()
        cluster.register(Echo)

    for mistake, words in (
        (lambda: simulate(without_cluster), "async def without_cluster"),
        (lambda: simulate(lambda cluster: None), "async def"),
        (lambda: simulate(200), "seeds=200"),
        (lambda: simulate(seeds=0), "from 1"),
        (lambda: play(too_late, 0), "before the first call"),
    ):
        with pytest.raises(ConfigurationError, match=words):
            mistake()


mail = Jobs("mail")


@mail.job
def send_letter() -> None:
    pass


def launch_a_letter(endpoint: str) -> str:
    os.environ["ORBIT_ENDPOINT"] = endpoint  # only in the worker
    try:
        send_letter.launch_sync()
    except OrbitError as error:
        return str(error)
    return "launched"


@actor("Office")
class Office:
    async def work(self, endpoint: str) -> str:
        return await in_subprocess(launch_a_letter)(endpoint)


@pytest.mark.slow
def test_a_worker_does_not_launch_its_jobs_in_the_real_cluster_of_the_environment(monkeypatch, reserve_port, request):
    async def ask(cluster):
        cluster.register(Office)
        answer = await cluster.actor(Office, "a").work(f"http://127.0.0.1:{reserve_port()}")
        assert "cannot reach a node in memory" in answer

    monkeypatch.syspath_prepend(request.config.rootpath)
    play(ask, 0)


WRONG = """
from orbit_lite.testing import simulate
from tests.node.testing.orders import Order, payments

@simulate
async def test_order(cluster, payments):
    cluster.register(Order, charge=payments.charge_without_key)
    await cluster.actor(Order, "77").fulfil(500)
    assert list(payments.charges.values()) == [500]
"""


@pytest.mark.slow
@pytest.mark.timeout(300)  # it starts pytest twice
def test_a_failure_tells_its_story_and_the_command_that_repeats_it(tmp_path, request):
    def run(*arguments, hashes):
        paths = os.pathsep.join([str(request.config.rootpath), *sys.path])
        environment = {**os.environ, "PYTHONPATH": paths, "PYTHONHASHSEED": hashes}
        output = run_python("-m", *arguments, status=None, cwd=tmp_path, env=environment).stdout
        lines = [line[1:].strip() for line in output.splitlines() if line.startswith("E ")]
        return lines[next(at for at, line in enumerate(lines) if line.startswith("Seed ")) :], output

    (tmp_path / "test_wrong.py").write_text(WRONG)
    story, output = run("pytest", hashes="1")
    assert "assert [500, 500] == [500]" in output
    assert "1 failed" in output
    assert sum("runs step 'charge' of Order('77')" in line for line in story) == 2
    assert any("FAULT" in line for line in story)
    assert len(story) < 35
    again, output = run(*shlex.split(story[-1].removeprefix("Run it again: ")), hashes="2")
    assert again == story
    assert "collected 1 item" in output

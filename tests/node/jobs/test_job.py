"""Jobs on nodes in memory, through the fixtures that users have."""

from __future__ import annotations

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from functools import wraps

import pytest

from orbit_lite import (
    AddressableNotFound,
    ConfigurationError,
    InvocationFailed,
    Jobs,
    OrbitError,
    Queue,
    RunNotFound,
    WorkflowCancelled,
    actor,
    step_key,
    workflow,
)
from orbit_lite.testing import simulate, virtual_time

pytestmark = [pytest.mark.quick, pytest.mark.pypy]


class Declined(Exception):
    pass


@dataclass
class Price:
    amount: Decimal


jobs = Jobs("shop", errors=[Declined])
done = []


@jobs.job(queue=Queue("mail", concurrency=1))
def send(to: str, *, lang: str = "en") -> str:
    done.append(to)
    return f"{to}/{lang}"


@jobs.job
async def double(price: Price) -> Price:
    return Price(2 * price.amount)


@jobs.job(queue=Queue("mail", concurrency=1))
async def nap(seconds):
    await asyncio.sleep(seconds)
    done.append(seconds)


@jobs.job(queue=Queue("other"))
def anything(first, /, self=0, *more, id=None, priority=1, **others):
    return [first, self, list(more), id, priority, others]


@jobs.job(retries=2, backoff="1h", retry_if=lambda error: error.args != ("for good",))
def pay(reasons: list[str]) -> None:
    done.append(step_key())
    raise Declined(reasons.pop())


@jobs.job
def forward(to):
    return send.launch_sync(to).result()


@jobs.job
async def forward_async(to):
    return await send.run(to)


@actor("Order")
class Order:
    @workflow
    async def fulfil(self, names: list[str]) -> list:
        runs = [await send.launch(f"launched {name}") for name in names]
        results = await asyncio.gather(*(send.using(priority=1).run(name, lang="de") for name in names))
        await self.context.sleep("1d")
        price = await double.using(after="1h").run(Price(Decimal("1.5")))
        return [[run.id for run in runs], results, str(price.amount)]

    @workflow
    async def rest(self) -> None:
        await nap.run(1_000)

    @workflow
    async def charge(self) -> str:
        try:
            await pay.run(["for good"])
        except Declined as error:
            return str(error)

    async def notify(self) -> str:
        return (await send.launch("method")).id


@pytest.fixture(autouse=True)
def _nothing_done():
    done.clear()


@pytest.fixture
def node(orbit_node):
    orbit_node.register(jobs)
    orbit_node.register(Order)
    return orbit_node


def test_synchronous_code_launches_and_finds_a_run(node):
    run = send.launch_sync("ann", lang="de")
    assert run.result() == "ann/de"
    assert send.get_run_sync(run.id).status() == "completed"
    with pytest.raises(RunNotFound):
        send.get_run_sync("unknown").status()


def test_synchronous_code_steers_a_run(node):
    delayed = send.using(after="1h").launch_sync("ann")
    delayed.resume()
    delayed.cancel()
    failed = pay.launch_sync(["for good"])
    for step in (failed.retry, failed.terminate):
        with pytest.raises(Declined):
            failed.result()
        step()
    assert (delayed.status(), failed.status(), len(done)) == ("cancelled", "cancelled", 2)


@virtual_time
async def test_annotations_convert_arguments_and_results(node):
    assert await double.run(Price(Decimal("1.10"))) == Price(Decimal("2.20"))


@pytest.mark.parametrize(
    ("args", "keywords"),
    [((1,), {}), ((1, 2, 3, 4), {"id": 5}), ((1,), {"self": 2, "after": 3, "timeout": 4, "instance": 5})],
)
@virtual_time
async def test_a_job_gets_its_arguments_as_a_direct_call_would(node, args, keywords):
    result = await anything.using(id="one", priority=9).run(*args, **keywords)
    assert result == anything.function(*args, **keywords)


@pytest.mark.parametrize(
    ("args", "keywords"),
    [((), {}), ((1,), {}), (("a", "b"), {}), (("a",), {"lang": 1}), (("a",), {"lnag": "de"}), ((object(),), {})],
)
def test_wrong_arguments_are_refused_before_any_call(node, args, keywords):
    with pytest.raises(OrbitError, match=r"job shop\.send was not launched"):
        send.launch_sync(*args, **keywords)
    with pytest.raises(ConfigurationError, match="does not run"):  # a call would have started it
        _ = node.system


@pytest.mark.parametrize("options", [{"priority": 1}, {"countdown": 1}, {"after": "soon"}, {"id": ""}, {"rerun": True}])
def test_a_wrong_option_of_a_launch_is_refused(options):
    with pytest.raises(OrbitError):
        double.using(**options)


@virtual_time
async def test_delays_and_priorities(node):
    began = time.time()
    late = await send.using(after="10m").using(priority=9).launch("late")
    await nap.launch(60)
    await asyncio.sleep(1)
    await send.launch("low")
    await send.using(priority=5).launch("high")
    await late.result()
    assert done == [60, "high", "low", "late"]
    assert time.time() - began >= 599.9


@virtual_time
async def test_an_id_runs_once_unless_it_is_rerun(node):
    assert [await send.using(id=7).run(to) for to in ("ann", "ann")] == ["ann/en", "ann/en"]
    for _ in range(2):
        await send.using(id=7, rerun=True, after=60).launch("eve")
    assert await send.get_run(7).result() == "eve/en"
    assert done == ["ann", "eve"]


@virtual_time
async def test_each_attempt_has_the_same_key_and_fresh_arguments(node):
    with pytest.raises(Declined, match="busy"):
        await pay.run(["busy"])
    assert len(done) == 3
    assert len(set(done)) == 1


@pytest.mark.parametrize("job", [forward, forward_async])
@virtual_time
async def test_a_job_launches_a_job(node, job):
    assert await job.run("ann") == "ann/en"


@virtual_time
async def test_a_method_and_a_thread_launch_a_job(node):
    assert await send.get_run(await node.actor(Order, 1).notify()).result() == "method/en"
    with ThreadPoolExecutor() as pool:
        result = pool.submit(lambda: send.using(after="1h").launch_sync("ann").result())
        assert await asyncio.wrap_future(result) == "ann/en"
    with pytest.raises(ConfigurationError, match="in place of `launch_sync`"):
        send.launch_sync("bob")


@virtual_time
async def test_a_workflow_launches_and_awaits_each_job_once(node, caplog):
    names = ["ann", "ann", "bob"]
    run = await node.launch(node.actor(Order, 1).fulfil, names)
    await asyncio.sleep(600)
    await node.restart(actors=[jobs, Order])
    ids, results, amount = await run.result()
    assert (results, amount) == ([f"{name}/de" for name in names], "3.0")
    assert [await send.get_run(id).result() for id in ids] == [f"launched {name}/en" for name in names]
    assert len(done) == 6
    assert not caplog.records


@virtual_time
async def test_a_child_raises_in_its_parent_and_is_cancelled_with_it(node):
    assert await node.actor(Order, 1).charge() == "for good"
    done.clear()
    run = await node.launch(node.actor(Order, 1).rest)
    await asyncio.sleep(10)
    await run.cancel()
    with pytest.raises(WorkflowCancelled):
        await run.result()
    await asyncio.sleep(2_000)
    assert done == []


def test_a_launch_is_a_part_of_its_transaction(node):
    def order(name):
        send.using(id=name).launch_sync(name)
        if name == "bob":
            raise Declined

    node.blocking().transact(order, "ann")
    with pytest.raises(Declined):
        node.blocking().transact(order, "bob")
    assert send.get_run_sync("ann").result() == "ann/en"
    with pytest.raises(RunNotFound):
        send.get_run_sync("bob").status()


@virtual_time
async def test_jobs_survive_the_loss_of_a_node(orbit_cluster):
    orbit_cluster.register(jobs)
    runs = [await nap.using(after=seconds).launch(seconds) for seconds in range(1, 7)]
    await asyncio.sleep(3)
    orbit_cluster.kill("n1")
    for run in runs:
        await run.result()
    assert set(done) == set(range(1, 7))


@actor("Batch")
class Batch:
    @workflow
    async def send(self) -> None:
        await record.launch("launched")
        await record.using(after=1).run("child")


@jobs.job(queue=Queue("records", concurrency=1))
async def record(name):
    done.append((name, step_key()))


@pytest.mark.slow
@pytest.mark.same_everywhere
@simulate(jobs, Batch, seeds=10)
async def test_under_faults_each_launch_makes_one_run(cluster):
    done.clear()
    for name in ("first", "second"):
        await record.using(id="sync", rerun=True, after=2).run(name)
    await cluster.actor(Batch, 1).send()
    await cluster.settle()
    assert sorted(name for name, _ in set(done)) == ["child", "first", "launched", "second"]


@virtual_time
async def test_a_test_that_forgets_to_register_reaches_no_other_cluster(orbit_node):
    with pytest.raises(AddressableNotFound, match=r"needs a running node that hosts the job shop\.send"):
        await send.launch("ann")


@virtual_time
async def test_a_schedule_a_time_limit_and_an_expiry(orbit_node):
    group = Jobs("night")

    @group.job(every="0 3 * * *", zone="Asia/Tokyo")
    def report(due: datetime, *, title="sales"):
        done.append((title, due.hour))

    @group.job(timeout="1m", keep="1h")
    async def hang():
        await asyncio.Event().wait()

    orbit_node.register(group)
    run = await hang.launch()
    with pytest.raises(InvocationFailed, match="TimeoutError"):
        await run.result()
    await asyncio.sleep(2 * 86_400)
    assert done[:2] == [("sales", 3)] * 2
    with pytest.raises(RunNotFound):
        await run.status()


@virtual_time
async def test_a_deploy_may_rename_a_function_and_change_its_parameters(orbit_node, caplog):
    old, new = Jobs("shop"), Jobs("shop")

    @old.job(retries=1, backoff="1h")
    def remove(user, notify=False):
        raise OSError

    @new.job(name="remove", retries=1)
    async def remove_user(user, purge=False, notify=False):
        return [user, purge, notify]

    orbit_node.register(old)
    runs = [await remove.launch("begun", True), await remove.using(after="1h").launch("delayed", True)]
    await asyncio.sleep(60)
    caplog.clear()
    await orbit_node.restart(actors=[new])
    assert [await run.result() for run in runs] == [["begun", False, True], ["delayed", False, True]]
    assert not caplog.records


@virtual_time
async def test_a_decorated_function_keeps_its_annotations(orbit_node):
    group = Jobs("wrapped")

    @group.job
    @wraps(double.function)
    def logged(*args, **keywords):
        return double.function(*args, **keywords)

    orbit_node.register(group)
    assert await logged.run(price=Price(Decimal(2))) == Price(Decimal(4))


@pytest.mark.parametrize(
    "options",
    [
        {"retries": -1},
        {"retrys": 1},
        {"timeout": 0},
        {"backoff": "often"},
        {"retry_if": OSError},
        {"queue": "mail"},
        {"keep": 0},
        {"name": "a:b"},
        {"name": ""},
        {"name": "x" * 255},
        {"name": "send"},
    ],
)
def test_a_wrong_declaration_is_refused_at_the_import(options):
    with pytest.raises(ConfigurationError):
        jobs.job(**options)(test_a_wrong_declaration_is_refused_at_the_import)


@pytest.mark.parametrize("function", ["send", Order, send, lambda: (yield)])
def test_only_a_function_can_be_a_job(function):
    with pytest.raises(ConfigurationError, match="a job is a `def`"):
        jobs.job(function)


def test_a_node_refuses_a_group_that_cannot_work(orbit_node):
    group = Jobs("broken")
    with pytest.raises(ConfigurationError, match="has no job"):
        orbit_node.register(group)

    @group.job
    def lock(event: asyncio.Event): ...

    with pytest.raises(ConfigurationError, match=r"broken\.lock"):
        orbit_node.register(group)


@virtual_time
async def test_a_result_that_is_too_large_fails_its_job_once_with_a_public_error(orbit_node, caplog):
    group = Jobs("large")
    lengths = []

    @group.job(retries=3)
    async def pad(length):
        lengths.append(length)
        return "x" * length

    orbit_node.register(group)
    run = await pad.launch(1_000_000)
    with pytest.raises(OrbitError, match=r"past the limit of 900,000 \(reference"):
        await run.result()
    assert lengths == [1_000_000]
    assert "orbit_lite.errors.SerializationError" in caplog.text
    assert "_Unsaved" not in caplog.text


@virtual_time
async def test_the_log_names_a_job_that_a_deploy_has_dropped_while_its_runs_are_open(orbit_node, caplog):
    without_nap = Jobs("shop")
    without_nap.job(send.function)
    # A restart drops only the types that a setup function has registered.
    await orbit_node.restart(actors=[lambda registry: registry.register(jobs)])
    runs = [await nap.launch(1_000) for _ in range(3)]
    runs += [await nap.using(after="2m").launch(1) for _ in range(3)]
    await asyncio.sleep(10)
    await orbit_node.restart(actors=[lambda registry: registry.register(without_nap)])
    await asyncio.sleep(300)
    assert caplog.text.count("no node hosts shop.nap") == 1
    await asyncio.sleep(600)
    assert caplog.text.count("no node hosts shop.nap") == 2
    await orbit_node.restart(actors=[jobs])
    assert [await run.result() for run in runs] == [None] * 6

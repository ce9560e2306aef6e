"""A node retries for a caller on the actor stream, who sends each call only once."""

import asyncio
import itertools
import json
from dataclasses import dataclass

import pytest

from orbit_lite import AddressableReference, Channel, Message, NodeId, OrbitNode, actor, workflow
from orbit_lite._base.backoff import FAILOVER
from orbit_lite.actors.values.arguments import render_arguments
from orbit_lite.errors import AddressableNotFound, ConnectionLost, DrainingError, InvocationFailed, OverloadedError
from orbit_lite.model import InvocationRequest
from orbit_lite.rpc import current_call
from orbit_lite.services import InvocationStream, OrbitConnectionService
from orbit_lite.services.connection.retrying import StreamRetries
from orbit_lite.testing import virtual_time


def request(key, *arguments, method="add"):
    return InvocationRequest(AddressableReference.of("Tally", key), method, render_arguments(arguments, wrapped=True))


class Away:
    """A handler that fails the calls of the actor "away" with `error`, as long as that is set."""

    def __init__(self, error, latency=0.03):
        self.error = error
        self.latency = latency
        self.refusal_seconds = 0.03
        self.is_draining = False
        self.attempts = 0
        self.ran = []
        self.signal = asyncio.Event()
        self.retries = StreamRetries(lambda _, call: self.handle(call), FAILOVER, id, lambda: self.is_draining)

    async def handle(self, call, **_):
        self.attempts += 1
        if self.error is not None and call.reference.key.value == "away":
            error = self.error("no")
            await asyncio.sleep(self.refusal_seconds)
            served = current_call()
            raise error if served is None else served.refuse(error)
        self.ran.append(call)
        if call.method == "signal":
            self.signal.set()
        await (self.signal.wait() if call.method == "wait" else asyncio.sleep(self.latency))
        return "null"

    def call(self, call):
        return asyncio.ensure_future(self.retries.run(Message(1, call), call))


@virtual_time
async def test_waiting_and_new_calls_of_an_actor_run_once_in_the_order_in_which_they_came():
    away = Away(DrainingError)
    requests = [request("away", number) for number in range(600)]
    calls = []
    for call in requests:
        calls.append(away.call(call))
        await asyncio.sleep(0.01)
        if len(calls) == 200:
            away.error = None
    await asyncio.gather(*calls)
    assert away.ran == requests
    assert away.attempts < 620
    assert not away.retries._queues


@virtual_time
async def test_calls_of_a_busy_actor_far_away_catch_up_after_a_refusal():
    away = Away(DrainingError, latency=0.5)
    requests = [request("away", number) for number in range(2000)]
    calls = []
    for call in requests:
        calls.append(away.call(call))
        await asyncio.sleep(0.005)
        if len(calls) == 200:
            away.error = None
    assert len(away.ran) == len(requests)
    assert away.ran == requests
    assert not away.retries._queues
    await asyncio.gather(*calls)


@pytest.mark.parametrize("error", [ConnectionLost, InvocationFailed, AddressableNotFound, OverloadedError])
@virtual_time
async def test_a_call_is_not_retried_if_it_may_have_run_or_if_a_client_would_not(error):
    away = Away(error)
    with pytest.raises(error):
        await away.call(request("away"))
    assert away.attempts == 1


@pytest.mark.parametrize(("is_draining", "least", "most"), [(False, 23, 25.1), (True, 0, 1)])
@virtual_time
async def test_retries_end_after_25_seconds_or_when_the_node_stops(is_draining, least, most):
    away = Away(DrainingError)
    away.is_draining = is_draining
    began = asyncio.get_running_loop().time()
    errors = await asyncio.gather(*(away.call(request("away")) for _ in range(10)), return_exceptions=True)
    assert {type(error) for error in errors} == {DrainingError}
    assert least < asyncio.get_running_loop().time() - began < most


@pytest.mark.parametrize("refusal_seconds", [6, 10, 16])
@pytest.mark.parametrize("callers", [1, 100])
@virtual_time
async def test_each_caller_gets_its_last_refusal_before_orbit_rs_gives_up(refusal_seconds, callers):
    away = Away(DrainingError)
    away.refusal_seconds = refusal_seconds

    async def call_after(seconds):
        await asyncio.sleep(seconds)
        with pytest.raises(DrainingError):
            await asyncio.wait_for(away.call(request("away")), 29.5)

    await asyncio.gather(*(call_after(0.7 * number) for number in range(callers)))
    assert not away.retries._queues


@pytest.mark.parametrize(("refusal_seconds", "outage"), [(0.03, 22), (10, 9)])
@virtual_time
async def test_a_call_is_retried_while_another_refusal_would_come_in_time(refusal_seconds, outage):
    away = Away(DrainingError)
    away.refusal_seconds = refusal_seconds
    call = away.call(request("away"))
    await asyncio.sleep(outage)
    away.error = None
    assert await call == "null"


@virtual_time
async def test_a_refusal_that_outlasts_its_caller_keeps_no_new_call_from_trying():
    away = Away(DrainingError)
    away.refusal_seconds = 40
    late = away.call(request("away"))
    await asyncio.sleep(39)
    away.refusal_seconds = 0.03
    new = away.call(request("away"))
    with pytest.raises(DrainingError):
        await late
    away.error = None
    assert await new == "null"


@virtual_time
async def test_a_retried_call_may_wait_for_a_call_behind_it():
    away = Away(DrainingError)
    calls = [away.call(request("away", method=method)) for method in ("wait", "signal")]
    await asyncio.sleep(1)
    away.error = None
    assert await asyncio.wait_for(asyncio.gather(*calls), 5) == ["null", "null"]


async def open_stream(stack, url):
    stream = InvocationStream(await stack.enter_async_context(Channel.from_url(url)))
    stack.push_async_callback(stream.close)
    return stream


async def test_waiting_calls_hold_up_neither_another_actor_nor_the_refusal_of_a_forwarded_call(serve, stack):
    away = Away(DrainingError)
    service = OrbitConnectionService(NodeId("a"), away, max_concurrent=2, _backoff=FAILOVER)
    stream = await open_stream(stack, f"http://127.0.0.1:{(await serve(service)).port}")
    waiting = asyncio.gather(*(stream.invoke(request("away"), timeout=50) for _ in range(10)))
    await asyncio.ensure_future(stream.invoke(request("here"), timeout=20))
    with pytest.raises(DrainingError):
        await stream.invoke(request("away"), attempts=1, timeout=20)
    away.error = None
    await waiting
    await service.drain(10)
    assert (len(away.ran), service._waiting_bytes) == (11, 0)


@dataclass
class Count:
    value: int = 0


@actor("Tally")
class Tally:
    state: Count

    async def add(self) -> int:
        self.state.value += 1
        await asyncio.sleep(0.02)
        return self.state.value

    @workflow
    async def double(self, number: int) -> int:
        await self.context.sleep(0.05)
        return 2 * number


async def test_a_caller_starts_a_workflow_and_gets_its_result_as_the_guide_for_rust_says(stack):
    node = await stack.enter_async_context(OrbitNode(port=0, actors=[Tally]))
    stream = await open_stream(stack, node.url)
    run = json.loads(await stream.invoke(request("a", "run-1", "[21]", method="double$start"), timeout=30))
    while run["status"] not in ("completed", "failed", "cancelled"):
        run = json.loads(await stream.invoke(request("a", "run-1", method="double$wait"), timeout=30))
    assert (run["status"], run["result"]) == ("completed", "42")


@pytest.mark.slow
@pytest.mark.timeout(200)
async def test_a_caller_loses_no_call_in_a_rolling_restart_of_the_other_nodes(stack, tmp_path, reserve_port):
    ports = {name: reserve_port() for name in "abc"}
    seeds = [f"{name}@http://127.0.0.1:{port}" for name, port in ports.items()]

    def start(name):
        settings = {"node_id": name, "port": ports[name], "data_dir": tmp_path / name, "seed_nodes": seeds}
        return stack.enter_async_context(OrbitNode(actors=[Tally], raft=True, **settings))

    nodes = dict(zip(ports, await asyncio.gather(*map(start, ports)), strict=True))
    stream = await open_stream(stack, nodes["a"].url)
    await asyncio.gather(*(nodes["a"].actor(Tally, key).add() for key in range(12)))

    async def restart_the_others():
        for name in "bc":
            await asyncio.sleep(1)
            await nodes[name].drain()
            await nodes[name].stop()
            await start(name)

    restarts = asyncio.ensure_future(restart_the_others())
    calls = []
    for key in itertools.takewhile(lambda _: not restarts.done(), itertools.cycle(range(12))):
        calls.append(asyncio.ensure_future(stream.invoke(request(key), timeout=60)))
        await asyncio.sleep(0.005)
    await restarts
    results = [int(result) for result in await asyncio.gather(*calls)]
    for key in range(12):
        assert sorted(results[key::12]) == list(range(2, 2 + len(results[key::12])))

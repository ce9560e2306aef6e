"""Clients and nodes call a server that behaves as Orbit-RS does. tests/interop/tonic has such a server on tonic."""

import asyncio
import json
from collections import Counter
from dataclasses import dataclass, replace

import pytest
from grpclib.events import RecvMessage, SendMessage, listen

from orbit_lite import (
    ActorContext,
    AddressableReference,
    Message,
    MessageConverter,
    NodeId,
    OrbitClient,
    OrbitNode,
    RetryConfig,
    actor,
    workflow,
)
from orbit_lite.errors import (
    _KINDS,
    AddressableNotFound,
    ConfigurationError,
    ConnectionLost,
    Executed,
    OrbitError,
    TransactionAborted,
)
from orbit_lite.model import InvocationError, InvocationRequest, InvocationResponse
from orbit_lite.rpc import Cardinality, Channel, current_call
from orbit_lite.services import InvocationStream, OrbitConnectionService
from orbit_lite.services.connection.service import OPEN_STREAM
from orbit_proto.orbit.shared import ConnectionServiceBase, MessageProto
from tests.helpers.waiting import until

REMOTE = AddressableReference.of("Remote", 7)
LARGE = "x" * (4 << 20)


class OrbitRs(ConnectionServiceBase):
    """The method `fail` returns its argument as an error, and any other method the argument's length."""

    def __init__(self):
        self.runs = Counter()
        self.large_requests = 0

    async def open_stream(self, requests):
        await current_call().send_initial_metadata()
        async for proto in requests:
            if len(bytes(proto)) > 4 << 20:
                self.large_requests += 1
                return
            request = MessageConverter.from_proto(proto).content
            text = json.loads(request.arguments)[0]["value"]
            self.runs[text] += 1
            content = (
                InvocationError(text, "orbit-server")
                if request.method == "fail"
                else InvocationResponse(str(len(text)))
            )
            yield MessageConverter.to_proto(Message(proto.message_id, content))


@dataclass
class Total:
    count: int = 0


@actor("Remote")
class Remote:
    async def length(self, text: str) -> int: ...


@actor("Order")
class Order:
    context: ActorContext
    state: Total

    async def add(self) -> int:
        self.state.count += 1
        return self.state.count

    @workflow
    async def directly(self) -> int:
        return await self.context.step("ask", self.context.actor(Remote, 7).length, "abc")

    @workflow
    async def by_function(self) -> int:
        async def ask() -> int:
            return await self.context.actor(Remote, 7).length("abc")

        return await self.context.step("ask", ask)


@pytest.fixture
async def rust(serve):
    service = OrbitRs()
    service.url = f"http://127.0.0.1:{(await serve(service)).port}"
    return service


def node_beside(rust, setting="partners", **settings):
    return OrbitNode(port=0, placement={"Remote": "rust"}, **{setting: [f"rust@{rust.url}"]}, **settings)


@pytest.fixture(params=["client", "client that may repeat", "node", "client of a node"])
async def remote(request, rust, stack):
    url = rust.url
    if "node" in request.param:
        caller = await stack.enter_async_context(node_beside(rust))
        url = f"http://127.0.0.1:{caller.port}"
    if "client" in request.param:
        retry = RetryConfig(idempotent_methods={"/Remote/fail"}) if "repeat" in request.param else RetryConfig()
        caller = await stack.enter_async_context(OrbitClient(url, retry=retry))
    return caller.actor("Remote", 7)


ERRORS = [kind.prefix + "Remote:77" for kind in _KINDS] + ["Cluster error: draining: x", "Cluster error: overloaded: x"]


async def test_no_error_proves_that_nothing_ran_and_none_is_repeated(rust, remote):
    for text in ERRORS:
        with pytest.raises(OrbitError) as failed:
            await remote.invoke("fail", text)
        assert failed.value.executed is not Executed.NO, text
        assert not failed.value.retryable, text
    assert rust.runs == Counter(ERRORS)


async def test_a_node_that_passes_an_error_on_by_its_own_stream_adds_no_proof(rust):
    async with node_beside(rust) as node, Channel("127.0.0.1", node.port) as channel:
        stream = InvocationStream(channel)
        for text in ERRORS:
            with pytest.raises(OrbitError) as failed:
                await stream.invoke(InvocationRequest(REMOTE, "fail", json.dumps([text])), timeout=30)
            assert failed.value.executed is not Executed.NO, text
        await stream.close()
    assert rust.runs == Counter(ERRORS)


async def test_a_call_whose_own_actor_is_not_found_did_not_run(remote):
    with pytest.raises(AddressableNotFound) as failed:
        await remote.invoke("fail", "Addressable not found: Remote:7")
    assert failed.value.executed is Executed.NO


async def test_a_large_request_fails_once_and_alone(rust, remote):
    assert await remote.invoke("length", "a") == 1
    large, small = await asyncio.gather(
        remote.invoke("length", LARGE), remote.invoke("length", "ab"), return_exceptions=True
    )
    assert "4 MiB" in str(large)
    assert (large.executed, large.retryable) == (Executed.NO, False)
    assert (small, rust.large_requests) == (2, 1)


async def test_another_peer_takes_a_large_request_and_closing_ends_it(connect):
    class Handler:
        async def handle(self, request, **_):
            if request.method == "wait":
                await asyncio.Event().wait()
            return request.arguments

    service = OrbitConnectionService(NodeId("other"), Handler())
    stream = InvocationStream(await connect(service))
    arguments = json.dumps([LARGE])
    assert await stream.invoke(InvocationRequest(REMOTE, "echo", arguments), timeout=30) == arguments
    await until(lambda: not service.in_flight)
    waiting = asyncio.create_task(stream.invoke(InvocationRequest(REMOTE, "wait", arguments), timeout=30))
    await until(lambda: service.in_flight)
    await stream.close()
    with pytest.raises(ConnectionLost):
        await waiting
    await until(lambda: not service.in_flight)


@pytest.mark.parametrize("side", ["server", "channel"])
async def test_listeners_read_and_change_the_messages_of_the_stream(serve, stack, side):
    class Echo:
        async def handle(self, request, **_):
            return request.arguments

    async def add_one(event):
        message = MessageConverter.from_proto(event.message)
        field = "arguments" if isinstance(message.content, InvocationRequest) else "value"
        content = replace(message.content, **{field: getattr(message.content, field).replace("]", ",1]")})
        event.message = MessageConverter.to_proto(replace(message, content=content))

    server = await serve(OrbitConnectionService(NodeId("n1"), Echo()))
    channel = await stack.enter_async_context(Channel("127.0.0.1", server.port))
    for event in (RecvMessage, SendMessage):
        listen(server if side == "server" else channel, event, add_one)
    stream = InvocationStream(channel)
    stack.push_async_callback(stream.close)
    calls = (stream.invoke(InvocationRequest(REMOTE, "echo", "[0]"), timeout=30) for _ in range(5))
    assert await asyncio.gather(*calls) == ["[0,1,1]"] * 5


async def test_a_handler_of_a_user_can_send_its_headers_early(connect):
    channel = await connect(OrbitRs())
    async with channel.request(OPEN_STREAM, Cardinality.STREAM_STREAM, MessageProto, MessageProto, timeout=30) as call:
        await call.send_request()
        await call.recv_initial_metadata()
        await call.end()
        assert await call.recv_message() is None


@pytest.mark.parametrize("setting", ["partners", "seed_nodes"])
async def test_what_needs_a_transaction_there_says_what_to_do(rust, tmp_path, setting):
    async with node_beside(rust, setting, data_dir=tmp_path, new_cluster=True, actors=[Order]) as node:
        with pytest.raises(OrbitError, match="Give the step a function that makes the call"):
            await node.actor(Order, "1").directly()
        assert await node.actor(Order, "1").by_function() == 3

        async def enlist():
            await node.actor(Order, "1").add()
            node.enlist(REMOTE, "length", ["abc"])

        with pytest.raises(TransactionAborted, match=r"does not serve orbit\.transactions\.TransactionService"):
            await node.transact(enlist)
        assert await node.actor(Order, "1").add() == 1
    assert rust.runs == {"abc": 1}


async def test_a_node_with_a_data_dir_acknowledges_only_what_it_saves(rust, tmp_path):
    async with node_beside(rust, "seed_nodes", data_dir=tmp_path, actors=[Order]) as node:
        with pytest.raises(ConfigurationError, match="`partners`"):
            await node.actor(Order, "1").add()
        assert await node.actor(Remote, 7).length("a") == 1
    for count in (1, 2):
        async with node_beside(rust, data_dir=tmp_path, actors=[Order]) as node:
            assert await node.actor(Order, "1").add() == count


@pytest.mark.slow
async def test_a_node_with_certificates_says_why_it_cannot_call_a_partner_without_tls(rust, tmp_path, caplog):
    pytest.importorskip("cryptography")
    cause = f"partner (default:rust) is listed at {rust.url}, but a node with certificates calls only with TLS"
    async with node_beside(rust, data_dir=tmp_path, new_cluster=True, secure=True) as node:
        assert cause in caplog.text
        with pytest.raises(OrbitError) as failure:
            await node.actor(Remote, 7).length("abc")
        assert cause in failure.value.message
        async with OrbitClient(rust.url) as client:  # as the guide advises
            assert await client.actor(Remote, 7).length("abc") == 3

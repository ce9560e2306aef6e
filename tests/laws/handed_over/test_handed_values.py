"""Law 19: the peer gets the value that was handed over.

The program changes its message, its buffer or its metadata as soon as it has control again.
"""

import asyncio
import json
import mmap
from datetime import UTC, datetime

import pytest
from betterproto.lib.google.protobuf import BytesValue

from orbit_lite import rpc
from orbit_lite.model import AddressableReference, NodeId, Prepare, TransactionId, TransactionOperation
from orbit_lite.raft import RaftConsensus
from orbit_lite.services import GrpcRaftTransport, GrpcTransactionMessageSender
from orbit_lite.storage import SqliteLogStore
from orbit_proto.orbit.shared import ConnectionServiceBase, ConnectionServiceStub, MessageProto, NodeIdProto
from orbit_proto.orbit.transactions import BroadcastMessageResponse, TransactionMessageResponse, TransactionServiceBase
from tests.helpers.loopback import connected_to, listening
from tests.helpers.machines import EchoingLedger
from tests.laws.handed_over.scene import RETRYING, cells, connect
from tests.laws.neighbours.scene import HOST

CHUNKS = [bytes([number]) * 100 for number in range(40)]


@pytest.fixture(params=["bytearray", "mmap", "memoryview", "numpy"])
def lend(request):
    """Return a function from a size to writable memory, and to a value for a `bytes` field that shows this memory."""
    numpy = pytest.importorskip("numpy") if request.param == "numpy" else None

    def lend(size):
        memory = mmap.mmap(-1, size) if request.param == "mmap" else bytearray(size)
        if numpy:
            return memory, numpy.frombuffer(memory, "u1")
        return memory, memoryview(memory).toreadonly() if request.param == "memoryview" else memory

    return lend


@pytest.mark.parametrize(("client", "stub", "kind"), cells(["stream_unary", "stream_stream"]))
async def test_a_generator_may_reuse_its_message_and_its_buffer(service, lend, client, stub, kind):
    call = await connect(service, client, stub)
    service.refusals = int(client in RETRYING)

    def requests():
        buffer, value = lend(100)
        message = BytesValue(value)
        for chunk in CHUNKS:
            buffer[:] = chunk
            yield message
        message.value = b"later"

    async def requests_later():
        for request in requests():
            yield request

    is_async = stub == "subclass" and client != "blocking"
    await call(kind, requests_later() if is_async else requests(), None, lambda: None)
    assert service.seen == [(CHUNKS, None)] * (1 + service.refusals)


@pytest.mark.parametrize(
    ("client", "stub", "kind"), cells(["unary_unary", "unary_stream"], ["ours", "betterproto", "request", "grpcio"])
)
async def test_each_attempt_has_the_request_and_the_metadata_that_were_handed_over(service, lend, client, stub, kind):
    waits_first = client in ("intercepted", "balanced", "hedged")
    if waits_first and (stub, kind) in [
        ("betterproto", "unary_unary"),
        ("betterproto", "unary_stream"),
        ("ours", "unary_stream"),
    ]:
        pytest.skip("such a stub hands its request over only when interceptors and the balancer have begun the call")
    call = await connect(service, client, stub)
    service.refusals = int(client in RETRYING)
    buffer, value = lend(5)
    buffer[:] = b"first"
    request = BytesValue(value)
    key = bytearray(b"key")
    metadata = [("key-bin", bytes(key) if client in ("grpcio", "aio") else key)]  # grpcio takes only bytes

    def change():
        buffer[:] = b"later"
        key[:] = b"new"
        metadata.clear()

    await call(kind, request, metadata, change)
    assert service.seen == [([b"first"], b"key")] * (1 + service.refusals)


@pytest.mark.parametrize("kind", ["stream_unary", "stream_stream"])
async def test_a_blocking_upload_has_the_metadata_that_it_began_with(service, kind):
    call = await connect(service, "blocking", "ours")
    metadata = {"key-bin": b"key"}

    def requests():
        metadata.clear()
        yield BytesValue(b"first")

    await call(kind, requests(), metadata, metadata.clear)
    assert service.seen == [([b"first"], b"key")]


def reused_replies():
    reply = MessageProto(source=NodeIdProto())
    for number in range(100):
        reply.source.key = str(number)
        yield reply
    reply.source.key = "later"


class OnTheLoop(ConnectionServiceBase):
    async def open_stream(self, requests):
        for reply in reused_replies():
            yield reply


class InAThread(ConnectionServiceBase):
    @rpc.in_thread
    def open_stream(self, requests):
        yield from reused_replies()


@pytest.mark.parametrize("handler", [OnTheLoop, InAThread])
async def test_a_handler_may_reuse_its_reply(handler):
    async with connected_to(rpc.Server([handler()])) as channel:
        keys = [reply.source.key async for reply in ConnectionServiceStub(channel).open_stream([])]
    assert keys == [str(number) for number in range(100)]


async def test_a_proposal_counts_as_it_was_when_it_began(tmp_path):
    node = NodeId("a")
    command = bytearray(b"first")
    with SqliteLogStore.open(tmp_path / "a.raft") as store:
        consensus = RaftConsensus(node, [node], store=store, machines={"last": EchoingLedger()})
        async with GrpcRaftTransport(node, {}) as transport, consensus:
            await consensus.start(transport)
            asyncio.get_running_loop().call_soon(command.clear)
            assert await consensus.propose("last", command) == b"first"


class Participant(TransactionServiceBase):
    """Refuses the first attempt. It is also the resolver of its own address, and takes a moment as such."""

    def __init__(self):
        self.seen = []
        self.address = ""

    def record(self, request):
        self.seen.append(json.loads(request.message.prepare.operations[0].operation_data))
        if len(self.seen) == 1:
            raise rpc.Unavailable("try again")

    async def send_transaction_message(self, request):
        self.record(request)
        return TransactionMessageResponse(success=True)

    async def broadcast_transaction_message(self, request):
        self.record(request)
        return BroadcastMessageResponse(successful_sends=1)

    async def resolve_addressable(self, target):
        await asyncio.sleep(0)
        return NodeId("b")

    async def resolve_node(self, node):
        return self.address


@pytest.mark.parametrize("is_broadcast", [False, True])
async def test_a_transaction_message_counts_as_it_was_when_it_was_sent(is_broadcast):
    participant = Participant()
    target = AddressableReference.of("Account", "a")
    data = {"amount": 5}
    transaction = TransactionId("t", NodeId("a"), datetime(2026, 1, 1, tzinfo=UTC))
    message = Prepare(transaction, [TransactionOperation("1", target, "debit", data)], 10)
    config = rpc.TransportConfig(retry_backoff_initial=0.001)
    async with listening(rpc.Server([participant])) as server:
        participant.address = f"{HOST}:{server.port}"
        async with GrpcTransactionMessageSender(NodeId("a"), participant, config) as sender:
            asyncio.get_running_loop().call_soon(data.clear)
            await (
                sender.broadcast_message([target], message) if is_broadcast else sender.send_message(target, message)
            )
    assert participant.seen == [{"amount": 5}] * 2

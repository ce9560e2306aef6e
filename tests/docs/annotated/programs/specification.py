"""The examples of Orbit-RS's "Network Layer Documentation" in Python. Each docstring names that document's sections."""

import asyncio
import logging
from collections.abc import AsyncIterator, Sequence
from datetime import UTC, datetime, timedelta

from orbit_lite import (
    Abort,
    Acknowledge,
    AddressableReference,
    AddressableReferenceConverter,
    AppendEntriesRequest,
    AppendEntriesResponse,
    Channel,
    ClusterError,
    Commit,
    ConfigurationError,
    ConnectionPool,
    GrpcRaftTransport,
    GrpcTransactionMessageSender,
    Int32Key,
    Int64Key,
    InternalError,
    InvocationReason,
    InvocationReasonConverter,
    KeyConverter,
    Message,
    MessageConverter,
    NetworkError,
    NodeId,
    NodeIdConverter,
    NodeResolver,
    NodeStatus,
    NodeStatusConverter,
    NoKey,
    OrbitConnectionService,
    OrbitError,
    OrbitHealthService,
    PoolStats,
    Prepare,
    QueryStatus,
    RaftConfig,
    RaftConsensus,
    RaftTransport,
    Server,
    ServingStatus,
    StateType,
    Status,
    StatusResponse,
    StringKey,
    TimeoutError,
    TimestampConverter,
    TransactionId,
    TransactionMessage,
    TransactionMessageConverter,
    TransactionOperation,
    TransactionState,
    TransactionVote,
    TransportConfig,
    Unicast,
    Vote,
    VoteRequest,
    VoteResponse,
    VoteType,
    start_raft_server,
)
from orbit_lite.model import InvocationRequest, InvocationResponse
from orbit_lite.rpc import PermissionDenied, ServerCall, Unavailable
from orbit_lite.services import OrbitTransactionService
from orbit_lite.storage import MemoryLogStore
from orbit_proto.orbit.shared import (
    ConnectionInfoRequestProto,
    ConnectionServiceStub,
    HealthCheckRequest,
    HealthCheckResponseServingStatus,
    HealthServiceStub,
    MessageProto,
)

NODE = NodeId.new("node-1", "default")
PEER = NodeId.new("node-2", "default")
ACCOUNT = AddressableReference(addressable_type="BankAccount", key=StringKey(key="account-123"))
TRANSACTION = TransactionId.new(NODE)
DEBIT = TransactionOperation(
    operation_id="op-1",
    target_actor=ACCOUNT,
    operation_type="debit",
    operation_data={"amount": 100},
    compensation_data={"action": "credit", "amount": 100},
)
PREPARE = Prepare(transaction_id=TRANSACTION, operations=[DEBIT], timeout=timedelta(seconds=30))
#: Configuration; Keep-Alive Configuration; Connection Pool Configuration.
CONFIG = TransportConfig(
    max_connections_per_endpoint=10,
    connect_timeout=timedelta(seconds=5),
    request_timeout=timedelta(seconds=30),
    keep_alive_interval=timedelta(seconds=30),
    keep_alive_timeout=timedelta(seconds=10),
    max_message_size=16 * 1024 * 1024,
    retry_attempts=3,
    retry_backoff_initial=timedelta(milliseconds=100),
    retry_backoff_multiplier=2.0,
    tcp_keepalive=timedelta(seconds=10),
    http2_adaptive_window=True,
)


class Resolver(NodeResolver):
    """Node Resolution."""

    def __init__(self, url: str) -> None:
        self.url = url

    async def resolve_node(self, node_id: NodeId) -> str:
        return self.url

    async def resolve_addressable(self, addressable: AddressableReference) -> NodeId:
        return PEER


class Participant:
    def __init__(self) -> None:
        self.messages: list[TransactionMessage] = []

    async def handle(self, target: AddressableReference, message: TransactionMessage, *, sender: NodeId) -> None:
        self.messages.append(message)

    async def status(self, transaction_id: str) -> None:
        return None


class Echo:
    async def handle(self, request: InvocationRequest, **context: object) -> str | bytes:
        return request.arguments


class OwnTransport(RaftTransport):
    """RaftTransport Trait."""

    async def send_vote_request(self, target: NodeId, request: VoteRequest) -> VoteResponse:
        raise NetworkError("Connection failed")

    async def send_append_entries(self, target: NodeId, request: AppendEntriesRequest) -> AppendEntriesResponse:
        raise TimeoutError("Request timeout")

    async def broadcast_heartbeat(
        self, nodes: Sequence[NodeId], request: AppendEntriesRequest
    ) -> list[AppendEntriesResponse]:
        return []


def converters() -> None:
    """Key Converters; Available Converters; Transaction Message Serialization; Unit Tests."""
    for key in StringKey(key="actor-123"), Int32Key(1), Int64Key(1), NoKey():
        assert KeyConverter.from_proto(KeyConverter.to_proto(key)) == key
    assert NodeIdConverter.from_proto(NodeIdConverter.to_proto(NODE)) == NODE
    assert AddressableReferenceConverter.from_proto(AddressableReferenceConverter.to_proto(ACCOUNT)) == ACCOUNT
    now = datetime.now(UTC)
    assert TimestampConverter.from_proto(TimestampConverter.to_proto(now)) == now
    for reason in InvocationReason:
        assert InvocationReasonConverter.from_proto(InvocationReasonConverter.to_proto(reason)) is reason
    for status in NodeStatus:
        assert NodeStatusConverter.from_proto(NodeStatusConverter.to_proto(status)) is status
    messages: list[TransactionMessage] = [
        PREPARE,
        Vote(TRANSACTION, ACCOUNT, TransactionVote(VoteType.YES)),
        Commit(transaction_id=TRANSACTION),
        Abort(TRANSACTION, "no funds"),
        Acknowledge(TRANSACTION, ACCOUNT, success=True),
        QueryStatus(TRANSACTION),
        StatusResponse(TRANSACTION, TransactionState(StateType.COMMITTED)),
    ]
    for message in messages:
        assert TransactionMessageConverter.from_proto(TransactionMessageConverter.to_proto(message)) == message


async def connection_service(url: str) -> None:
    """Message Protocol; ConnectionService."""
    outgoing: asyncio.Queue[MessageProto] = asyncio.Queue()

    async def requests() -> AsyncIterator[MessageProto]:
        yield await outgoing.get()

    async with Channel.from_url(url) as channel:
        client = ConnectionServiceStub(channel)
        stream = client.open_stream(requests())
        content = InvocationRequest(ACCOUNT, "echo", "[1]")
        outgoing.put_nowait(
            MessageConverter.to_proto(Message(message_id=1, source=NODE, target=Unicast(PEER), content=content))
        )
        assert [MessageConverter.from_proto(reply).content async for reply in stream] == [InvocationResponse("[1]")]
        info = await client.get_connection_info(ConnectionInfoRequestProto())
        assert info.node_id == NodeIdConverter.to_proto(PEER)


async def pool_and_health(url: str, health: OrbitHealthService) -> None:
    """Connection Pool; Connection Pooling; Connection Metrics; HealthService; Health Checks; Graceful Shutdown."""
    async with ConnectionPool(CONFIG) as pool:
        await pool.get_connection(url)
        client = HealthServiceStub(await pool.get_connection(url))
        await health.set_serving_status(HealthCheckResponseServingStatus.SERVING)
        response = await client.check(HealthCheckRequest(service="orbit"))
        assert response.status == ServingStatus.SERVING

        await pool.cleanup_idle_connections(timedelta(seconds=600))
        stats: PoolStats = await pool.get_stats()
        assert (stats.total_connections, stats.total_requests, stats.total_errors) == (1, 1, 0)
        print(f"Avg Latency: {stats.average_latency_ms}ms")

        watch = client.watch(HealthCheckRequest(service="orbit"))
        assert (await anext(watch)).status == ServingStatus.SERVING
        await health.set_serving_status(ServingStatus.NOT_SERVING)
        health.state.close()
        assert [int(change.status) async for change in watch] == [ServingStatus.NOT_SERVING]
        await pool.cleanup_idle_connections(timedelta(0))
        assert (await pool.get_stats()).total_connections == 0


async def transactions(url: str, participant: Participant) -> None:
    """gRPC Transaction Sender; Actor Invocation Flow; Broadcast Optimization; Monitoring; Integration Tests."""
    sender = GrpcTransactionMessageSender(NODE, Resolver(url), TransportConfig())
    await sender.start_background_tasks()
    await sender.send_message(ACCOUNT, PREPARE)
    targets = [AddressableReference("Counter", StringKey(f"counter-{number}")) for number in (1, 2, 3)]
    await sender.broadcast_message(targets, Commit(transaction_id=TRANSACTION))
    assert participant.messages == [PREPARE] + [Commit(TRANSACTION)] * 3
    assert (await sender.get_stats()).total_requests == 2
    await sender.close()


async def outcome_of_sending(url: str, config: TransportConfig) -> Status | str:
    """Error Types; Error Handling Patterns."""
    async with GrpcTransactionMessageSender(NODE, Resolver(url), config) as sender:
        try:
            await sender.send_message(ACCOUNT, PREPARE)
        except (NetworkError, TimeoutError):
            return "failed after retries"
        except (ClusterError, InternalError, ConfigurationError):
            raise
        except OrbitError as error:
            return error.code
    return Status.OK


async def failures() -> None:
    """Retry Logic; Retry Classification; Message Size Limits."""
    refusals: list[OrbitError] = [Unavailable("not yet") for _ in range(4)]
    refusals.append(PermissionDenied("never"))

    def refuse(call: ServerCall) -> bool:
        raise refusals.pop(0)

    config = TransportConfig(retry_attempts=3, retry_backoff_initial=timedelta(milliseconds=1))
    async with Server([OrbitTransactionService(PEER)], guard=refuse) as server:
        await server.start("127.0.0.1:0")
        url = f"http://127.0.0.1:{server.port}"
        assert await outcome_of_sending(url, config) == "failed after retries"
        assert await outcome_of_sending(url, config) == Status.PERMISSION_DENIED
        assert await outcome_of_sending(url, TransportConfig(max_message_size=16)) == Status.RESOURCE_EXHAUSTED


async def raft() -> None:
    """Setup; Integration with Raft Consensus; Setting Up a Complete Node; Dynamic Node Management; Error Recovery."""
    first = RaftConsensus(NODE, [NODE, PEER], RaftConfig(), store=MemoryLogStore())
    second = RaftConsensus(PEER, [NODE, PEER], RaftConfig(), store=MemoryLogStore())
    first_server = await start_raft_server(first, "127.0.0.1:0")
    second_server = await start_raft_server(second, "http://127.0.0.1:0")
    addresses = {NODE: f"http://{first_server.address}"}
    first_transport = GrpcRaftTransport(NODE, addresses, timedelta(seconds=5), timedelta(seconds=10))
    second_transport = GrpcRaftTransport(PEER, addresses, timedelta(seconds=5), timedelta(seconds=10))
    async with first_server, second_server, first_transport, second_transport, first, second:
        await first_transport.update_node_address(PEER, f"http://{second_server.address}")
        await first.start(first_transport)
        await second.start(second_transport)
        await first.read()  # needs a leader, and so both nodes
        assert first.get_current_term() > 0
    async with RaftConsensus(NODE, [NODE], RaftConfig(), store=MemoryLogStore()) as alone:
        await alone.start(OwnTransport())
        await alone.read()
        assert alone.is_leader()


async def main() -> None:
    logging.basicConfig(level=logging.INFO)  # Tracing Integration
    converters()
    health = OrbitHealthService()
    participant = Participant()
    transaction_service = OrbitTransactionService(PEER)
    transaction_service.set_default_handler(participant)
    async with Server([OrbitConnectionService(PEER, Echo()), health, transaction_service]) as server:
        await server.start("127.0.0.1:0")
        url = f"http://127.0.0.1:{server.port}"
        await connection_service(url)
        await pool_and_health(url, health)
        await transactions(url, participant)
    await failures()
    await raft()


asyncio.run(main())

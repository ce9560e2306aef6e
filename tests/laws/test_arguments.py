"""An argument of the wrong kind works, or gets an error that names the argument and the expected kind.

Each function in USES is a correct program, whose parameters are the arguments that it passes to the library. The test
replaces one argument at a time.
"""

import inspect
import re
from collections import UserString
from contextlib import closing, nullcontext
from dataclasses import asdict
from decimal import Decimal
from fractions import Fraction
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock

import pytest

import orbit_lite
from orbit_lite import (
    AddressableReference,
    BalancedChannel,
    Channel,
    Commit,
    ConnectionPool,
    GrpcRaftTransport,
    GrpcTransactionMessageSender,
    NodeId,
    NodeIdConverter,
    OrbitError,
    OrbitHealthService,
    Prepare,
    RaftConsensus,
    RetryConfig,
    Server,
    ServingStatus,
    StringKey,
    TransactionId,
    TransportConfig,
    start_raft_server,
)
from orbit_lite.codec import CodecLimits
from orbit_lite.rpc import BreakerConfig, ServerApp
from orbit_lite.services import OrbitTransactionService
from orbit_lite.storage import MemoryLogStore
from orbit_proto.orbit.shared import HealthCheckRequest, HealthServiceStub

NODE = NodeId("a")
PEER = NodeId("b")
KEY = StringKey("1")
ACTOR = AddressableReference("Account", KEY)
COMMIT = Commit(TransactionId.new(NODE))
REQUEST = HealthCheckRequest("orbit")
WRONG = ["text", 1.5, {"a": 1}, ["text"], CodecLimits(), OrbitHealthService, REQUEST]
#: Text is the right kind for these arguments.
TEXTS = {"host", "port", "url", "endpoint", "address"}


async def channel(
    at, *, host="127.0.0.1", port=None, config=None, ssl=None, metadata=None, interceptors=(), tracing=None
):
    options = {"config": config, "ssl": ssl, "metadata": metadata, "interceptors": interceptors, "tracing": tracing}
    async with Channel(host, port or at.port, **options) as made:
        await HealthServiceStub(made).check(REQUEST)


async def from_url(at, *, url=None):
    async with Channel.from_url(url or at.addresses[0]) as made:
        await made.connect()


async def stub(at, *, channel=None, request=REQUEST, timeout=None, deadline=None, metadata=None):
    async with Channel(at.addresses[0]) as made:
        await HealthServiceStub(channel or made).check(request, timeout=timeout, deadline=deadline, metadata=metadata)


async def stream(at, *, channel=None, request=REQUEST):
    async with Channel(at.addresses[0]) as made:
        assert [reply async for reply in HealthServiceStub(channel or made).watch(request)]


async def pool(at, *, config=None, retry=None, pool=None, breaker=None, ssl=None, interceptors=(), endpoint=None):
    async with ConnectionPool(
        config, retry=retry, pool=pool, breaker=breaker, ssl=ssl, interceptors=interceptors
    ) as made:
        await HealthServiceStub(await made.get_connection(endpoint or at.addresses[0])).check(REQUEST)


async def balanced(at, *, retry=None, pool=None):
    async with BalancedChannel(at.addresses[0], retry=retry, pool=pool) as made:
        await HealthServiceStub(made).check(REQUEST)


async def server(at, *, handlers=None, config=None, guard=None, interceptors=(), tracing=None, ssl=None):
    handlers = handlers or [OrbitHealthService()]
    async with Server(handlers, config=config, guard=guard, interceptors=interceptors, tracing=tracing) as made:
        await made.start("127.0.0.1:0", ssl=ssl)
        await stub(made, timeout=20)


async def app(at, *, services=None, guard=None, interceptors=()):
    await server(at, handlers=ServerApp(services or [OrbitHealthService()], guard=guard, interceptors=interceptors))


async def health(at, *, state=None, status=ServingStatus.SERVING):
    service = OrbitHealthService(state)
    service.set_serving_status(status)
    await service.check(REQUEST)


async def sender(
    at, *, node_id=NODE, node_resolver=None, config=None, pool=None, target=ACTOR, targets=(ACTOR,), message=COMMIT
):
    resolver = SimpleNamespace(resolve_node=AsyncMock(return_value=at.addresses[0]), resolve_addressable=AsyncMock())
    async with GrpcTransactionMessageSender(node_id, node_resolver or resolver, config, pool=pool) as made:
        await made.send_message(target, message)
        (await made.broadcast_message(targets, message)).raise_for_failures()


async def values(at, *, key=KEY, transaction_id=COMMIT.transaction_id, operations=(), timeout=1):
    orbit_lite.AddressableReferenceConverter.to_proto(AddressableReference("Account", key))
    orbit_lite.TransactionMessageConverter.to_proto(Prepare(transaction_id, operations, timeout))


async def raft(at, *, node_id=NODE, cluster_nodes=(NODE, PEER), config=None, store=None, machines=None, transport=None):
    node = RaftConsensus(node_id, cluster_nodes, config, store=store or MemoryLogStore(), machines=machines)
    async with GrpcRaftTransport(NODE, {}) as made, node:
        await node.start(transport or made)


async def raft_transport(at, *, node_addresses=None, pool=None):
    await GrpcRaftTransport(NODE, node_addresses or {}, pool=pool).close()


async def raft_server(at, *, consensus=None, address="127.0.0.1:0", services=()):
    node = consensus or RaftConsensus(NODE, [NODE], store=MemoryLogStore())
    await (await start_raft_server(node, address, services=services)).close()


USES = [
    channel,
    from_url,
    stub,
    stream,
    pool,
    balanced,
    server,
    app,
    health,
    sender,
    values,
    raft,
    raft_transport,
    raft_server,
]


@pytest.fixture
async def at():
    """A running server."""
    transactions = OrbitTransactionService(NODE)
    transactions.set_default_handler(AsyncMock())
    service = OrbitHealthService()
    service.state.close()  # so that a watch ends
    async with Server([service, transactions]) as made:
        await made.start("127.0.0.1", 0)
        yield made


def is_clear(error, name):
    text = " ".join([str(error), *getattr(error, "__notes__", ())])
    has_both = name in text and re.search("must be|expected|is not a Key", text)
    return has_both and isinstance(error, TypeError | ValueError | OrbitError)


@pytest.mark.parametrize(
    ("use", "name"), [(use, name) for use in USES for name in [*inspect.signature(use).parameters][1:]]
)
async def test_a_wrong_argument_works_or_is_named(at, use, name):
    await use(at)
    unclear = []
    for wrong in WRONG[1:] if name in TEXTS else WRONG:
        if name == "guard" and callable(wrong):
            continue
        try:
            await use(at, **{name: wrong})
        except Exception as error:  # noqa: BLE001  # the law judges it
            if not is_clear(error, name):
                unclear.append(f"{type(wrong).__name__}: {error!r}")
    assert not unclear, unclear


@pytest.mark.parametrize("direction", ["to_proto", "from_proto"])
@pytest.mark.parametrize("name", [name for name in orbit_lite.__all__ if re.search("(?<!Text)Converter$", name)])
def test_a_converter_says_what_it_expects(name, direction):
    unclear = []
    for wrong in [*WRONG[1:], None, NODE]:
        try:
            getattr(getattr(orbit_lite, name), direction)(wrong)
        except Exception as error:  # noqa: BLE001  # the law judges it
            if not is_clear(error, ""):
                unclear.append(f"{type(wrong).__name__}: {error!r}")
    assert not unclear, unclear


async def test_the_usual_slips_get_their_remedy(at):
    async with ConnectionPool() as made:
        with closing(made.get_connection(at.addresses[0])) as unawaited, pytest.raises(TypeError, match="`await`"):
            await stub(at, channel=unawaited)
        with pytest.raises(TypeError, match=r"pool\.channel\(address\), not ConnectionPool"):
            await stub(at, channel=made)
    with pytest.raises(TypeError, match="an instance of a service, not the class OrbitHealthService"):
        Server([OrbitHealthService])
    with pytest.raises(TypeError, match="an instance of TransportConfig, not the class TransportConfig"):
        ConnectionPool(TransportConfig)
    with pytest.raises(TypeError, match=r"host: must be .* str, not int"):
        await at.start(0)


async def test_stand_ins_mocks_and_generators_pass(at):
    seen = []

    def note(call):
        seen.append(call)
        return nullcontext()

    class Static:
        __mapping__ = staticmethod(OrbitHealthService().__mapping__)

    await server(at, handlers=iter([Static]), interceptors=iter([note]), guard=MagicMock(return_value=True))
    await app(at, services=iter([OrbitHealthService()]), interceptors=iter([note]))
    await channel(at, port=str(at.port), ssl="", interceptors=iter([note]), metadata=iter([("a", "b")]))
    config = type("Settings", (), asdict(TransportConfig()))()
    retry, breaker = SimpleNamespace(**asdict(RetryConfig())), SimpleNamespace(**asdict(BreakerConfig()))
    await pool(at, config=config, retry=retry, breaker=breaker, interceptors=iter([note]))
    assert len(seen) == 4

    await stub(at, channel=SimpleNamespace(unary_unary=AsyncMock()), request=MagicMock())
    assert not Channel(MagicMock(), MagicMock()).is_connected
    assert HealthServiceStub(None).channel is None
    await GrpcTransactionMessageSender(NODE, object()).close()
    assert NodeIdConverter.to_proto(SimpleNamespace(key="a", namespace="default")) == NodeIdConverter.to_proto(NODE)
    async with RaftConsensus(NODE, iter([NODE]), store=MemoryLogStore()) as node:
        await node.start(None)
        assert node.get_cluster_nodes() == [NODE]


@pytest.mark.parametrize("number", [float, Decimal, Fraction])
async def test_a_port_may_be_any_whole_number(at, number):
    await channel(at, port=number(at.port))
    await channel(at, host="localhost", port=number(at.port))
    with pytest.raises(TypeError, match="port: must be"):
        await channel(at, port=number(at.port + 0.5))


async def test_the_class_of_a_config_is_refused_and_a_stand_in_for_text_works(at):
    with pytest.raises(TypeError, match="not the class RetryConfig"):
        ConnectionPool(retry=RetryConfig)
    await raft_server(at, address=UserString("127.0.0.1:0"))


@pytest.mark.parametrize("cls", [Channel, ConnectionPool, BalancedChannel, Server, RaftConsensus])
def test_a_docstring_describes_each_argument(cls):
    names = {name for name in inspect.signature(inspect.unwrap(cls.__init__)).parameters if name[0] != "_"}
    assert names - {"self"} == set(re.findall(r"^    \**(\w+): ", inspect.getdoc(cls), re.MULTILINE)), (
        f"give each argument, and no other name, a line under `Args:` in the docstring of {cls.__name__}"
    )

"""Actors, their systems and their streams, as f0ac31c had them."""

import asyncio
import datetime

import pytest

import orbit_lite.actors
import orbit_lite.services
from orbit_lite import AddressableReference, ConnectionLost, NodeId, OrbitClient, OrbitNode, TimeoutError, actor
from orbit_lite.actors import ActorConfig, ActorRef, ActorRegistry, ActorSystem, parse_arguments
from orbit_lite.cli.demo.bank import Account
from orbit_lite.directory import AnnouncedDirectory, Placement
from orbit_lite.errors import ConfigurationError, LeaseExpired
from orbit_lite.model import InvocationRequest
from orbit_lite.records import Journal, LoneLog, RecordsMachine
from orbit_lite.rpc import Channel, ConnectionPool, Server
from orbit_lite.services import InvocationStream, OrbitConnectionService, PeerStreams

HERE, THERE = NodeId("here"), NodeId("there")


@actor("Counter")
class Counter:
    count = 0

    async def add(self, amount):
        self.count += amount
        return {"count": self.count}

    async def add_to(self, key):
        return await self.context.actor(addressable_type="Counter", key=key).invoke("add", 1)


def request(method="add", arguments="[2]"):
    return InvocationRequest(AddressableReference.of("Counter", "a"), method, arguments)


async def test_actor_and_register_take_their_old_keywords(deprecated):
    node = OrbitNode(port=0)
    with deprecated("pass the class by position"):
        assert node.register(cls=Counter) is Counter
        assert ActorRegistry().register(cls=Counter).name == "Counter"
    async with node, OrbitClient(node.url) as client:
        with deprecated("addressable_type"):
            assert await node.actor(addressable_type="Counter", key="a").invoke("add", 1) == {"count": 1}
            assert await client.actor(addressable_type="Counter", key="b").invoke("add_to", "a") == {"count": 2}
        with pytest.raises(TypeError, match="needs an actor's class"):
            node.actor()


async def test_calls_may_have_no_time_limit(deprecated):
    with deprecated('write a duration, such as "30d"'):
        config = ActorConfig(invocation_timeout=None)

        @actor("Patient", invocation_timeout=None)
        class Patient(Counter):
            pass

    assert config.invocation_timeout == 366 * 86_400
    async with OrbitNode(port=0, actor_system=config, actors=[Patient]) as node, OrbitClient(node.url) as client:
        assert await client.actor("Patient", "a").invoke("add", 1) == {"count": 1}
        assert await node.actor("Patient", "a").invoke("add", 1) == {"count": 2}


async def test_an_annotation_that_cannot_be_used_lets_json_pass_and_the_others_still_count(deprecated, caplog):
    @actor("Loose")
    class Loose:
        async def put(self, row: "OnlyForTypeCheckers", number: complex, day: datetime.date):  # noqa: F821
            return [row, number, day.year]

    with deprecated("name 'OnlyForTypeCheckers' is not defined", "annotation of 'number'"):
        node = OrbitNode(port=0, actors=[Loose])
    assert "the annotation of 'row' is ignored: actor Loose: put" in caplog.text
    async with node:
        assert await node.actor("Loose", "a").invoke("put", {"a": 1}, 2, "2026-01-31") == [{"a": 1}, 2, 2026]


class Hosts:
    def __init__(self, *nodes):
        self.nodes = nodes

    def hosts_of(self, addressable_type):
        return self.nodes


class Invoker:
    async def invoke(self, node_id, request, *, attempts=0, timeout=None):
        assert parse_arguments(request.arguments) == [1]
        assert "type_name" in request.arguments
        return "12"  # a text, although it could be read as a number


def system(**old):
    registry = ActorRegistry()
    registry.register(Counter)
    return ActorSystem(HERE, registry=registry, invoker=Invoker(), **old)


async def test_a_system_places_actors_among_its_hosts_and_gives_values(deprecated):
    with deprecated("pass one directory="):
        assert orbit_lite.actors.Placement is Placement
        assert "hosts_of" in dir(orbit_lite.actors.Hosts)
        old = system(hosts=(hosts := Hosts(HERE)), placement=Placement({"Counter:far": THERE}))
    async with old:
        assert await old.ref("Counter", "a").invoke("add", 1) == {"count": 1}
        assert await old.handle(request(), source=None) == {"count": 3}
        assert await old.ref("Counter", "far").invoke("add", 1) == "12"
        hosts.nodes = (THERE,)
        assert await old.ref("Counter", "a").invoke("add", 1) == "12"
        assert old.count() == 0


async def test_a_system_runs_actors_under_the_epochs_of_its_homes(deprecated):
    with deprecated("homes="):

        class Homes(orbit_lite.actors.Homes):
            epoch = 1

            def epoch_of(self, reference):
                return self.epoch

            async def resolve_addressable(self, addressable):
                return HERE

        old = system(hosts=Hosts(), homes=(homes := Homes()))
    async with old:
        counter = old.ref("Counter", "a")
        assert [await counter.invoke("add", 1) for _ in range(2)] == [{"count": 1}, {"count": 2}]
        homes.epoch = 2
        assert await counter.invoke("add", 1) == {"count": 1}
        homes.epoch = None
        with pytest.raises(LeaseExpired):
            await counter.invoke("add", 1)


async def test_a_caller_needs_only_invoke():
    class Caller:
        async def invoke(self, reference, method, args, *, timeout=None):
            return [method, *args]

    assert await ActorRef(Caller(), request().reference).invoke("add", 1) == ["add", 1]


class Handler:
    def __init__(self, *results):
        self.results = list(results)
        self.may_answer = asyncio.Event()
        self.may_answer.set()

    async def handle(self, request, *, source, attempts=0, timeout=None):
        await self.may_answer.wait()
        return self.results.pop(0)


@pytest.fixture
async def connect():
    ends = []

    async def connect(handler):
        server = Server([OrbitConnectionService(THERE, handler)])
        await server.start("127.0.0.1", 0)
        ends.extend((server, Channel("127.0.0.1", server.port)))
        return ends[-1]

    yield connect
    for end in reversed(ends):
        end.close()
        await end.wait_closed()


async def test_a_handler_may_return_values_and_a_call_without_timeout_gets_them(connect, deprecated):
    stream = InvocationStream(await connect(Handler("hello", "12", None, [1])))
    with deprecated("return its JSON text", "pass timeout="):
        assert [await stream.invoke(request()) for _ in range(4)] == ["hello", "12", None, [1]]
    await stream.close()


class TextHandler(Handler):
    async def handle(self, request, **options) -> str:
        return await super().handle(request, **options)


class OptionalTextHandler(Handler):
    async def handle(self, request, **options) -> str | None:
        return await super().handle(request, **options)


@pytest.mark.parametrize(("handler", "slip"), [(Handler, None), (TextHandler, "a"), (OptionalTextHandler, "a")])
async def test_a_slip_in_the_first_result_changes_no_later_reply(connect, deprecated, handler, slip):
    stream = InvocationStream(await connect(handler(slip, "[5]")))
    with deprecated("return its JSON text"):
        await stream.invoke(request(), timeout=30)
    assert await stream.invoke(request(), timeout=30) == "[5]"
    await stream.close()


@pytest.mark.parametrize("handler", [Handler, TextHandler])
@pytest.mark.parametrize(("slip", "text"), [(None, "null"), ("a", '"a"'), ("", '""'), ({}, "{}")])
async def test_one_slip_of_a_handler_changes_no_later_reply(connect, deprecated, handler, slip, text):
    stream = InvocationStream(await connect(handler("[5]", slip, "[5]")))
    with deprecated("return its JSON text"):
        assert [await stream.invoke(request(), timeout=30) for _ in range(3)] == ["[5]", text, "[5]"]
    await stream.close()


async def test_a_handler_that_returns_text_is_left_alone(connect):
    stream = InvocationStream(await connect(Handler('"hello"', "12")))
    assert [await stream.invoke(request(), timeout=30) for _ in range(2)] == ['"hello"', "12"]
    await stream.close()


@pytest.mark.usefixtures("idle_time")
async def test_a_stream_has_a_config_and_counts_late_answers(connect, deprecated):
    handler = Handler("1", "2", "3")
    channel = await connect(handler)
    with deprecated("InvocationStream(config=)", "InvocationStream.info", "InvocationStream.abort"):
        config = orbit_lite.services.StreamConfig(request_timeout=0.05, max_in_flight=7)
        assert [config.backoff(failures, 1.0) for failures in (1, 2, 3, 99)] == [0.0, 0.1, 0.2, 1.0]
        with pytest.raises(ConfigurationError, match="max_waiting"):
            orbit_lite.services.StreamConfig(max_waiting=0)
        stream = InvocationStream(channel, config=config)
        assert (stream.config, await stream.info()) == (config, THERE)
        assert await stream.invoke(request(), timeout=30) == 1
        handler.may_answer.clear()
        with pytest.raises(TimeoutError, match=r"0\.05 s"):
            await stream.invoke(request())
        handler.may_answer.set()
        assert await stream.invoke(request(), timeout=30) == 3
        assert (stream.late_answers, stream.stray_answers) == (1, 0)
        stream.abort()
        with pytest.raises(ConnectionLost):
            await stream.invoke(request())
    await stream.close()


async def test_peer_streams_take_a_stream_config_and_give_values(deprecated):
    async with OrbitNode(port=0, node_id=THERE, actors=[Counter]) as node, ConnectionPool() as pool:
        resolver = AnnouncedDirectory(HERE, seeds={THERE: node.url})
        with deprecated("pass an ActorConfig"):
            peers = PeerStreams(HERE, resolver, pool, orbit_lite.services.StreamConfig())
        assert await peers.invoke(THERE, request()) == {"count": 2}
        await peers.close()


async def test_records_need_no_read_for_a_plain_state():
    class OldRecords:
        def __getattr__(self, name):
            if name == "read":
                raise AttributeError(name)
            return getattr(journal, name)

    machine, registry = RecordsMachine(), ActorRegistry()
    journal = Journal(LoneLog(machine), machine, name="old", clock=lambda: 0)
    registry.register(Account)
    async with OrbitNode(port=0, actors=[Account]) as node:
        own = ActorSystem(node.node_id, registry=registry, invoker=None, directory=node.directory, records=OldRecords())
        async with own:
            assert [await own.ref("Account", "a").invoke("credit", 2) for _ in range(2)] == [2, 4]
    assert machine.counts().records == 1
    await journal.close()
    machine.close()


async def test_the_deadlock_detector_has_its_old_name(deprecated):
    async with OrbitNode(port=0) as node:
        with deprecated("use .deadlocks"):
            assert node.actors.circles is node.actors.deadlocks

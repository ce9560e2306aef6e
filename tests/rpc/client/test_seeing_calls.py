"""What a client shows of its calls: a line in the log for each attempt, and grpclib's events."""

# ruff: noqa: F811  # the fixture `serve` is imported

import asyncio
import inspect
import logging
from contextlib import asynccontextmanager

import pytest
from betterproto.lib.google.protobuf import StringValue
from grpclib import events

import orbit_lite.grpcio as grpc
from orbit_lite.codec import ServiceStub
from orbit_lite.errors import ConnectError
from orbit_lite.rpc import (
    BalancedChannel,
    BlockingChannel,
    Channel,
    ConnectionPool,
    DeadlineExceeded,
    NotFound,
    TransportConfig,
    current_call,
)
from tests.helpers.loopback import closed_port
from tests.rpc.client.blocking_echo import PATIENCE, EchoStub
from tests.rpc.client.flaky import IDEMPOTENT, QUICK, Flaky, serve, service_config  # noqa: F401

LOGGER = "orbit_lite.calls.client"
SAY = "/test.Echo/Say"
RETRYING = ["pool", "balanced", "blocking pool", "blocking balanced"]
CHANNELS = ["channel", "blocking", "hedged", *RETRYING]
KINDS = ["say", "count", "join", "chat"]


class OurStub(ServiceStub, EchoStub):
    """Takes the fast path, as a stub from `orbit-lite generate` does."""


@asynccontextmanager
async def opened(name, address, config=QUICK, **options):
    if name.startswith("blocking"):
        retry = IDEMPOTENT if name in RETRYING else None
        target = [address] if name == "blocking balanced" else address
        async with BlockingChannel(target, config=config, retry=retry, **options) as channel:
            yield channel
    elif name == "channel":
        async with Channel(address, **options) as channel:
            yield channel
    else:
        hedging = service_config(hedgingPolicy={"maxAttempts": 2, "hedgingDelay": "600s"}) if name == "hedged" else None
        async with ConnectionPool(config, retry=IDEMPOTENT, **options) as pool:
            yield (
                pool.channel(address) if name == "pool" else BalancedChannel(address, pool=pool, service_config=hedging)
            )


async def ask(channel, kind="say", text="1", stub=OurStub, **options):
    """Make a call, and return the texts of its replies."""
    request = StringValue(text) if kind in ("say", "count") else [StringValue(text)]

    def block():
        result = getattr(channel.stub(stub), kind)(request, **options)
        return [result] if isinstance(result, StringValue) else list(result)

    if isinstance(channel, BlockingChannel):
        replies = await asyncio.to_thread(block)
    else:
        result = getattr(stub(channel), kind)(request, **options)
        replies = [await result] if inspect.isawaitable(result) else [reply async for reply in result]
    return [reply.value for reply in replies]


@pytest.fixture
def lines(caplog):
    """Return a function that takes the lines which were logged since its last call."""
    caplog.set_level(logging.DEBUG, LOGGER)

    def take():
        records = [record for record in caplog.records if record.name == LOGGER]
        caplog.clear()
        return records

    return take


@asynccontextmanager
async def sign(call):
    call.metadata = [*call.metadata.items(), ("signed", "sesame")]
    yield


# ---------------------------------------------------------------- the log


@pytest.mark.parametrize("interceptors", [(), (sign,)], ids=["plain", "intercepted"])
@pytest.mark.parametrize("stub", [OurStub, EchoStub])
@pytest.mark.parametrize("name", CHANNELS)
async def test_each_call_has_one_line_with_names_and_without_values(serve, lines, name, stub, interceptors):
    address = await serve(Flaky())
    async with opened(name, address, metadata={"authorization": "sesame"}, interceptors=interceptors) as channel:
        for kind in ["say", *KINDS]:  # the first call dials
            await ask(channel, kind, stub=stub, metadata={"user": "sesame"})
            [line] = lines()
            assert (line.method, line.status, line.peer) == (f"/test.Echo/{kind.title()}", "OK", f"http://{address}")
            assert line.getMessage().endswith(f"metadata [authorization, user{', signed' * len(interceptors)}]")
            assert "sesame" not in str(vars(line))
        with pytest.raises(NotFound):
            await ask(channel, text="fail", stub=stub)
        assert [line.status for line in lines()] == ["NOT_FOUND"]


@pytest.mark.parametrize("interceptors", [(), (sign,)], ids=["plain", "intercepted"])
async def test_a_call_that_gets_no_answer_has_a_line_with_its_whole_duration(serve, lines, interceptors):
    service = Flaky()
    async with Channel(await serve(service), interceptors=interceptors) as channel:
        await channel.connect()
        waiting = asyncio.create_task(ask(channel, text="wait"))
        assert await asyncio.to_thread(service.waiting.wait, PATIENCE)
        waiting.cancel()
        await asyncio.wait([waiting])
        with pytest.raises(DeadlineExceeded):
            await ask(channel, text="wait", timeout=0.05)
    cancelled, expired = lines()
    assert (cancelled.status, expired.status) == ("CANCELLED", "DEADLINE_EXCEEDED")
    assert expired.duration_ms >= 40


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("name", ["pool", "balanced"])
async def test_each_attempt_has_a_line(serve, lines, name, kind):
    async with opened(name, await serve(Flaky(failures=1))) as channel:
        await ask(channel, kind)
    assert [line.status for line in lines()] == ["UNAVAILABLE", "OK"]


@pytest.mark.parametrize("kind", ["say", "count", "join"])
@pytest.mark.parametrize("name", ["channel", "pool", "balanced"])
async def test_a_call_that_finds_no_server_has_a_line(lines, name, kind):
    with closed_port() as down:
        async with opened(name, f"127.0.0.1:{down.getsockname()[1]}", TransportConfig(retry_attempts=0)) as channel:
            with pytest.raises(ConnectError):
                await ask(channel, kind)
    assert [line.status for line in lines()] == ["UNAVAILABLE"]


async def test_the_drop_in_logs_its_calls(serve, lines):
    async with grpc.aio.insecure_channel(await serve(Flaky())) as channel:
        say = channel.unary_unary(SAY, bytes)
        for text in "a", "b", "fail":
            await say(StringValue(text), metadata=[("user", "sesame")]).code()
    assert [(line.status, line.getMessage().endswith("[user]")) for line in lines()] == [
        ("OK", True),
        ("OK", True),
        ("NOT_FOUND", True),
    ]


async def test_nothing_is_logged_above_debug(serve, caplog):
    caplog.set_level(logging.INFO, LOGGER)
    async with Channel(await serve(Flaky())) as channel:
        await ask(channel)
    assert not [record for record in caplog.records if record.name == LOGGER]


# ---------------------------------------------------------------- grpclib's listeners

EVENTS = ["SendRequest", "SendMessage", "RecvInitialMetadata", "RecvMessage", "RecvTrailingMetadata"]


class Watchful(Flaky):
    def __init__(self, failures=0):
        super().__init__(failures)
        self.names = []

    def _flaky(self, handler):
        flaky = super()._flaky(handler)

        async def handle(call):
            self.names.append([name for name in current_call().metadata if not name.startswith("grpc-")])
            await flaky(call)

        return handle


def listen_to(channel):
    """Add listeners that change the metadata and each message, and return the list of the events' names."""
    seen = []

    async def note(event):
        seen.append(type(event).__name__)
        if isinstance(event, events.SendRequest):
            event.metadata.add("via", "listener")
        elif isinstance(event, events.SendMessage):
            event.message = StringValue(event.message.value.replace("x", "1"))
        elif isinstance(event, events.RecvMessage):
            event.message = StringValue(f"<{event.message.value}>")

    for name in EVENTS:
        events.listen(channel, getattr(events, name), note)
    return seen


@pytest.mark.parametrize("stub", [OurStub, EchoStub])
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("name", CHANNELS)
async def test_listeners_see_and_change_each_call(serve, name, kind, stub):
    service = Watchful()
    async with opened(name, await serve(service)) as channel:
        await ask(channel, stub=stub)
        seen = listen_to(channel)
        assert await ask(channel, kind, "x", stub) == ["<0>" if kind == "count" else "<1>"]
    assert seen == EVENTS
    assert service.names == [[], ["via"]]


@pytest.mark.parametrize("stub", [OurStub, EchoStub])
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("name", ["pool", "balanced"])
async def test_a_retry_has_the_changes_of_listeners_and_interceptors_once(serve, name, kind, stub):
    service = Watchful(failures=1)
    async with opened(name, await serve(service), interceptors=[sign]) as channel:
        seen = listen_to(channel)
        assert await ask(channel, kind, "x", stub) == ["<0>" if kind == "count" else "<1>"]
    assert seen[-3:] == EVENTS[-3:]
    assert service.names == [["signed", "via"]] * 2


async def test_listeners_belong_to_their_channel_and_to_those_that_it_picks(serve):
    service = Watchful()
    address = await serve(service)
    async with ConnectionPool() as pool:
        balanced = BalancedChannel(address, pool=pool)
        listen_to(balanced)
        listen_to(pool.channel(address))
        for channel in await balanced.pick(), pool.channel(address), BalancedChannel(address, pool=pool):
            await ask(channel)
    assert service.names == [["via"], [], []]

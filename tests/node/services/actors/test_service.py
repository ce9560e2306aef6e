"""orbit.lite.Actors: one gRPC call for each call of an actor, passed on as bytes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from typing import Any

import pytest

from orbit_lite import codec
from orbit_lite.actors.wire.calls import read_result, write_call
from orbit_lite.errors import (
    AddressableNotFound,
    AuthenticationError,
    ConnectError,
    DrainingError,
    Executed,
    InvocationFailed,
    OrbitError,
    Status,
)
from orbit_lite.model import AddressableReference, InvocationRequest, JsonText, NodeId
from orbit_lite.model.ports import PassOn, Sink
from orbit_lite.node.services.actors.peer import ActorPeer
from orbit_lite.rpc import (
    Channel,
    Deadline,
    DeadlineExceeded,
    Metadata,
    Unavailable,
    Unimplemented,
    current_call,
    deadline_scope,
)
from orbit_lite.services import ActorsService
from orbit_proto.orbit import lite
from tests import needs
from tests.helpers.waiting import until

pytestmark = [pytest.mark.pypy, pytest.mark.quick]

HERE, THERE = NodeId("n1"), NodeId("n2")


class Host:
    """Runs calls of type Here, and passes all others on."""

    def __init__(self) -> None:
        self.seen: list[tuple[InvocationRequest, int]] = []
        self.passed: list[tuple[NodeId, bytes, int, Metadata | None]] = []
        self.was_cancelled = asyncio.Event()

    def run_at_once(self, *_: object) -> None:
        """Leave all calls to `handle`."""

    pass_on_at_once = run_at_once

    async def handle(
        self,
        request: InvocationRequest,
        *,
        source: NodeId | None,
        attempts: int = 0,
        timeout: float | None = None,
        pass_on: PassOn | None = None,
        sink: Sink | None = None,
    ) -> JsonText:
        self.seen.append((request, attempts))
        if request.reference.addressable_type != "Here":
            assert pass_on is not None
            return await pass_on(THERE, attempts + 1, 30.0 if timeout is None else timeout)
        match request.method:
            case "echo":
                return request.arguments
            case "count":
                assert sink is not None
                for number in range(3):
                    await sink(str(number))
                return "null"
            case "wait":
                assert timeout is not None
                try:
                    await asyncio.Event().wait()
                finally:
                    self.was_cancelled.set()
            case "fail":
                raise InvocationFailed.of("fail", "Here", "no funds")
            case "refuse":
                raise InvocationFailed("no such method", code=Status.UNIMPLEMENTED, executed=Executed.NO)
            case "lost":
                raise ConnectError("cannot connect", peer="http://n3:1")
        raise AddressableNotFound("Here:a")

    async def pass_on(
        self, node_id: NodeId, call: bytes, *, attempts: int, timeout: float | None, metadata: Metadata | None = None
    ) -> bytes:
        self.passed.append((node_id, call, attempts, metadata))
        return b"\x0a\x01" + b"7" + b"\x7a\x01x"  # and an unknown field

    async def pass_on_stream(
        self, node_id: NodeId, call: bytes, *, attempts: int, timeout: float | None, metadata: Metadata | None = None
    ) -> AsyncGenerator[bytes, None]:
        for _ in range(2):
            yield await self.pass_on(node_id, call, attempts=attempts, timeout=timeout, metadata=metadata)


@pytest.fixture
def host() -> Host:
    return Host()


@pytest.fixture
async def service(host: Host) -> ActorsService:
    return ActorsService(HERE, host, host)


@pytest.fixture
async def channel(service: ActorsService, connect: Any) -> Channel:
    channel: Channel = await connect(service)
    return channel


async def call(channel: Channel, method: str, **options: Any) -> str:
    request = lite.InvokeRequest(type="Here", key="a", method=method, arguments='["Zoë"]')
    return (await lite.ActorsStub(channel).invoke(request, **options)).value


async def test_any_client_calls_an_actor_by_one_message(channel: Channel) -> None:
    assert await call(channel, "echo") == '["Zoë"]'


async def test_a_request_that_cannot_be_decoded_is_the_callers_fault(channel: Channel, caplog: Any) -> None:
    with pytest.raises(codec.DecodeError) as refused:
        await channel.unary_unary("/orbit.lite.Actors/Invoke", b"\xff\xff", bytes)
    assert refused.value.code.name == "INVALID_ARGUMENT"
    assert "handler failed" not in caplog.text


async def test_a_call_for_another_node_goes_there_as_the_bytes_that_came(channel: Channel, host: Host) -> None:
    request = codec.encode(lite.InvokeRequest(type="There", method="m", forwards=1)) + b"\x7a\x01x"
    reply = await channel.unary_unary(
        "/orbit.lite.Actors/Invoke", request, bytes, metadata={"traceparent": "00-1", "orbit-cluster": "c"}
    )
    assert read_result(reply) == ("7", None)
    assert reply.endswith(b"\x7a\x01x")
    assert host.passed == [(THERE, request, 2, Metadata({"traceparent": "00-1"}))]


@pytest.mark.parametrize(
    ("method", "kind", "executed"),
    [
        ("fail", InvocationFailed, Executed.YES),
        ("refuse", InvocationFailed, Executed.NO),
        ("lost", Unavailable, Executed.NO),
        ("unknown", AddressableNotFound, Executed.NO),
    ],
)
async def test_an_error_keeps_its_class_and_says_whether_the_call_ran(
    channel: Channel, method: str, kind: type[Exception], executed: Executed
) -> None:
    with pytest.raises(kind) as failed:
        await call(channel, method)
    assert failed.value.executed is executed  # type: ignore[attr-defined]  # an OrbitError


class Eager(Host):
    def run_at_once(self, *_: object) -> str:  # type: ignore[override]
        return '"done"'


@needs.fast_paths
async def test_rules_also_hold_for_calls_that_begin_at_once(connect: Any) -> None:
    def allow(actor: str, method: str) -> bool:
        if (actor, method) == ("Here", "secret"):
            raise AuthenticationError("not for you", code=Status.PERMISSION_DENIED)
        return True

    host = Eager()
    channel = await connect(ActorsService(HERE, host, host, allow))
    for _ in range(3):  # the service remembers the names of the first call
        with pytest.raises(AuthenticationError):
            await call(channel, "secret")
    await call(channel, "echo")
    assert await call(channel, "echo") == '"done"'


@needs.fast_paths
async def test_a_draining_node_refuses_calls_that_would_begin_at_once(connect: Any) -> None:
    host = Eager()
    channel = await connect(service := ActorsService(HERE, host, host))
    for _ in range(3):
        await call(channel, "echo")
    service.is_draining = True
    for _ in range(3):
        with pytest.raises(DrainingError):
            await call(channel, "echo")


@needs.fast_paths
async def test_an_error_of_a_call_that_began_at_once_says_whether_it_ran(connect: Any) -> None:
    class Failing(Host):
        def run_at_once(self, *_: object) -> None:
            raise ConnectError("cannot connect", peer="http://n3:1")

    host = Failing()
    channel = await connect(ActorsService(HERE, host, host))
    for _ in range(5):  # the first ones do not begin at once
        with pytest.raises(Unavailable) as failed:
            await call(channel, "lost")
        assert failed.value.executed is Executed.NO


@pytest.mark.parametrize(("method", "call_id"), [("$prepare", ""), ("echo", "@recorded")])
async def test_calls_that_only_nodes_may_make_never_begin_at_once(connect: Any, method: str, call_id: str) -> None:
    host = Eager()
    channel = await connect(ActorsService(HERE, host, host))
    request = lite.InvokeRequest(type="Here", key="a", method=method, arguments="[]", call_id=call_id)
    for _ in range(3):
        with pytest.raises(OrbitError, match="only nodes"):
            await lite.ActorsStub(channel).invoke(request)


async def test_a_call_whose_deadline_has_passed_does_not_begin_at_once() -> None:
    host = Eager()
    service, request = ActorsService(HERE, host, host), write_call(AddressableReference.of("Here", "a"), "echo", "[]")
    await service.invoke(request)  # the service remembers the names
    with deadline_scope(Deadline.after(-1.0)):
        assert read_result(await service.invoke(request))[0] == "[]"


async def test_an_error_names_the_actor_s_method(channel: Channel) -> None:
    request = codec.encode(lite.InvokeRequest(type="Here", key="a", method="fail"))
    with pytest.raises(InvocationFailed) as failed:
        await ActorPeer(channel).invoke(request, timeout=5.0)
    assert failed.value.method == "Here.fail"


async def test_an_unknown_method_of_an_actor_does_not_mean_that_the_node_lacks_the_service(channel: Channel) -> None:
    with pytest.raises(Unimplemented) as failed:
        await call(channel, "refuse")
    assert failed.value.orb_code == InvocationFailed.orb_code


async def test_a_draining_node_refuses_calls_and_says_that_they_did_not_run(
    channel: Channel, service: ActorsService, host: Host
) -> None:
    service.is_draining = True
    with pytest.raises(DrainingError) as refused:
        await call(channel, "echo")
    assert (refused.value.executed, refused.value.code) == (Executed.NO, Status.UNAVAILABLE)
    assert not host.seen


async def test_the_callers_deadline_ends_the_method(channel: Channel, host: Host) -> None:
    timeout = 0.05
    while not host.seen:  # a busy machine may begin too late
        with pytest.raises(DeadlineExceeded):
            await call(channel, "wait", timeout=timeout)
        timeout *= 2
    await host.was_cancelled.wait()


async def test_a_caller_that_gives_up_ends_the_method(channel: Channel, host: Host) -> None:
    calling = asyncio.create_task(call(channel, "wait"))
    await until(lambda: host.seen, every=0.001)
    assert not host.was_cancelled.is_set()
    calling.cancel()
    await host.was_cancelled.wait()
    assert (calling.cancelled(), len(host.seen)) == (True, 1)


@pytest.mark.parametrize(("type_", "values"), [("Here", ["0", "1", "2"]), ("There", ["7", "7"])])
async def test_a_method_that_gives_many_values_sends_each(channel: Channel, type_: str, values: list[str]) -> None:
    replies = lite.ActorsStub(channel).stream(lite.InvokeRequest(type=type_, key="a", method="count"))
    assert [reply.value async for reply in replies] == values


async def test_the_method_sees_the_callers_metadata(connect: Any, host: Host) -> None:
    found: list[Any] = []

    class Looking(Host):
        async def handle(self, request: InvocationRequest, **options: Any) -> JsonText:
            context = current_call()
            assert context is not None
            found.append(context.metadata.get("traceparent"))
            return "null"

    channel = await connect(ActorsService(HERE, Looking(), host))
    await call(channel, "m", metadata={"traceparent": "00-1"})
    assert found == ["00-1"]

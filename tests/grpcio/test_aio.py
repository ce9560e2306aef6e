"""The API for asyncio."""

import asyncio
import copy

import pytest

pytestmark = pytest.mark.quick


async def echo(request, context):
    return request


async def spell(request, context):
    for letter in request:
        yield bytes([letter])


async def join(requests, context):
    return b"".join([request async for request in requests])


async def mirror(requests, context):
    while request := await context.read():
        await context.write(request)


@pytest.fixture(params=["plain", "intercepted"])
def around(request, implementations):
    """No interceptors, or two for each shape that change nothing."""

    async def intercept(self, continuation, details, request):
        return await continuation(details, request)

    def make(shape):
        base = getattr(implementations[0].aio, f"{shape.title().replace('_', '')}ClientInterceptor")
        return type("Pass", (base,), {f"intercept_{shape}": intercept})()

    shapes = ["unary_unary", "unary_stream", "stream_unary", "stream_stream"] * 2
    return None if request.param == "plain" else list(map(make, shapes))


async def test_messages_pass_in_all_four_shapes(aio, around):
    method, messages = await aio.method(echo, around=around), [b"", b"a", b"b" * 300_000]
    for _ in range(3):
        assert await asyncio.gather(*map(method, messages)) == messages
    call = (await aio.method(spell, "unary_stream", around))(b"ab" * 20)
    assert [reply async for reply in call] == [b"a", b"b"] * 20
    assert isinstance(call, aio.client.aio.UnaryStreamCall)
    method = await aio.method(join, "stream_unary", around)
    assert await method(spell(b"ab", None)) == await method([b"a", b"b"]) == b"ab"
    with pytest.raises(aio.client.aio.UsageError):
        await method([b"a"]).write(b"b")
    call = (await aio.method(mirror, "stream_stream", around))()
    await call.wait_for_connection()
    for message in b"a", b"b":
        await call.write(message)
        assert await call.read() == message
    await call.done_writing()
    assert await call.read() is aio.client.aio.EOF
    assert ((await call.code()).name, call.done(), call.cancel()) == ("OK", True, False)
    with pytest.raises(asyncio.InvalidStateError):
        await call.write(b"c")


async def test_a_call_has_the_metadata_and_status_of_its_handler(aio, around):
    async def handler(request, context):
        await context.send_initial_metadata([("a", dict(context.invocation_metadata())["a"])])
        context.set_trailing_metadata([("b-bin", b"\0")])
        if request == b"abort":
            await context.abort(aio.server.StatusCode.NOT_FOUND, "gone")
        return {b"": b"fine"}[request]

    method, metadata = await aio.method(handler, around=around), aio.client.aio.Metadata(("a", "1"))
    for _ in range(3):
        call = method(b"", metadata=metadata)
        assert (await call.initial_metadata(), (await call.trailing_metadata())["b-bin"]) == (metadata, b"\0")
        assert await call == await call == b"fine"
    assert await aio.failure(method(b"abort", metadata=metadata)) == ("NOT_FOUND", "gone")
    assert copy.deepcopy(aio.error).trailing_metadata() == (("b-bin", b"\0"),)
    assert await aio.failure(method(b"x", metadata=metadata)) == ("UNKNOWN", "Unexpected <class 'KeyError'>: b'x'")


@pytest.mark.parametrize("how", ["call", "task", "channel"])
async def test_a_cancellation_reaches_the_handler(aio, around, how):
    began, ended, done = asyncio.Event(), asyncio.Event(), asyncio.Queue()

    async def handler(request, context):
        context.add_done_callback(lambda _: ended.set())
        began.set()
        await asyncio.Event().wait()

    method = await aio.method(handler, around=around)
    await aio.channel.channel_ready()
    call = method(b"")
    call.add_done_callback(done.put_nowait)
    await began.wait()  # though nobody awaits the call
    task = asyncio.ensure_future(call)
    await asyncio.sleep(0)
    if how == "channel":
        await aio.channel.close()
    else:
        assert (call if how == "call" else task).cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert (call.cancelled(), (await call.code()).name, await done.get()) == (True, "CANCELLED", call)
    await ended.wait()


async def test_a_deadline_or_a_failing_iterator_ends_a_stream(aio):
    method = await aio.method(join, "stream_unary")
    assert (await aio.failure(method(timeout=0.05)))[0] == "DEADLINE_EXCEEDED"
    with pytest.raises(asyncio.CancelledError):
        await method(spell(None, None))


async def test_a_graceful_end_waits_for_running_calls(aio):
    began, release = asyncio.Event(), asyncio.Event()

    async def handler(request, context):
        began.set()
        await release.wait()
        return request

    method = await aio.method(handler)
    assert aio.channel.get_state().name == "IDLE"
    call = method(b"a")
    await began.wait()
    assert aio.channel.get_state().name == "READY"
    ends = asyncio.gather(aio.running.stop(100), aio.channel.close(100))
    assert await aio.running.wait_for_termination(0.02)
    release.set()
    await ends
    assert (await call, aio.channel.get_state().name) == (b"a", "SHUTDOWN")
    with pytest.raises(aio.client.aio.UsageError):
        method(b"")


async def test_synchronous_handlers_run_in_the_pool(aio):
    method = await aio.method(lambda requests, _: (request * 2 for request in requests), "stream_stream")
    assert [reply async for reply in method([b"a", b"b"])] == [b"aa", b"bb"]


async def test_interceptors_may_refuse_repeat_and_replace(aio):
    class Guard(aio.server.aio.ServerInterceptor):
        async def intercept_service(self, continuation, details):
            return await continuation(details) if ("key", "1") in details.invocation_metadata else None

    class Login(aio.client.aio.UnaryUnaryClientInterceptor):
        async def intercept_unary_unary(self, continuation, details, request):
            refusal = await (await continuation(details, request)).code()
            details.metadata.add("key", "1")
            return refusal.name, details.method, await (await continuation(details, request))

    call = (await aio.method(echo, around=[Login()], interceptors=[Guard()]))(b"a")
    assert (await call, (await call.code()).name) == (("UNIMPLEMENTED", b"/test.Any/Do", b"a"), "OK")


async def test_an_interceptor_may_replace_the_replies(aio):
    class Upper(aio.client.aio.UnaryStreamClientInterceptor):
        async def intercept_unary_stream(self, continuation, details, request):
            return (reply.upper() async for reply in await continuation(details, request))

    call = (await aio.method(spell, "unary_stream", [Upper()]))(b"ab")
    assert ([reply async for reply in call], (await call.code()).name) == ([b"A", b"B"], "OK")


def test_metadata_keeps_several_values_for_a_key(implementations):
    metadata = implementations[0].aio.Metadata(("a", "1"), ("b", "2"), ("a", "3"))
    metadata["a"] = "0"
    assert (list(metadata), len(metadata), metadata.get("c")) == ([("a", "0"), ("a", "3"), ("b", "2")], 3, None)
    del metadata["a"]
    metadata.delete_all("b")
    assert (dict(metadata), "b" in metadata, (metadata + metadata).get_all("a")) == ({"a": "3"}, False, ["3", "3"])


def test_a_channel_serves_one_loop_after_another(ours):
    port = ours.serve(lambda request, _: request)
    method = ours.client.aio.insecure_channel(f"localhost:{port}").unary_unary("/test.Any/Do")

    async def call():
        return await method(b"a")

    assert [asyncio.run(call()) for _ in range(2)] == [b"a"] * 2


async def test_a_call_that_succeeds_has_no_error_string(aio):
    assert await (await aio.method(echo))(b"a").debug_error_string() == ""


async def test_a_call_that_is_cancelled_in_an_interceptor_has_empty_metadata(aio):
    class Stuck(aio.client.aio.UnaryUnaryClientInterceptor):
        async def intercept_unary_unary(self, *_):
            await asyncio.Future()

    call = (await aio.method(echo, around=[Stuck()]))(b"a")
    call.cancel()
    assert await call.initial_metadata() == await call.trailing_metadata() == aio.client.aio.Metadata()


async def test_a_handler_in_a_thread_has_no_time_limit_without_a_deadline(aio):
    method = await aio.method(lambda _, context: repr(context.time_remaining()).encode())
    assert await method(b"") == b"None"


async def test_the_error_is_in_the_module_that_tracebacks_name(aio):
    assert aio.client.aio._call.AioRpcError is aio.client.aio.AioRpcError

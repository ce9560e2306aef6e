"""The synchronous API: calls, contexts, interceptors and servers."""

import contextvars
import gc
import itertools
import threading
from queue import Queue
from types import SimpleNamespace

import pytest

pytestmark = pytest.mark.quick


def echo(request, context):
    return request


def fail(*_):
    raise ValueError("boom")


class Hang:
    """A handler that waits until it is released, or its call ends."""

    def __init__(self):
        self.began, self.ended = threading.Event(), threading.Event()

    def __call__(self, request, context):
        if request != b"quick":
            self.context = context
            if not context.add_callback(self.ended.set):
                self.ended.set()
            self.began.set()
            self.ended.wait(30)
        return request


def test_messages_of_any_size_pass_in_all_four_shapes(sides):
    messages = [b"", b"a", b"b" * 300_000, *(bytes([number]) for number in range(30))]
    assert list(map(sides.method(echo), messages)) == messages
    assert list(sides.method(lambda *_: iter(messages), "unary_stream")(b"")) == messages
    assert sides.method(lambda many, _: b"|".join(many), "stream_unary")(iter(messages)) == b"|".join(messages)
    both = sides.method(echo, "stream_stream")
    assert list(both(request_iterator=iter(messages))) == messages
    assert list(both(iter(()))) == []
    assert isinstance(both, sides.client.StreamStreamMultiCallable)
    assert not isinstance(both, sides.client.UnaryStreamMultiCallable)


def test_a_request_may_depend_on_the_last_reply(sides):
    requests = Queue()
    call = sides.method(echo, "stream_stream")(iter(requests.get, None))
    for message in b"a", b"b":
        requests.put(message)
        assert next(call) == message
    requests.put(None)
    assert (list(call), call.code().name, call.is_active()) == ([], "OK", False)


def test_metadata_travels_both_ways(sides):
    pairs = ("a", "1"), ("b-bin", b"\0\xff"), ("a", "2")

    def handler(request, context):
        context.send_initial_metadata([one for one in context.invocation_metadata() if one.key != "user-agent"])
        context.set_trailing_metadata([("replaced", "yes")])
        context.set_trailing_metadata([("peer", context.peer().rpartition(":")[0])])
        return dict(context.invocation_metadata())["user-agent"].encode()

    sides.serve(handler)
    method = sides.stub(primary_user_agent="shop/1")
    for _ in range(3):
        reply, call = method.with_call(b"", metadata=pairs)
        assert reply.startswith(b"shop/1 grpc-python")
        assert (call.initial_metadata(), call.trailing_metadata()) == (pairs, (("peer", "ipv4:127.0.0.1"),))
    assert sides.failure(method, b"", metadata=[("Upper", "1")])[0] == "INTERNAL"


@pytest.mark.parametrize(
    ("behavior", "status"),
    [
        (lambda context, codes: context.abort(codes.NOT_FOUND, "no 100% é"), ("NOT_FOUND", "no 100% é")),
        (lambda context, codes: context.abort(codes.OK, "fine"), ("UNKNOWN", "")),
        (lambda context, codes: context.set_code(codes.ABORTED) or b"x", ("ABORTED", "")),
        (lambda context, codes: context.set_details("why") or fail(), ("UNKNOWN", "why")),
        (lambda context, codes: context.cancel() or b"x", ("CANCELLED", "CANCELLED")),
        (lambda context, codes: None, ("INTERNAL", "Failed to serialize response!")),
        (fail, ("UNKNOWN", "Exception calling application: boom")),
    ],
)
def test_a_handler_decides_the_status(sides, behavior, status):
    method = sides.method(lambda _, context: behavior(context, sides.server.StatusCode))
    assert sides.failure(method, b"") == status
    assert method.future(b"").exception().code().name == status[0]


def test_replies_before_an_error_arrive(sides):
    trailers = (("grpc-status-details-bin", b"\x08\x05"),)

    def handler(request, context):
        yield from [b"a"] * 20
        code = sides.server.StatusCode.NOT_FOUND
        context.abort_with_status(SimpleNamespace(code=code, details="gone", trailing_metadata=trailers))

    call = sides.method(handler, "unary_stream")(b"")
    assert list(itertools.islice(call, 20)) == [b"a"] * 20
    assert sides.failure(next, call) == ("NOT_FOUND", "gone")
    assert sides.error.trailing_metadata() == trailers


def test_faults_of_the_program_become_statuses(sides):
    assert sides.failure(sides.method(lambda many, _: b"".join(many), "stream_unary"), map(fail, "a"))[0] == "UNKNOWN"
    assert sides.failure(sides.channel.unary_unary("/no/Such"), b"") == ("UNIMPLEMENTED", "Method not found!")
    sides.serve(echo)
    assert sides.failure(sides.stub("unary_unary", fail), b"") == ("INTERNAL", "Exception serializing request!")
    assert sides.failure(sides.stub("unary_unary", None, fail), b"")[0] == "INTERNAL"
    sides.serve(echo, "unary_unary", fail)
    assert sides.failure(sides.stub(), b"") == ("INTERNAL", "Exception deserializing request!")


@pytest.mark.parametrize("is_connected", [False, True])
def test_a_future_can_be_cancelled(sides, is_connected):
    method, done = sides.method(hang := Hang()), Queue()
    if is_connected:
        method(b"quick")
    future = method.future(b"", timeout=100)
    future.add_done_callback(lambda ended: done.put((ended, method(b"quick"))))
    assert hang.began.wait(30)
    assert 50 < hang.context.time_remaining() < 102
    with pytest.raises(sides.client.FutureTimeoutError):
        future.result(0.01)
    assert (future.running(), future.cancel(), future.cancelled(), future.cancel()) == (True, True, True, False)
    with pytest.raises(sides.client.FutureCancelledError):
        future.result()
    assert done.get() == (future, b"quick")
    assert hang.ended.wait(30)
    assert not hang.context.is_active()


def test_a_deadline_ends_a_call(sides):
    for timeout in 0.05, 0, -1:
        method = sides.method(Hang())
        method(b"quick")
        assert sides.failure(method, b"", timeout)[0] == "DEADLINE_EXCEEDED"


def test_a_stream_ends_when_it_is_cancelled_or_dropped_or_its_channel_is_closed(sides):
    ended = Queue()

    def handler(request, context):
        context.add_callback(lambda: ended.put(request))
        return itertools.repeat(b"x" * 50_000)

    method = sides.method(handler, "unary_stream")
    cancelled, dropped, closed = method(b"cancelled"), method(b"dropped"), method(b"closed")
    assert next(cancelled) == next(dropped) == next(closed)
    cancelled.cancel()
    assert (sides.failure(next, cancelled)[0], ended.get()) == ("CANCELLED", b"cancelled")
    del dropped
    gc.collect()
    assert ended.get() == b"dropped"
    sides.channel.close()
    assert (closed.code().name, ended.get()) == ("CANCELLED", b"closed")
    with pytest.raises(ValueError, match="closed"):
        method(b"")


def test_streams_that_nobody_reads_do_not_stop_others(sides):
    method = sides.method(lambda size, _: iter([b"x" * 100_000] * int(size)), "unary_stream")
    unread = [method(b"17") for _ in range(3)]
    assert [len(next(one)) for one in unread] == [100_000] * 3
    assert len(list(method(b"50", timeout=30))) == 50


@pytest.mark.parametrize("is_cut_short", [False, True])
def test_a_stop_refuses_new_calls_and_gives_running_ones_the_shortest_grace(sides, is_cut_short):
    method = sides.method(hang := Hang())
    future = method.future(b"slow")
    assert hang.began.wait(30)
    stopped = sides.running.stop(100)
    assert sides.failure(method, b"quick")[0] in ("UNAVAILABLE", "CANCELLED")
    assert sides.running.wait_for_termination(0.01)
    if is_cut_short:
        sides.running.stop(0.01)
        assert future.code().name == "UNAVAILABLE"
    else:
        hang.ended.set()
        assert future.result() == b"slow"
    assert stopped.wait(30)
    assert not sides.running.wait_for_termination()


def test_calls_above_the_maximum_are_refused(sides):
    method = sides.method(hang := Hang(), maximum_concurrent_rpcs=1)
    future = method.future(b"")
    assert hang.began.wait(30)
    assert sides.failure(method, b"quick") == ("RESOURCE_EXHAUSTED", "Concurrent RPC limit exceeded!")
    assert future.cancel()


def test_interceptors_of_a_server_run_in_order_and_may_call_and_set_variables(sides):
    seen, other = contextvars.ContextVar("seen", default=b""), sides.method(echo)

    class Note(sides.server.ServerInterceptor):
        def __init__(self, name):
            self.name = name

        def intercept_service(self, continuation, details):
            seen.set(seen.get() + other(dict(details.invocation_metadata)[self.name].encode()))
            return continuation(details)

    method = sides.method(lambda *_: seen.get(), interceptors=[Note("a"), Note("b")])
    assert [method(b"", metadata=[("b", "2"), ("a", "1")]) for _ in range(2)] == [b"12"] * 2
    assert sides.failure(method, b"") == ("UNKNOWN", "Error in service handler!")


def test_interceptors_of_a_channel_run_in_order_and_see_failures_as_calls(sides):
    grpc, codes = sides.client, []

    class Add(grpc.UnaryUnaryClientInterceptor, grpc.StreamStreamClientInterceptor):
        def __init__(self, suffix):
            self.suffix = suffix

        def intercept_unary_unary(self, continuation, details, request):
            codes.append(continuation(SimpleNamespace(method="/no/Such"), request).code().name)
            return continuation(details, request + self.suffix)

        def intercept_stream_stream(self, continuation, details, requests):
            return continuation(details, (request + self.suffix for request in requests))

    sides.method(echo)
    channel = grpc.intercept_channel(sides.channel, Add(b"1"), Add(b"2"))
    method = channel.unary_unary("/test.Any/Do")
    assert method(b"") == method.future(b"").result() == method.with_call(b"")[1].result() == b"12"
    assert set(codes) == {"UNIMPLEMENTED"}
    assert isinstance(method.future(1).exception(), TypeError)
    assert list(channel.stream_stream("/test.Any/Do")(iter([b""]))) == [b"12"]
    assert channel.stream_unary("/test.Any/Do")(iter([b"0"])) == b"0"


def test_a_handler_can_forward_its_metadata_and_its_time(ours):
    inner = ours.method(lambda _, context: dict(context.invocation_metadata())["a"].encode())
    outer = ours.method(lambda data, context: inner(data, context.time_remaining(), context.invocation_metadata()))
    assert [outer(b"", timeout, [("a", "1")]) for timeout in (None, None, 30)] == [b"1"] * 3


def test_many_threads_share_a_channel(ours):
    method, replies = ours.method(echo), Queue()

    def work(name):
        for _ in range(50):
            method.future(name).cancel()
            replies.put(method(name) == name)

    threads = [threading.Thread(target=work, args=[bytes([number])]) for number in range(8)]
    for thread in threads:
        thread.start()
    assert all(replies.get() for _ in range(400))
    method(b"")
    assert [member.pooled.open_calls for member in ours.channel._link().members.values()] == [0]


def test_a_finalizer_in_the_thread_of_the_transport_does_not_stop_it(ours):
    method, codes = ours.method(echo), Queue()
    ours.channel._link().loop.call_soon_threadsafe(lambda: codes.put(method.future(b"").code().name))
    assert (codes.get(), method(b"a")) == ("UNAVAILABLE", b"a")


def test_a_name_without_its_slash_is_a_method_of_its_own(sides):
    sides.method(echo)
    handlers = {"Bare": sides.server.unary_unary_rpc_method_handler(echo)}
    sides.running.add_generic_rpc_handlers([SimpleNamespace(service=lambda details: handlers.get(details.method))])
    assert [sides.channel.unary_unary("Bare")(b"a") for _ in range(3)] == [b"a"] * 3
    assert sides.failure(sides.channel.unary_unary("test.Any/Do"), b"a")[0] == "UNIMPLEMENTED"


def test_a_running_server_takes_only_generic_handlers(sides):
    sides.method(echo)
    late, handlers = sides.channel.unary_unary("/Late/Do"), {"Do": sides.server.unary_unary_rpc_method_handler(echo)}
    sides.running.add_registered_method_handlers("Late", handlers)
    assert sides.failure(late, b"a")[0] == "UNIMPLEMENTED"
    sides.running.add_generic_rpc_handlers([sides.server.method_handlers_generic_handler("Late", handlers)])
    assert late(b"a") == b"a"


def test_a_call_that_succeeds_has_no_error_string(sides):
    assert sides.method(echo).with_call(b"a")[1].debug_error_string() == ""


def test_a_plugin_sees_the_context_variables_from_when_its_credentials_were_made(sides):
    grpc, user = sides.client, contextvars.ContextVar("user")
    user.set("maker")
    plugin = grpc.metadata_call_credentials(lambda _, answer: answer([("user", user.get())], None))
    user.set("caller")
    sides.serve(lambda _, context: dict(context.invocation_metadata())["user"].encode())
    assert sides.stub(credentials=grpc.local_channel_credentials())(b"", credentials=plugin) == b"maker"


@pytest.mark.parametrize("waits_for", ["a request", "the end"])
def test_an_abort_in_another_thread_ends_a_stream_and_frees_its_handler(ours, waits_for):
    contexts, requests, ended, freed = Queue(), Queue(), threading.Event(), threading.Event()

    def handler(many, context):
        context.add_callback(ended.set)
        yield from [b"a"] * 200
        contexts.put(context)
        try:
            next(many) if waits_for == "a request" else ended.wait()
        finally:
            freed.set()
        yield b"late"

    call = ours.method(handler, "stream_stream")(iter(requests.get, None), timeout=20)
    with pytest.raises(Exception, match=r"^$"):
        contexts.get().abort(ours.server.StatusCode.ABORTED, "enough")
    assert list(itertools.islice(call, 200)) == [b"a"] * 200
    assert ours.failure(next, call) == ("ABORTED", "enough")
    assert freed.wait(30)
    requests.put(None)


def test_a_unary_handler_may_add_to_the_abort_of_its_helper(sides):
    def handler(request, context):
        error = sides.pool.submit(context.abort, sides.server.StatusCode.ABORTED, "no").exception()
        context.send_initial_metadata(())
        context.set_trailing_metadata([("a", "1")])
        raise error

    assert sides.failure(sides.method(handler), b"") == ("ABORTED", "no")
    assert sides.error.trailing_metadata() == (("a", "1"),)


@pytest.mark.parametrize("status", ["CANCELLED", "RESOURCE_EXHAUSTED"])
def test_a_stream_that_breaks_has_all_earlier_replies_and_no_later_one(ours, status):
    replies = [b"%d" % number for number in range(700)]

    def handler(request, context):
        yield from replies
        yield (context.cancel() or b"") if status == "CANCELLED" else b"x" * 11
        yield from replies

    call = ours.method(handler, "unary_stream", options=[("grpc.max_send_message_length", 10)])(b"")
    assert list(itertools.islice(call, 700)) == replies
    assert ours.failure(next, call)[0] == status


@pytest.mark.parametrize(("size", "ahead"), [(0, 256), (100_000, 5)])
def test_a_non_blocking_handler_runs_ahead_of_the_transport_but_not_far(ours, size, ahead):
    is_ahead, is_too_far, seen = threading.Event(), threading.Event(), Queue()
    is_held_up = threading.Event()

    def hold_up():
        is_held_up.set()
        seen.put((is_ahead.wait(20), is_too_far.wait(0.05)))

    def handler(request, context, send):
        send(b"first")
        ours.channel._link().loop.call_soon_threadsafe(hold_up)
        is_held_up.wait()
        for _ in range(ahead - 2):
            send(b"x" * size)
        is_ahead.set()
        for _ in range(3):
            send(b"x" * size)
        is_too_far.set()
        send(None)

    handler.experimental_non_blocking = True
    assert len(list(ours.method(handler, "unary_stream")(b""))) == ahead + 2
    assert seen.get() == (True, False)


def test_a_pool_need_not_return_futures(sides):
    sides.pool = SimpleNamespace(submit=lambda work, *args: threading.Thread(target=work, args=args).start())
    future = sides.method(hang := Hang()).future(b"")
    assert hang.began.wait(30)
    future.cancel()
    assert hang.ended.wait(20)

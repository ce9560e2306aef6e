"""Targets, options, connectivity and credentials."""

import json
import socket
import ssl
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from queue import Queue

import pytest

import orbit_lite.grpcio as ours
from tests import needs

pytestmark = pytest.mark.quick


def echo(request, context):
    return request


@pytest.fixture
def relay():
    """Return a function that starts a proxy for one connection to a port. It keeps the bytes of both directions."""
    seen = bytearray(), bytearray()

    def copy(source, sink, kept):
        with suppress(OSError):
            while data := source.recv(65536):
                kept += data
                sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)

    def run(port):
        with listener.accept()[0] as near, socket.create_connection(("127.0.0.1", port)) as far:
            seen[0].extend(near.recv(65536))
            near.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
            threading.Thread(target=copy, args=(far, near, seen[1]), daemon=True).start()
            copy(near, far, seen[0])

    def start(port):
        threading.Thread(target=run, args=[port], daemon=True).start()
        return f"http://127.0.0.1:{listener.getsockname()[1]}", *seen

    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield start


def test_each_form_of_target_reaches_the_server(sides):
    port = sides.serve(echo, at="localhost:0")
    targets = [f"{form}:{port}" for form in ("localhost", "dns:localhost", "dns:///127.0.0.1", "ipv4:127.0.0.1")]
    assert [sides.stub(target=target)(target.encode()).decode() for target in targets] == targets
    with pytest.raises(RuntimeError, match="Failed to bind"):
        sides.serve(echo, at=f"localhost:{port}", options=[("grpc.so_reuseport", 0)])


@pytest.mark.parametrize("scheme", ["unix:", "unix://", pytest.param("unix-abstract:", marks=needs.linux)])
@needs.unix_sockets
def test_each_form_of_a_unix_socket_reaches_the_server(sides, tmp_path_factory, scheme):
    target = f"{scheme}{tmp_path_factory.mktemp('s')}/a"
    sides.serve(echo, at=target)
    assert sides.stub(target=target)(b"hello") == b"hello"


def test_a_call_fails_at_once_or_waits_for_the_server(sides, reserve_port):
    target, states = f"127.0.0.1:{reserve_port()}", Queue()
    method = sides.stub(target=target, initial_reconnect_backoff_ms=100, max_reconnect_backoff_ms=100)
    sides.channel.subscribe(note := lambda state: states.put(state.name))
    assert states.get() == "IDLE"
    assert [sides.failure(method, b"")[0] for _ in range(2)] == ["UNAVAILABLE"] * 2
    assert set(iter(states.get, "TRANSIENT_FAILURE")) <= {"CONNECTING"}
    assert sides.failure(method, b"", timeout=0.02, wait_for_ready=True)[0] == "DEADLINE_EXCEEDED"
    waiting, ready = method.future(b"a", wait_for_ready=True), sides.client.channel_ready_future(sides.channel)
    with pytest.raises(sides.client.FutureTimeoutError):
        ready.result(0.01)
    sides.serve(echo, at=target)
    assert (waiting.result(), ready.result(), states.get()) == (b"a", None, "READY")
    sides.running.stop(None)
    assert states.get() == "IDLE"
    sides.serve(echo, at=target)
    assert method(b"b", wait_for_ready=True) == b"b"
    sides.channel.unsubscribe(note)


@pytest.mark.parametrize("wait_for_ready", [False, True])
def test_a_channel_goes_on_dialling_after_its_first_call_has_failed(ours, reserve_port, wait_for_ready):
    target = f"127.0.0.1:{reserve_port()}"
    states = Queue()
    method = ours.stub(target=target, initial_reconnect_backoff_ms=100, max_reconnect_backoff_ms=100)
    ours.channel.subscribe(lambda state: states.put(state.name))
    call = method.future(b"", wait_for_ready=wait_for_ready)
    assert set(iter(states.get, "TRANSIENT_FAILURE")) <= {"IDLE", "CONNECTING"}
    call.cancel()
    ours.serve(echo, at=target)
    assert states.get(timeout=30) == "READY"


def test_sizes_are_limited_as_the_options_say(sides):
    limit, refused = 4 << 20, "RESOURCE_EXHAUSTED"
    method = sides.method(lambda request, _: request + b"x")
    assert len(method(bytes(limit - 1))) == limit
    assert sides.failure(method, bytes(limit))[0] == refused
    unlimited = sides.stub(max_receive_message_length=-1)
    assert len(unlimited(bytes(limit))) == limit + 1
    assert sides.failure(unlimited, bytes(limit + 1))[0] == refused
    for small in sides.stub(max_send_message_length=2), sides.stub(max_receive_message_length=3):
        assert (small(b"ab"), small(b"ab"), sides.failure(small, b"abc")[0]) == (b"abx", b"abx", refused)
    large = [("a", "x" * 20_000)]
    assert sides.failure(method, b"", metadata=large)[0] == refused
    method = sides.method(echo, options=[("grpc.max_metadata_size", 30_000), ("grpc.max_send_message_length", 1)])
    assert (method(b"a", metadata=large), sides.failure(method, b"ab")[0]) == (b"a", refused)


@pytest.mark.parametrize("name", ["Gzip", "Deflate"])
def test_messages_are_compressed_and_take_the_proxy_of_the_environment(sides, relay, monkeypatch, name):
    def handler(request, context):
        context.set_compression(sides.server.Compression[name])
        yield request
        context.disable_next_message_compression()
        yield from [request] * 2

    url, sent, received = relay(sides.serve(handler, "unary_stream"))
    monkeypatch.setenv("https_proxy", url)
    message = b"a" * 50_000
    assert list(sides.stub("unary_stream")(message, compression=sides.client.Compression[name])) == [message] * 3
    assert sent.startswith(b"CONNECT 127.0.0.1:%d " % sides.port)
    assert len(sent) < 5000
    assert 50_000 < len(received) < 55_000
    assert list(sides.stub("unary_stream", enable_http_proxy=0)(b"")) == [b""] * 3


def test_a_server_refuses_a_compression_that_is_disabled(sides):
    method, kinds = (
        sides.method(echo, options=[("grpc.compression_enabled_algorithms_bitset", 3)]),
        sides.client.Compression,
    )
    assert method(bytes(1000), compression=kinds.Deflate) == bytes(1000)
    assert sides.failure(method, bytes(1000), compression=kinds.Gzip)[0] == "UNIMPLEMENTED"


def test_a_hedged_call_takes_the_first_reply_and_cancels_the_other(ours):
    first, cancelled = threading.Lock(), threading.Event()

    def handler(request, context):
        if not first.acquire(blocking=False):
            return b"quick"
        if not context.add_callback(cancelled.set):
            cancelled.set()
        cancelled.wait(30)
        return b"slow"

    ours.serve(handler)
    rules = {"name": [{}], "hedgingPolicy": {"maxAttempts": 2, "hedgingDelay": "0.01s"}}
    assert ours.stub(service_config=json.dumps({"methodConfig": [rules]}))(b"") == b"quick"
    assert cancelled.wait(30)


def test_calls_go_to_the_first_address_or_to_each_in_turn(sides):
    target = f"ipv4:127.0.0.1:{sides.serve(lambda *_: b'a')},127.0.0.1:{sides.serve(lambda *_: b'b')}"
    first, each = sides.stub(target=target), sides.stub(target=target, lb_policy_name="round_robin")
    assert len({first(b"") for _ in range(6)}) == 1
    while each(b"") == each(b""):  # until both are connected
        pass
    assert sorted(each(b"") for _ in range(6)) == [b"a"] * 3 + [b"b"] * 3


def test_only_a_service_config_repeats_calls(sides):
    attempts = []

    def handler(request, context):
        attempts.append(request)
        if attempts.count(request) < 3:
            context.abort(sides.server.StatusCode.UNAVAILABLE, "later")
        return b"1"

    policy = {"maxAttempts": 3, "initialBackoff": "0.02s", "maxBackoff": "0.02s", "backoffMultiplier": 1}
    rules = {"name": [{}], "retryPolicy": policy | {"retryableStatusCodes": ["UNAVAILABLE"]}}
    config, plain = json.dumps({"methodConfig": [rules]}), sides.method(handler)
    assert {sides.failure(plain, bytes([number])) for number in range(10)} == {("UNAVAILABLE", "later")}
    assert sides.failure(sides.stub(service_config=config, enable_retries=0), b"off")[0] == "UNAVAILABLE"
    assert len(attempts) == 11
    assert list(map(sides.stub(service_config=config), [b"a", b"b"])) == [b"1"] * 2
    assert sides.stub("stream_unary", service_config=config)(iter([b"stream"])) == b"1"


def test_health_is_checked_under_round_robin_but_not_under_pick_first(sides):
    def watch(request, context):
        yield b"\x08\x02"  # NOT_SERVING
        is_done.wait()

    grpc = sides.server
    is_done = threading.Event()
    sides.stack.callback(is_done.set)
    methods = {"Watch": grpc.unary_stream_rpc_method_handler(watch)}
    sides.serve(echo)
    sides.running.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("grpc.health.v1.Health", methods)])
    config = json.dumps({"healthCheckConfig": {"serviceName": ""}})
    assert sides.stub(service_config=config)(b"x") == b"x"
    assert sides.failure(sides.stub(service_config=config, lb_policy_name="round_robin"), b"x")[0] == "UNAVAILABLE"


def test_a_service_config_limits_the_time(sides):
    over = threading.Event()
    sides.serve(lambda *_: bytes(over.wait(30)))
    method = sides.stub(service_config=json.dumps({"methodConfig": [{"name": [{}], "timeout": "0.05s"}]}))
    assert sides.failure(method, b"", timeout=1000)[0] == "DEADLINE_EXCEEDED"
    over.set()


def pair_of(issued):
    return issued.key.read_bytes(), issued.certificate.read_bytes()


def test_tls_checks_the_authority_and_the_name(sides, authority, new_authority):
    pairs = [pair_of(authority.issue(dns=name)) for name in ("first.test", "second.test")]
    sides.serve(echo, credentials=sides.server.ssl_server_credentials(pairs))
    good, bad = (sides.client.ssl_channel_credentials(one.roots.read_bytes()) for one in (authority, new_authority()))
    assert sides.stub(credentials=good, ssl_target_name_override="first.test")(b"a") == b"a"
    assert sides.stub(credentials=good, default_authority="second.test")(b"a") == b"a"
    for options in {}, {"credentials": good}, {"credentials": bad, "ssl_target_name_override": "first.test"}:
        assert sides.failure(sides.stub(**options), b"")[0] == "UNAVAILABLE"


def test_mutual_tls_tells_the_handler_who_calls(sides, authority, new_authority):
    roots, own, seen = authority.roots.read_bytes(), pair_of(authority.issue("spiffe://test/ann", dns="")), []

    def handler(request, context):
        seen.extend([context.peer_identity_key(), *context.peer_identities(), *context.auth_context()["x509_pem_cert"]])
        return request

    def stub(*pair):
        return sides.stub(target=f"localhost:{port}", credentials=sides.client.ssl_channel_credentials(roots, *pair))

    port = sides.serve(
        handler, credentials=sides.server.ssl_server_credentials([pair_of(authority.issue())], roots, True)
    )
    stub(*own)(b"")
    for pair in (), pair_of(new_authority().issue()):
        assert sides.failure(stub(*pair), b"")[0] == "UNAVAILABLE"
    assert seen == ["x509_subject_alternative_name", b"spiffe://test/ann", own[1] + b"\n"]


def test_a_handler_knows_its_caller_after_the_connection_has_closed(authority):
    roots = authority.roots.read_bytes()
    has_begun, has_left = threading.Event(), threading.Event()
    identities = Queue()

    def handler(request, context):
        context.add_callback(has_left.set)
        has_begun.set()
        has_left.wait(30)
        time.sleep(0.1)  # the socket closes a turn later
        identities.put(context.peer_identities())

    with ThreadPoolExecutor(1) as threads:
        methods = {"Call": ours.unary_unary_rpc_method_handler(handler)}
        server = ours.server(threads, [ours.method_handlers_generic_handler("test.Audit", methods)])
        credentials = ours.ssl_server_credentials([pair_of(authority.issue())], roots, True)
        port = server.add_secure_port("localhost:0", credentials)
        server.start()
        shown = ours.ssl_channel_credentials(roots, *pair_of(authority.issue("spiffe://test/ann", dns="")))
        with ours.secure_channel(f"localhost:{port}", shown) as channel:
            call = channel.unary_unary("/test.Audit/Call").future(b"")
            assert has_begun.wait(30)
        assert identities.get(timeout=30) == [b"spiffe://test/ann"]
        assert call.done()
        server.stop(0).wait()


def test_certificates_and_keys_may_have_crlf(sides, authority):
    pems = (authority.roots.read_bytes(), *pair_of(authority.issue()))
    roots, *pair = (b"\r\n".join([*pem.splitlines(), b""]) for pem in pems)
    port = sides.serve(echo, credentials=sides.server.ssl_server_credentials([pair], roots, True))
    credentials = sides.client.ssl_channel_credentials(roots, *pair)
    assert sides.stub(target=f"localhost:{port}", credentials=credentials)(b"a") == b"a"


def test_a_server_asks_for_its_certificate_before_each_handshake(sides, authority):
    grpc, names, queued = sides.server, ["old.test", "new.test"], []
    old, new = (grpc.ssl_server_certificate_configuration([pair_of(authority.issue(dns=name))]) for name in names)
    sides.serve(echo, credentials=grpc.dynamic_ssl_server_credentials(old, lambda: queued.pop() if queued else None))
    credentials = sides.client.ssl_channel_credentials(authority.roots.read_bytes())
    for name in names:
        assert sides.stub(credentials=credentials, ssl_target_name_override=name)(b"a") == b"a"
        queued.append(new)


def test_call_credentials_are_sent_only_on_a_secure_channel(sides, authority):
    grpc, seen = sides.client, {}

    def handler(request, context):
        seen.update(context.invocation_metadata())
        return request

    token = grpc.access_token_call_credentials("t")
    assert (sides.failure(sides.method(handler), b"", credentials=token)[0], seen) == ("UNAUTHENTICATED", {})
    port = sides.serve(handler, credentials=sides.server.ssl_server_credentials([pair_of(authority.issue())]))
    plugin = grpc.metadata_call_credentials(lambda call, answer: answer([("url", call.service_url)], None))
    both = grpc.composite_channel_credentials(grpc.ssl_channel_credentials(authority.roots.read_bytes()), plugin)
    method = sides.stub(target=f"localhost:{port}", credentials=both)
    method(b"", credentials=token)
    assert (seen["url"], seen["authorization"]) == (f"https://localhost:{port}/test.Any", "Bearer t")
    broken = grpc.metadata_call_credentials(lambda _, answer: answer((), ValueError("expired")))
    assert sides.failure(method, b"", credentials=broken)[0] == "UNAVAILABLE"
    assert "expired" in sides.error.details()


def test_local_credentials_allow_only_their_kind_of_address(sides):
    sides.serve(echo, credentials=sides.server.local_server_credentials())
    assert sides.stub(credentials=sides.client.local_channel_credentials())(b"a") == b"a"
    other = sides.client.local_channel_credentials(sides.client.LocalConnectionType.UDS)
    assert sides.failure(sides.stub(credentials=other), b"")[0] == "UNAVAILABLE"


@needs.posix_files
def test_a_key_reaches_openssl_through_a_pipe(ours, authority, monkeypatch):
    kinds, load = [], ssl.SSLContext.load_cert_chain

    def watch(context, *paths, **options):
        kinds.extend(Path(path).is_fifo() for path in paths)
        load(context, *paths, **options)

    monkeypatch.setattr(ssl.SSLContext, "load_cert_chain", watch)
    ours.serve(echo, credentials=ours.server.ssl_server_credentials([pair_of(authority.issue())]))
    assert kinds == [True, True]


def test_credentials_that_hold_no_certificate_are_refused(ours, authority):
    ours.serve(echo)
    for given in [b""], [b"nonsense"], [authority.roots.read_bytes(), b"key", b"chain"]:
        with pytest.raises(ValueError, match=r"(?i)certificate"):
            ours.stub(credentials=ours.client.ssl_channel_credentials(*given))


def test_what_is_missing_says_so(ours, caplog):
    grpc = ours.client
    ours.serve(echo)
    for word, attempt in [
        ("xDS", lambda: grpc.insecure_channel("xds:///localhost")),
        ("xDS", lambda: grpc.server(ours.pool, xds=True)),
        ("xDS", grpc.xds_channel_credentials),
        ("ALTS", grpc.alts_server_credentials),
        ("security", lambda: ours.stub(ssl_crl_directory="revoked")),
        ("security", lambda: grpc.server(ours.pool, options=[("grpc.authorization_policy_provider", 1)])),
    ]:
        with pytest.raises(NotImplementedError, match=word):
            attempt()
    assert [ours.stub(made_up=1)(b"a") for _ in range(2)] == [b"a"] * 2
    assert caplog.text.count("grpc.made_up has no effect") == 1
    assert "must be a number" in ours.failure(ours.stub(target="localhost:port"), b"")[1]


def test_the_options_for_keep_alive_reach_the_connection(ours):
    ours.serve(echo)
    for options, expected in ({}, (None, 20)), ({"keepalive_time_ms": 30_000, "keepalive_timeout_ms": 5000}, (30, 5)):
        ours.stub(**options)(b"")
        ((connection,),) = (member.pooled.dialer.connections for member in ours.channel._link().members.values())
        assert (connection.settings.keep_alive_interval, connection.settings.keep_alive_timeout) == expected

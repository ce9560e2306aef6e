"""Budgets: each attack uses up its own, GOAWAY names the reason, and useful traffic never reaches a limit."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from orbit_lite.http2.abuse import Budgets
from orbit_lite.http2.errors import ConnectionFault, ErrorCode
from orbit_lite.http2.events import DataReceived, HeadersReceived, RequestReceived, StreamReset
from orbit_lite.http2.http2_config import Http2Config
from tests.helpers.frames import CONTINUATION, DATA, END_HEADERS, GOAWAY, HEADERS, PADDED, PING, PRIORITY, RST_STREAM
from tests.http2.wire import Wire

pytestmark = pytest.mark.same_everywhere

Round = Callable[["Wire", int], bytes]


def serve(wire: Wire, *data: bytes) -> int:
    """Receive data, read everything and end every request at once. Return the number of requests."""
    requests = 0
    connection = wire.connection
    for event in wire.give(*data):
        if isinstance(event, DataReceived):
            connection.consumed(event.stream, event.size)
        if isinstance(event, RequestReceived):
            connection.consumed(event.stream, event.size)
            requests += 1
        if isinstance(event, HeadersReceived | DataReceived) and event.ends:
            if not event.stream.is_closed:
                connection.reply(event.stream.id, wire.RESPONSE, b"", wire.TRAILERS)
            connection.release(event.stream.id)
        if isinstance(event, StreamReset):
            connection.release(event.stream.id)
    wire.take()
    return requests


def hurry(wire: Wire, attack: Round, rounds: int) -> int:
    """Repeat an attack and return the round in which the connection ends."""
    for number in range(rounds):
        serve(wire, attack(wire, number))
        if wire.connection.has_failed:
            return number
    pytest.fail(f"nothing happened in {rounds} rounds")


# ---------------------------------------------------------------- attacks

#: What is done in each round, the word, and the rounds in which the connection has to end.
ATTACKS: dict[str, tuple[Round, str, range]] = {
    "rapid reset (CVE-2023-44487)": (
        lambda w, n: w.headers(2 * n + 3) + w.reset(2 * n + 3),
        "too_many_resets",
        range(256, 257),
    ),
    "made you reset, by WINDOW_UPDATE (CVE-2025-8671)": (
        lambda w, n: w.headers(2 * n + 3) + w.window(2 * n + 3, 0),
        "too_many_resets",
        range(200, 201),
    ),
    "made you reset, by DATA after the end": (
        lambda w, n: w.headers(2 * n + 3, end=True) + w.data(2 * n + 3, b"x"),
        "too_many_resets",
        range(200, 201),
    ),
    "made you reset, by malformed requests": (
        lambda w, n: w.headers(2 * n + 3, w.TRAILERS, end=True),
        "too_many_resets",
        range(200, 201),
    ),
    "streams over the limit": (lambda w, n: w.headers(2 * n + 3), "too_many_streams", range(255 + 512, 255 + 514)),
    "SETTINGS (CVE-2019-9515)": (lambda w, n: w.settings(), "too_many_settings", range(45, 51)),
    "settings in one frame": (lambda w, n: w.settings([(0x99, 0)] * 33), "too_many_settings", range(1)),
    "PING (CVE-2019-9512)": (lambda w, n: w.ping(), "too_many_pings", range(3, 4)),
    "empty DATA (CVE-2019-9518)": (lambda w, n: w.data(1), "too_many_data_frames", range(100, 101)),
    "padded empty DATA": (lambda w, n: w.frame(DATA, PADDED, 1, b"\0"), "too_many_data_frames", range(100, 101)),
    "WINDOW_UPDATE": (lambda w, n: w.window(0, 1), "too_many_updates", range(1000, 1002)),
    "WINDOW_UPDATE of a stream": (lambda w, n: w.window(1, 1), "too_many_updates", range(1000, 1002)),
    "PRIORITY (CVE-2019-9513)": (
        lambda w, n: w.frame(PRIORITY, 0, 2 * n + 3, bytes(5)),
        "too_many_updates",
        range(1000, 1002),
    ),
    "CONTINUATION (CVE-2024-27316)": (
        lambda w, n: w.frame(CONTINUATION if n else HEADERS, 0, 3, b"\x82"),
        "too_many_continuations",
        range(9, 10),
    ),
    "empty CONTINUATION": (
        lambda w, n: w.frame(CONTINUATION if n else HEADERS, 0, 3),
        "too_many_continuations",
        range(9, 10),
    ),
    "large CONTINUATION": (
        lambda w, n: w.frame(CONTINUATION if n else HEADERS, 0, 3, bytes(16_000)),
        "too_many_continuations",
        range(2, 3),
    ),
    "header bomb": (
        lambda w, n: w.frame(HEADERS, END_HEADERS, 3, b"\x40\x01a\x7f\xb1\x1e" + b"b" * 4016 + b"\xbe" * 5000),
        "header_list_too_large",
        range(1),
    ),
    "frames of unknown types": (lambda w, n: w.frame(0x42, 0, 0, bytes(16_384)) * 64, "too_many_bytes", range(7, 10)),
    "GOAWAY": (lambda w, n: w.frame(GOAWAY, 0, 0, bytes(16_384)) * 64, "too_many_bytes", range(7, 10)),
    "padding": (
        lambda w, n: w.frame(DATA, PADDED, 1, b"\xff" + b"x" + bytes(255)) * 4000,
        "too_many_bytes",
        range(7, 12),
    ),
    "RST_STREAM of closed streams": (lambda w, n: w.reset(1) * 10_000, "too_many_bytes", range(60, 70)),
    "PING answers that nobody waits for": (lambda w, n: w.ping(ack=True) * 10_000, "too_many_bytes", range(45, 55)),
}


@pytest.mark.parametrize("name", ATTACKS)
def test_an_attack_ends_the_connection_with_its_word(server: Wire, name: str) -> None:
    attack, word, rounds = ATTACKS[name]
    serve(server, server.headers(1))
    assert hurry(server, attack, rounds.stop) in rounds
    assert server.failure().code is ErrorCode.ENHANCE_YOUR_CALM
    assert server.sent[-1].payload[8:] == word.encode()


@pytest.mark.slow
def test_small_data_that_nobody_reads_is_bounded_by_the_window_alone() -> None:
    """It is legal traffic as long as flow control allows it, whatever the size of its pieces (RFC 9113 §5.2)."""
    server = Wire(config=Http2Config(stream_window=100_000))
    server.give(server.headers(1))
    for _ in range(100_000):
        server.give(server.data(1, b"x"))
    assert not server.connection.has_failed
    assert server.content(server.events) == b"x" * 100_000
    server.give(server.data(1, b"x"))
    assert [got.code for got in server.written(RST_STREAM)] == [ErrorCode.FLOW_CONTROL_ERROR]


def test_answers_that_the_peer_does_not_read_are_limited() -> None:
    server = Wire(config=Http2Config(ping_interval=None))
    assert server.reader.receive(server.ping() * 100, 0.0) == []
    server.reader.receive(server.ping(), 0.0)
    server.take()
    assert server.sent[-1].payload[8:] == b"too_many_pings"


def test_interim_responses_without_end_are_bounded(client: Wire) -> None:
    client.open()
    client.give(client.headers(1, ((":status", "103"),)) * 100)
    assert not client.connection.has_failed
    client.give(client.headers(1, ((":status", "103"),)))
    assert client.failure().code is ErrorCode.ENHANCE_YOUR_CALM


@pytest.mark.parametrize("allowed", [256, 5000])
def test_a_peer_may_cancel_all_streams_that_it_may_open(allowed: int) -> None:
    server = Wire(config=Http2Config(max_concurrent_streams=allowed))
    ids = range(1, 2 * allowed, 2)
    server.give(*[server.headers(stream_id) for stream_id in ids])
    assert len(server.give(*[server.reset(stream_id) for stream_id in ids])) == len(ids)
    server.give(server.data(1, b"late"))
    assert not server.connection.has_failed


def test_data_that_crosses_a_reset_is_no_waste_but_a_flood_of_it_is(client: Wire) -> None:
    for _ in range(20):
        stream = client.open()
        client.connection.reset(stream, ErrorCode.CANCEL)
        client.give(client.data(stream.id, bytes(1 << 16)) * 16)
    assert not client.connection.has_failed
    hurry(client, lambda w, n: w.data(1, bytes(1 << 16)) * 16, 200)
    assert client.sent[-1].payload[8:] == b"too_many_bytes"


@pytest.mark.parametrize("burst", [5, 200])
def test_a_reset_burst_that_is_set_holds_below_max_concurrent_streams(burst: int) -> None:
    budgets = Budgets(Http2Config(reset_burst=burst), 0.0)
    for _ in range(burst):
        budgets.reset(0.0)
    with pytest.raises(ConnectionFault):
        budgets.reset(0.0)


def test_refused_streams_do_not_count_as_resets() -> None:
    server = Wire(config=Http2Config(max_concurrent_streams=1, reset_burst=1))
    server.give(server.headers(1), *[server.headers(n) for n in range(3, 503, 2)])
    assert not server.connection.has_failed


# ---------------------------------------------------------------- what comes back, and with what


@pytest.mark.slow
@pytest.mark.parametrize("is_read_at_once", [False, True])
def test_expired_deadlines_do_not_end_the_connection_but_rapid_reset_does(server: Wire, is_read_at_once: bool) -> None:
    """500 calls a second that expire, for a minute, lose nothing beside them. Then the same peer attacks."""
    (other,) = server.give(server.headers(1))
    assert isinstance(other, HeadersReceived)
    stream_id = 3
    for number in range(60 * 500):
        server.now = number / 500
        request, expiry = server.headers(stream_id), server.reset(stream_id)
        for data in (request + expiry,) if is_read_at_once else (request, expiry):
            serve(server, data)
        server.events.clear()
        server.sent.clear()
        stream_id += 2
    assert not server.connection.has_failed
    assert other.stream.can_send
    opened = hurry(server, lambda w, n: w.headers(2 * n + stream_id) + w.reset(2 * n + stream_id), 1000)
    assert opened <= server.connection.config.max_concurrent_streams
    assert server.sent[-1].payload[8:] == b"too_many_resets"


def test_faults_come_back_slowly(server: Wire) -> None:
    """No client has a good reason for faults, so far fewer are allowed than resets."""
    for number in range(1000):
        server.now = number / 32
        serve(server, server.headers(2 * number + 1), server.window(2 * number + 1, 0))
    assert not server.connection.has_failed
    assert hurry(server, lambda w, n: w.headers(2 * n + 2001) + w.window(2 * n + 2001, 0), 300) <= 200


@pytest.mark.parametrize(("wanted", "ended"), [("reset", 1), ("fault", 10)])
def test_streams_that_end_normally_refill_the_budgets(server: Wire, wanted: str, ended: int) -> None:
    stream_id = 1
    for _ in range(400):
        for _ in range(ended):
            serve(server, server.headers(stream_id, end=True))
            stream_id += 2
        end = server.reset(stream_id) if wanted == "reset" else server.window(stream_id, 0)
        serve(server, server.headers(stream_id), end)
        stream_id += 2
    assert not server.connection.has_failed


def test_a_reset_after_the_first_part_of_the_answer_costs_nothing(server: Wire) -> None:
    """Clients do this when they have seen enough of a stream. The work was done anyway."""
    for stream_id in range(1, 2001, 2):
        (head,) = server.give(server.headers(stream_id))
        assert isinstance(head, HeadersReceived)
        server.connection.send_headers(head.stream, server.RESPONSE)
        serve(server, server.reset(stream_id))
    assert not server.connection.has_failed


def test_a_reset_after_the_whole_answer_costs_nothing(server: Wire) -> None:
    """Clients do this to stop sending a request's body."""
    for stream_id in range(1, 1001, 2):
        (head,) = server.give(server.headers(stream_id))
        assert isinstance(head, HeadersReceived)
        server.connection.reply(head.stream.id, server.RESPONSE, b"", server.TRAILERS)
        server.connection.release(head.stream.id)
        server.give(server.reset(stream_id))
    assert not server.connection.has_failed


def test_settings_come_back_with_time(server: Wire) -> None:
    for number in range(300):
        server.now = float(number)
        server.give(server.settings([(0x4, 65_535 + number % 2)]))
    assert not server.connection.has_failed


@pytest.mark.parametrize(("has_streams", "interval"), [(True, 10.0), (False, 300.0)])
def test_pings_at_their_interval_are_welcome(server: Wire, has_streams: bool, interval: float) -> None:
    if has_streams:
        server.give(server.headers(1))
    for number in range(50):
        server.now = number * interval
        server.give(server.ping())
    assert not server.connection.has_failed
    for _ in range(3):
        server.now += interval * 0.9
        server.give(server.ping())
    assert server.failure().code is ErrorCode.ENHANCE_YOUR_CALM


def test_any_number_of_pings_where_the_interval_is_none() -> None:
    server = Wire(config=Http2Config(ping_interval=None))
    for _ in range(1000):
        server.give(server.ping())
    assert len(server.written(PING)) == 1000


def test_clients_answer_all_pings_that_are_read(client: Wire) -> None:
    for _ in range(1000):
        client.give(client.ping())
    assert len(client.written(PING)) == 1000


# ---------------------------------------------------------------- traffic that makes sense


@pytest.mark.slow
def test_pings_that_measure_our_data_are_welcome(server: Wire) -> None:
    """One for every frame of ours, and WINDOW_UPDATEs for stream and connection (gRFC A9)."""
    (head,) = server.give(server.headers(1, end=True))
    assert isinstance(head, HeadersReceived)
    server.connection.send_headers(head.stream, server.RESPONSE)
    for _ in range(20_000):
        server.connection.send_data(head.stream, b"x" * 100)
        server.give(server.ping() + server.window(0, 100) + server.window(1, 100))
        server.sent.clear()
    assert not server.connection.has_failed


def test_a_ping_after_each_answer_is_welcome_even_if_all_answers_are_errors(server: Wire) -> None:
    """An error has no DATA, but its HEADERS clear the strikes as well (gRFC A8)."""
    for number in range(1, 20, 2):
        (head,) = server.give(server.headers(number, end=True))
        assert isinstance(head, HeadersReceived)
        server.connection.send_headers(head.stream, server.RESPONSE, end=True)
        server.give(server.ping())
        assert not server.connection.has_failed


@pytest.mark.slow
def test_many_small_messages_that_are_read_are_welcome(server: Wire) -> None:
    connection = server.connection
    serve(server, server.headers(1))
    message = server.data(1, b"\0\0\0\0\1x")
    for _ in range(100_000):
        for event in server.reader.receive(message, 0.0):
            assert isinstance(event, DataReceived)
            connection.consumed(event.stream, event.size)
    assert not connection.has_failed


def test_small_messages_may_be_taken_together(server: Wire) -> None:
    connection = server.connection
    serve(server, server.headers(1))
    for _ in range(1000):
        events = [event for _ in range(20) for event in server.give(server.data(1, b"\0\0\0\0\1x"))]
        data = [event for event in events if isinstance(event, DataReceived)]
        connection.consumed(data[0].stream, sum(event.size for event in data))
        server.events.clear()
    assert not connection.has_failed


def test_many_calls_on_one_connection_are_welcome(server: Wire) -> None:
    call = server.data(1, b"\0\0\0\0\0", end=True)
    for number in range(5000):
        stream_id = 2 * number + 1
        assert serve(server, server.headers(stream_id), call[:5], stream_id.to_bytes(4, "big"), call[9:]) == 1
        server.sent.clear()
        server.events.clear()
    assert not server.connection.has_failed
    assert server.connection.held == 0


def test_a_client_that_learns_late_of_a_free_place_is_welcome() -> None:
    """A stream over the limit now and then, among others that are served, does not add up."""
    server = Wire(config=Http2Config(max_concurrent_streams=1))
    for stream_id in range(1, 4001, 4):
        (head,) = server.give(server.headers(stream_id, end=True), server.headers(stream_id + 2))
        assert isinstance(head, HeadersReceived)
        server.connection.reply(head.stream.id, server.RESPONSE, b"", server.TRAILERS)
        server.connection.release(head.stream.id)
    assert not server.connection.has_failed


@pytest.mark.slow
@pytest.mark.parametrize("is_client", [False, True])
def test_a_quiet_connection_lives_for_months(is_client: bool) -> None:
    """A PING each second, both ways, is no useless traffic however long it lasts; here, many of them at a time."""
    end = Wire(client=is_client, config=Http2Config(ping_interval=None, max_queued_answers=1500))
    pings = (end.ping() + end.ping(b"keepaliv", ack=True)) * 1500
    for _ in range(180):
        end.now += 1500
        end.reader.receive(pings, end.now)
        end.connection.take_output()
    assert not end.connection.has_failed


@pytest.mark.slow
def test_updates_of_windows_that_we_use_are_no_useless_traffic() -> None:
    """Nine megabytes of them, and of PINGs."""
    server = Wire(config=Http2Config(ping_interval=None))
    connection = server.connection
    (head,) = server.give(server.headers(1, end=True))
    assert isinstance(head, HeadersReceived)
    connection.send_headers(head.stream, server.RESPONSE)
    answers = (server.window(0, 1) + server.window(1, 1) + server.ping()) * 100
    for _ in range(2200):
        for _ in range(100):
            connection.send_data(head.stream, b"x")
        server.reader.receive(answers, 0.0)
        connection.take_output()
    assert not connection.has_failed

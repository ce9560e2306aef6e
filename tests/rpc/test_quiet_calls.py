"""With default settings, no server ends a quiet call for our PINGs (gRFC A8). The tests run in virtual time."""

from __future__ import annotations

import asyncio
import copy
from dataclasses import replace

import h2.config
import h2.connection
import h2.events
import pytest
from betterproto.lib.google.protobuf import BytesValue
from hypothesis import example, given, settings
from hypothesis import strategies as st

from orbit_lite.errors import ConnectionLost
from orbit_lite.rpc import Cardinality, Channel, TransportConfig
from orbit_lite.rpc.rpc_config import toward_nodes
from orbit_lite.testing.clock import run
from tests.rpc.virtual import route_to

ELEVEN_MINUTES = 660.0


class StrictServer(asyncio.BufferedProtocol):
    """Forgives two early PINGs after its last data, as grpc-java does. replies: the pause before each, and its size."""

    def __init__(self, replies):
        self.replies = replies
        self.h2 = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False))
        self.buffer = bytearray(1 << 16)
        self.pings = [0.0]
        self.strikes = 0

    def connection_made(self, transport):
        self.transport = transport
        self.h2.initiate_connection()

    def get_buffer(self, sizehint):
        return self.buffer

    def buffer_updated(self, nbytes):
        for event in self.h2.receive_data(bytes(self.buffer[:nbytes])):
            if isinstance(event, h2.events.StreamEnded):
                self.task = asyncio.create_task(self.answer(event.stream_id))
            elif isinstance(event, h2.events.PingReceived):
                self.pings.append(asyncio.get_running_loop().time())
                self.strikes += self.pings[-1] - self.pings[-2] < (300 if self.h2.open_inbound_streams else 7200)
        self.transport.write(self.h2.data_to_send())
        if self.strikes > 2:
            self.transport.close()

    async def answer(self, stream_id):
        self.h2.send_headers(stream_id, [(":status", "200"), ("content-type", "application/grpc")])
        self.transport.write(self.h2.data_to_send())
        for pause, size in self.replies:
            await asyncio.sleep(pause)
            message = bytes(BytesValue(bytes(size)))
            data = len(message).to_bytes(5) + message
            for start in range(0, len(data), 16384):
                self.h2.send_data(stream_id, data[start : start + 16384])
            self.strikes = 0
            self.transport.write(self.h2.data_to_send())
        self.h2.send_headers(stream_id, [("grpc-status", "0")], end_stream=True)
        self.transport.write(self.h2.data_to_send())


async def watch(server, config=None, delay=0.001, work=0.0):
    route_to(lambda: server, delay)
    async with (
        Channel("127.0.0.1", 1, config=config) as channel,
        channel.request("/test.Quiet/Watch", Cardinality.UNARY_STREAM, BytesValue, BytesValue) as call,
    ):
        await call.send_message(BytesValue(), end=True)
        await asyncio.sleep(work)
        return [len(reply.value) async for reply in call]


@pytest.mark.slow
@settings(max_examples=40)
@given(
    st.lists(st.tuples(st.sampled_from([0, 0.9, 1.1, 30.1, 100, 306]), st.sampled_from([1, 300_000])), max_size=3),
    st.sampled_from([0.001, 0.3]),
)
@example([], 0.001)
@example([(0, 300_000)], 0.001)  # large enough for a PING that measures the window
def test_a_call_may_be_quiet_for_eleven_minutes(before, delay):
    replies = [*before, (ELEVEN_MINUTES, 1)]
    assert run(watch(StrictServer(replies), delay=delay)) == [size for _, size in replies]


@given(
    st.lists(st.tuples(st.sampled_from([0.1, 2, 31, 400]), st.sampled_from([0, 1.5, 29, 310])), max_size=8),
    st.booleans(),
)
@example([(0.1, 1.5)] * 30, False)
@example([(2, 0)] * 30, True)
def test_calls_that_get_no_answer_cause_no_ping_too_many(calls, has_stream):
    """calls: the timeout of each, and the pause after it. The servers answer only a request that has ended."""
    servers = []

    def accept():
        servers.append(StrictServer([(0, 300_000), (100_000, 1)]))
        return servers[-1]

    async def scenario():
        route_to(accept)
        shape = "/test.Quiet/Chat", Cardinality.STREAM_STREAM, BytesValue, BytesValue
        async with Channel("127.0.0.1", 1) as channel, channel.request(*shape) as stream:
            if has_stream:
                await stream.end()
                await stream.recv_message()
            for timeout, pause in calls:
                async with channel.request(*shape) as call:
                    await call.send_request()
                    await asyncio.sleep(timeout)
                await asyncio.sleep(pause)

    run(scenario())
    assert all(server.strikes <= 2 for server in servers)


def test_a_call_that_the_server_has_ended_causes_no_pings_while_it_waits_to_be_read():
    server = StrictServer([(0, 1)])
    assert run(watch(server, work=3600)) == [1]
    assert server.pings[1:] == []


def test_a_quiet_connection_is_still_tested_whatever_other_settings_a_program_changes():
    server = StrictServer([(ELEVEN_MINUTES, 1)])
    run(watch(server, replace(copy.deepcopy(TransportConfig(retry_attempts=1)), connect_timeout=9)))
    assert [round(time) for time in server.pings[1:]] == [1, 306, 611]


@pytest.mark.parametrize("config", [TransportConfig(keep_alive_interval=30.0), toward_nodes(TransportConfig())])
def test_an_interval_that_was_set_and_that_of_nodes_hold_without_replies(config):
    server = StrictServer([(ELEVEN_MINUTES, 1)])
    with pytest.raises(ConnectionLost):
        run(watch(server, config))
    assert [round(time) for time in server.pings[1:]] == [1, 31, 61]

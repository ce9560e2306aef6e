"""A message of a stream has left when the program goes on, even if that then keeps the GIL, as C code may.

The sender spins until the receiver, in another process, has counted the message in memory that both share.
"""

import asyncio
import mmap
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import orbit_lite.grpcio as grpc

#: Rows of messages between two computations, by their sizes.
ROWS = [[1], [1], [1, 1, 1], [1] * 60, [200_000] * 4, [1], [3_000_000], [1, 70_000, 1]]
COUNT = sum(map(len, ROWS))

RECEIVER = """
import mmap, sys
from concurrent.futures import ThreadPoolExecutor
import orbit_lite.grpcio as grpc

def count(messages, _):
    for _ in messages:
        shared[0] += 1
    return b""

def fetch(port, context):
    with grpc.insecure_channel(f"127.0.0.1:{port.decode()}") as channel:
        return count(channel.unary_stream("/test.Any/Do")(b""), context)

with open(sys.argv[1], "r+b") as file:
    shared = mmap.mmap(file.fileno(), 1)
server = grpc.server(ThreadPoolExecutor(2))
handlers = {"Count": grpc.stream_unary_rpc_method_handler(count), "Fetch": grpc.unary_unary_rpc_method_handler(fetch)}
server.add_registered_method_handlers("test.Receiver", handlers)
port = server.add_insecure_port("127.0.0.1:0")
server.start()
print(port, flush=True)
sys.stdin.read()
"""


class Receiver:
    def __init__(self, target, shared):
        self.target = target
        self.shared = shared

    def messages(self, *_):
        """Yield the rows, and keep the GIL after each until it has arrived. Stop early if it does not."""
        self.shared[0] = sent = 0
        for row in ROWS:
            yield from map(bytes, row)
            sent += len(row)
            deadline = time.monotonic() + 20
            while self.shared[0] < sent:
                if time.monotonic() > deadline:
                    return

    async def messages_async(self, *_):
        for message in self.messages():
            yield message

    def fetch_from(self, port):
        with grpc.insecure_channel(self.target) as channel:
            channel.unary_unary("/test.Receiver/Fetch")(b"%d" % port)


@pytest.fixture(scope="module")
def process(tmp_path_factory):
    path = tmp_path_factory.mktemp("receiver") / "count"
    path.write_bytes(b"\0")
    with (
        path.open("r+b") as file,
        mmap.mmap(file.fileno(), 1) as shared,
        subprocess.Popen(
            [sys.executable, "-c", RECEIVER, path], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        ) as child,
    ):
        yield Receiver(f"127.0.0.1:{int(child.stdout.readline())}", shared)


@pytest.fixture
def receiver(process):
    usual = sys.getswitchinterval()
    sys.setswitchinterval(100)
    yield process
    sys.setswitchinterval(usual)


@pytest.mark.slow
def test_a_reply_leaves_before_its_thread_computes(receiver, ours):
    receiver.fetch_from(ours.serve(receiver.messages, "unary_stream"))
    assert receiver.shared[0] == COUNT


@pytest.mark.slow
@pytest.mark.parametrize("behavior", ["messages", "messages_async"])
async def test_a_reply_of_an_aio_server_leaves_before_its_handler_computes(receiver, ours, behavior):
    server = grpc.aio.server(ours.pool, ours.handlers(getattr(receiver, behavior), "unary_stream"))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    await asyncio.to_thread(receiver.fetch_from, port)
    await server.stop(None)
    assert receiver.shared[0] == COUNT


@pytest.mark.slow
def test_a_request_leaves_before_its_iterator_computes(receiver):
    with grpc.insecure_channel(receiver.target) as channel:
        channel.stream_unary("/test.Receiver/Count")(receiver.messages())
    assert receiver.shared[0] == COUNT


@pytest.mark.slow
async def test_a_request_of_an_aio_channel_leaves_before_its_iterator_computes(receiver):
    async with grpc.aio.insecure_channel(receiver.target) as channel:
        await channel.stream_unary("/test.Receiver/Count")(receiver.messages_async())
    assert receiver.shared[0] == COUNT


def test_threads_that_send_on_one_connection_keep_their_messages_whole_and_in_order(ours):
    method = ours.method(lambda requests, _: requests, "stream_stream")

    def is_echoed(letter):
        messages = [b"%c%d" % (letter, number) * (40_000 if number % 25 == 7 else 1) for number in range(200)]
        return list(method(message for message in messages)) == messages

    with ThreadPoolExecutor(4) as pool:
        assert all(pool.map(is_echoed, b"abcd"))

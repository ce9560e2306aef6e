"""A server refuses a request whose sub-messages would exhaust its memory. Stored data has no such limit."""

import asyncio
import json
import subprocess
import sys

import pytest
from grpclib.const import Cardinality, Handler

from orbit_lite.codec import decode
from orbit_lite.codec.well_known import Struct
from orbit_lite.rpc import AsgiServer, Channel, ResourceExhausted, Server, ServerConfig
from orbit_proto.orbit.lite import RecordsCommit
from tests.helpers.loopback import listening
from tests.helpers.sub_messages import LIMIT, low_limit  # noqa: F401  # a fixture
from tests.rpc.server.counter import Counter
from tests.rpc.web.posting import post

EMPTY = b"\x0a\x00"  # one of the `changes` of a RecordsCommit
MIB = 1 << 20


async def count(port, data, kind=Cardinality.UNARY_UNARY):
    path = f"/t.Counter/{kind.name}"
    async with Channel("127.0.0.1", port) as channel, channel.request(path, kind, bytes, bytes) as call:
        await call.send_message(data, end=True)
        return int(await call.recv_message())


@pytest.mark.usefixtures("low_limit")
@pytest.mark.parametrize("kind", Cardinality)
@pytest.mark.parametrize(("max_message_size", "limit"), [(4 * LIMIT, LIMIT), (16 * LIMIT, 2 * LIMIT)])
async def test_a_request_may_have_one_sub_message_for_each_8_bytes_of_the_setting(kind, max_message_size, limit):
    async with listening(Server([Counter()], config=ServerConfig(max_message_size=max_message_size))) as server:
        with pytest.raises(ResourceExhausted, match=f"limit of {limit} sub-messages.*max_message_size"):
            await count(server.port, EMPTY * (limit + 1), kind)
        assert await count(server.port, EMPTY * limit, kind) == limit


class Taker:
    async def take(self, stream):
        await stream.recv_message()
        await stream.send_message(RecordsCommit())

    def __mapping__(self):
        classes = RecordsCommit, Struct
        return {
            f"/t.T/{cls.__name__}": Handler(self.take, Cardinality.UNARY_UNARY, cls, RecordsCommit) for cls in classes
        }


@pytest.mark.usefixtures("low_limit")
@pytest.mark.parametrize(
    ("path", "item", "most"),
    [("/t.T/RecordsCommit", "{}", LIMIT), ("/t.T/Struct", "0", LIMIT - 2), ("/t.T/Struct", "[]", LIMIT // 2 - 1)],
)
async def test_json_has_the_same_limit(path, item, most):
    async def status_and_body(count):
        app = AsgiServer([Taker()], config=ServerConfig(max_message_size=8 * LIMIT))
        status, _, body = await post(app, f'{{"changes":[{",".join([item] * count)}]}}'.encode(), path=path)
        return status, json.loads(body).get("code")

    assert await status_and_body(most) == (200, None)
    assert await status_and_body(most + 1) == (429, "resource_exhausted")


@pytest.mark.slow
def test_stored_data_above_the_limit_opens():
    assert len(decode(RecordsCommit, EMPTY * (2**21 + 1)).changes) == 2**21 + 1


CAPPED_SERVER = """
import asyncio, resource, sys
resource.setrlimit(resource.RLIMIT_AS, (1_500_000_000, 1_500_000_000))
from orbit_lite.rpc import Server
from tests.rpc.server.counter import Counter

async def main():
    async with Server([Counter()]) as server:
        await server.start("127.0.0.1", 0)
        print(server.port, flush=True)
        await asyncio.to_thread(sys.stdin.read)

asyncio.run(main())
"""


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.skipif(sys.platform != "linux", reason="other systems do not enforce the cap")
async def test_a_default_server_survives_16_mib_of_empty_things_under_a_cap(pytestconfig):
    command = [sys.executable, "-c", CAPPED_SERVER]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    server = await asyncio.create_subprocess_exec(*command, cwd=pytestconfig.rootpath, **pipes)
    try:
        port = int(await server.stdout.readline())
        with pytest.raises(ResourceExhausted, match="2097152 sub-messages"):
            await count(port, EMPTY * (8 * MIB))
        unknown_field = b"\x78\x00"
        assert await count(port, EMPTY * (2 * MIB) + unknown_field * (6 * MIB)) == 2 * MIB
    finally:
        await server.communicate(b"")

"""zstd's frames are unpacked within limits, and Python's module is imported only by a program that uses it."""

import random
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.rpc import Internal, ResourceExhausted
from orbit_lite.rpc.wire.compression import STEP, compress, decompress
from orbit_lite.rpc.wire.zstd import load
from tests import needs
from tests.helpers.programs import run_python

pytestmark = pytest.mark.pypy

zstd = load()
MIB = 1 << 20


def unpacked(data, limit=MIB):
    return b"".join(decompress(data, limit, "zstd"))


@needs.zstd
@given(st.binary(max_size=64), st.integers(0, 100), st.integers(-5, 9))
def test_what_python_packs_is_unpacked_and_the_reverse(part, count, level):
    message = part * count
    assert unpacked(zstd.compress(message, level)) == message
    packed = compress(message, "zstd")
    assert packed is None or zstd.decompress(packed) == message


@needs.zstd
@pytest.mark.parametrize("size", [1000, STEP, 3 * STEP, 3 * STEP + 1])
@pytest.mark.parametrize("make", [bytes, random.Random(0).randbytes], ids=["zeros", "random"])
def test_the_limit_holds_to_the_byte_in_steps(make, size):
    message = make(size)
    packed = zstd.compress(message)
    pieces = list(decompress(packed, size, "zstd"))
    assert b"".join(pieces) == message
    assert max(map(len, pieces)) <= STEP
    with pytest.raises(ResourceExhausted, match=f"limit of {size - 1} bytes when decompressed"):
        unpacked(packed, size - 1)
    for broken in packed[:-1], packed + bytes(MIB):
        with pytest.raises(Internal):
            unpacked(broken)


@needs.zstd
@given(st.binary(max_size=300), st.data())
def test_a_cut_or_prolonged_frame_is_refused(message, data):
    packed = zstd.compress(message)
    cut = data.draw(st.integers(1, len(packed) - 1))
    for broken in packed[:cut], packed + b"x", packed + packed:
        with pytest.raises(Internal):
            unpacked(broken)


@needs.zstd
def test_no_frame_is_an_empty_message():
    assert unpacked(b"") == b""


@needs.zstd
@given(st.binary(max_size=100))
def test_any_bytes_are_content_or_an_error(data):
    with suppress(Internal, ResourceExhausted):
        unpacked(b"\x28\xb5\x2f\xfd" + data)


@needs.zstd
def test_the_window_may_have_8_mib():
    def with_window(log):
        packer = zstd.ZstdCompressor(options={zstd.CompressionParameter.window_log: log})
        return packer.compress(b"tea") + packer.flush()

    assert unpacked(with_window(23)) == b"tea"
    with pytest.raises(ResourceExhausted, match="window of over 8 MiB"):
        unpacked(with_window(24))


#: Its argument is what keeps zstd from being imported: nothing, Python's build, or the loss of Python's files.
HOST = """
import asyncio, sys, zipfile
for name in [name for name in sys.modules if name.startswith(("compression", "_zstd"))]:
    del sys.modules[name]  # zipfile imports them, and betterproto imports zipfile
if sys.argv[1] == "build":
    sys.modules["_zstd"] = None
from orbit_lite.errors import ConfigurationError
from orbit_lite.rpc import Channel, ConnectionPool, Server, ServerConfig
from orbit_lite.rpc.wire.headers import RESPONSE_HEAD
from orbit_lite.services import GrpcHealthService

CHECK = "/grpc.health.v1.Health/Check"

async def main():
    async with Server([GrpcHealthService()], config=ServerConfig(compression="gzip")) as server:
        await server.start("127.0.0.1", 0)
        async with ConnectionPool(compression="gzip") as pool:
            await pool.channel(f"127.0.0.1:{server.port}").unary_unary(CHECK, b"", bytes)
        print("imported:", any(sys.modules.get(name) for name in ("_zstd", "compression.zstd")))
        print("offered:", "zstd" in dict(RESPONSE_HEAD)["grpc-accept-encoding"])
        if sys.argv[1] == "files":
            sys.modules["compression.zstd"] = None
        async with Channel("127.0.0.1", server.port) as channel:
            head = channel.target.request_headers
            channel.target.request_headers = lambda *given: (*head(*given), ("grpc-encoding", "zstd"))
            [outcome] = await asyncio.gather(channel.unary_unary(CHECK, b"", bytes), return_exceptions=True)
            print(getattr(outcome, "message", "answered"))
    for make in ServerConfig, Channel, ConnectionPool:
        try:
            make(compression="zstd")
        except ConfigurationError as error:
            print(error.message)

asyncio.run(main())
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "lacking", [pytest.param("nothing", marks=needs.zstd), "build", pytest.param("files", marks=needs.zstd)]
)
def test_zstd_is_imported_at_its_first_use_and_refused_where_that_fails(lacking):
    output = run_python("-c", HOST, lacking).stdout
    imported, offered, outcome, *errors = output.splitlines()
    assert (imported, offered) == ("imported: False", f"offered: {lacking != 'build'}")
    if lacking == "nothing":
        assert (outcome, errors) == ("answered", [])
    else:
        assert outcome == "the encoding 'zstd' is not supported; use one of identity,deflate,gzip"
        assert ["needs the module compression.zstd" in error for error in errors] == [True] * 3

"""The apps of "Run a service in production" do what the page says, with workers and without."""

import asyncio
import re
import urllib.error
import urllib.request

import pytest
from grpclib.const import Cardinality

from orbit_lite.rpc import Channel
from tests import needs
from tests.docs.production import project
from tests.laws.serving.callers import Cell
from tests.laws.serving.ways import PATIENCE, Served

__all__ = ["project"]  # fixtures

pytestmark = [pytest.mark.slow, needs.signals, pytest.mark.parametrize("way", ["run", "workers"])]

GREET = "/hello.Greeter/Greet"


@pytest.fixture
def serve(way, project, tmp_path):
    return lambda app, **env: Served(way, app, tmp_path, env={"PYTHONPATH": str(project), **env})


async def call(served, path, caller="native", **options):
    async with Cell(served, caller) as cell:
        assert (await cell.call(path=path, **options)).status == "OK"


async def test_the_access_log_has_the_id_that_the_caller_sends_or_gets(serve):
    with serve("logged:app") as served:
        await call(served, GREET, "connect", metadata={"x-request-id": "order-7"})
        async with (
            Channel("127.0.0.1", served.port) as channel,
            channel.request(GREET, Cardinality.UNARY_UNARY, bytes, bytes) as stream,
        ):
            await stream.send_message(b"", end=True)
            await stream.recv_message()
        assert served.stop() == 0
    logged = re.findall(rf"access {GREET} OK duration_ms=\S+ request_id=(\S+)", served.log)
    assert sorted(logged) == sorted(["order-7", stream.trailing_metadata["x-request-id"]])


def test_the_access_log_has_the_status_of_a_malformed_request(serve):
    with serve("logged:app") as served:
        url = f"http://127.0.0.1:{served.http_port}{GREET}"
        with pytest.raises(urllib.error.HTTPError) as refusal:
            urllib.request.urlopen(urllib.request.Request(url, b'{"name": 7}', {"content-type": "application/json"}))
        refusal.value.close()
        assert served.stop() == 0
    assert f"access {GREET} INVALID_ARGUMENT" in served.log


async def test_the_last_call_is_traced_and_a_probe_is_not(serve):
    pytest.importorskip("opentelemetry.sdk")
    with serve("traced:app", OTEL_BSP_SCHEDULE_DELAY="600000") as served:
        await call(served, "/grpc.health.v1.Health/Check")
        await call(served, GREET)
        assert served.stop() == 0
    assert re.findall(r'"rpc.method": "(.*)"', served.log) == [GREET[1:]]


async def test_the_programs_metrics_count_the_calls_of_all_workers(serve, project, tmp_path, reserve_port):
    pytest.importorskip("prometheus_client")
    port = reserve_port()
    program = (project / "counted.py").read_text("utf-8")
    (tmp_path / "counted.py").write_text(program.replace("50055", str(port)), "utf-8")
    with serve("counted:Greeter", PROMETHEUS_MULTIPROC_DIR=str(tmp_path)) as served:
        for _ in range(10):
            await call(served, GREET)
        with await asyncio.to_thread(urllib.request.urlopen, f"http://127.0.0.1:{port}/metrics") as response:
            assert b"greetings_total 10.0" in response.read()


async def test_the_endless_stream_ends_well_at_the_drain(serve):
    with serve("ticking:app") as served:
        async with (
            Channel("127.0.0.1", served.port) as channel,
            channel.request("/clock.Clock/Follow", Cardinality.UNARY_STREAM, bytes, bytes) as stream,
        ):
            await stream.send_message(b"", end=True)
            assert await stream.recv_message() == b"\x08\x01"
            served.process.terminate()
            async for _ in stream:  # raises unless the status is OK
                pass
        assert await asyncio.to_thread(served.process.wait, PATIENCE) == 0


async def test_the_greeter_behind_a_call_limit_serves_more_calls_than_it_has_connections(serve, postgres):
    psycopg = pytest.importorskip("psycopg")
    pytest.importorskip("psycopg_pool")
    with psycopg.connect(postgres.url, autocommit=True) as database:
        database.execute("CREATE SCHEMA IF NOT EXISTS counting")
        database.execute("CREATE TABLE IF NOT EXISTS counting.visits (name text)")
    with serve("counting:app", DATABASE_URL=postgres.url, PGOPTIONS="-c search_path=counting") as served:
        await asyncio.gather(*(call(served, GREET) for _ in range(30)))
        assert served.stop() == 0

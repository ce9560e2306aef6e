"""At DEBUG, each request gets exactly one line, however it ends and whatever carries it."""

import asyncio
import logging
from contextlib import suppress

import pytest

from orbit_lite.errors import OrbitError
from orbit_lite.rpc import NotFound, Unauthenticated
from orbit_lite.telemetry.logs import TextFormatter
from tests.helpers.echo import PATH
from tests.helpers.waiting import until
from tests.rpc.web.hosting import both_carriers

LOGGER = "orbit_lite.calls.server"


def guard(call) -> bool:
    if call.metadata["authorization"] != "secret":
        raise Unauthenticated(f"wrong token {call.metadata['authorization']}")
    return True


async def handle(call):
    request = await call.recv_message()
    if request.value == "missing":
        raise NotFound("no secret")
    if request.value == "bug":
        raise KeyError("secret")
    if request.value == "wait":
        await asyncio.Event().wait()
    await call.send_message(request)


async def lines_of(served, caplog):
    async with asyncio.timeout(30):
        while not (records := [one for one in caplog.records if one.name == LOGGER]) or served.server.in_flight:  # noqa: ASYNC110
            await asyncio.sleep(0.005)
    return records


@both_carriers
@pytest.mark.parametrize(
    ("text", "token", "status"),
    [
        ("secret", "secret", "OK"),
        ("missing", "secret", "NOT_FOUND"),
        ("bug", "secret", "UNKNOWN"),
        ("", "old secret", "UNAUTHENTICATED"),
    ],
)
async def test_a_call_has_one_line_with_its_status_and_the_names_of_its_metadata(serve, caplog, text, token, status):
    caplog.set_level(logging.DEBUG, LOGGER)
    served = await serve(handle, guard=guard)
    with suppress(OrbitError):
        await served.unary(text, metadata={"authorization": token, "trace-bin": b"secret"})
    (record,) = await lines_of(served, caplog)
    line = TextFormatter().format(record)
    assert (record.levelname, record.method, record.status) == ("DEBUG", PATH, status)
    assert f"{PATH} ended with {status} after {record.duration_ms} ms" in line
    assert "authorization, trace-bin" in line
    assert ("(in a guard)" in line) == (status == "UNAUTHENTICATED")
    assert "secret" not in record.getMessage()


async def test_a_call_whose_caller_leaves_is_cancelled(serve, caplog):
    caplog.set_level(logging.DEBUG, LOGGER)
    served = await serve(handle)
    caller = asyncio.create_task(served.unary("wait"))
    await until(lambda: served.server.in_flight)
    caller.cancel()
    assert [record.status for record in await lines_of(served, caplog)] == ["CANCELLED"]


@both_carriers
async def test_a_request_that_becomes_no_call_has_a_line_with_the_reason(serve, caplog):
    caplog.set_level(logging.DEBUG, LOGGER)
    served = await serve(handle)
    with pytest.raises(OrbitError):
        await served.channel.unary_unary("/no.Such/Method", b"", bytes, metadata={"tenant": "secret"})
    (record,) = await lines_of(served, caplog)
    assert (record.method, record.status) == ("/no.Such/Method", "UNIMPLEMENTED")
    assert "unknown method" in record.getMessage()
    assert "tenant" in record.getMessage()
    assert "secret" not in record.getMessage()


async def test_above_debug_there_is_no_line(serve, caplog):
    caplog.set_level(logging.INFO, LOGGER)
    await (await serve(handle)).unary()
    assert not [record for record in caplog.records if record.name == LOGGER]

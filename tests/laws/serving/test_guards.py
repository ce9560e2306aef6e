"""No handler runs until each guard has admitted the call, whatever form the guard has."""

import asyncio
from contextlib import closing
from http.client import HTTPConnection
from itertools import count, product

import pytest

from tests.laws.serving.apps.probe import Note
from tests.laws.serving.callers import UNARY, http_request

APP = "guarded:app"
SLOW_WAYS = {"run", "workers"}
DECIDING = ["plain", "coroutine", "forgotten await", "old coroutine", "awaitable", "task", "thread"]
GENERATORS = ["generator", "async generator", "awaited generator", "context manager", "interceptor"]
STATUSES = {"raise": "UNAUTHENTICATED", "True": "OK", "crash": "UNKNOWN"}
STATUSES |= dict.fromkeys(["False", "None", "0", "1", "name", "model"], "PERMISSION_DENIED")
ids = map(str, count())


def events_of(served, call_id):
    return [event.partition(" ")[2] for event in served.events if event.startswith(f"{call_id} ")]


async def attempt(cell, kind=UNARY, request=b"", **metadata):
    """Return the status of a call, and what the server has done for the call."""
    call_id = next(ids)
    outcome = await cell.call(kind, [request], metadata={"id": call_id, **metadata})
    return outcome.status, events_of(cell.served, call_id)


def places_of(form, way):
    """Return the metadata that gives a form to each guard in turn. grpclib's server has no guard of its own."""
    if way == "grpclib":
        return [{"service": form}]
    return [{"server": form}, {"service": form}, {"server": "patient", "service": form}]


async def check_verdicts(cell, kind, forms, verdicts):
    for form, verdict in product(forms, verdicts):
        status = "UNKNOWN" if form in GENERATORS else STATUSES[verdict]
        expected = status, ["handled for nobody"] if status == "OK" else []
        for place in places_of(form, cell.served.way):
            assert await attempt(cell, kind, verdict=verdict, **place) == expected, (place, verdict)


async def test_a_guard_decides_on_each_kind_of_method(cell, kind):
    await check_verdicts(cell, kind, ["coroutine", "plain"], ["raise", "False", "None", "True"])


@pytest.mark.slow
async def test_each_verdict_means_the_same_in_each_form(cell):
    await check_verdicts(cell, UNARY, DECIDING, STATUSES)


async def test_a_generator_fails_the_call_and_the_log_says_why(cell):
    known = len(cell.served.log)
    await check_verdicts(cell, UNARY, GENERATORS, ["True"])
    await cell.served.until(lambda: "a guard must not be a generator" in cell.served.log[known:])


async def test_a_refused_request_is_not_parsed(cell):
    assert await attempt(cell, request=b"\xff", service="coroutine", verdict="raise") == ("UNAUTHENTICATED", [])


async def test_only_its_own_handler_sees_the_variables_that_a_guard_sets(cell, way):
    for place in places_of("plain", way) + places_of("coroutine", way):
        assert await attempt(cell, verdict="log in", **place) == ("OK", ["handled for Ada"])
        assert await attempt(cell) == ("OK", ["handled for nobody"])


async def test_the_deadline_cancels_a_guard(cell):
    for timeout in (0.05, 0.5, 5, 50):  # on a busy machine, a short deadline may pass before the guard begins
        call_id = next(ids)
        outcome = await cell.call(metadata={"id": call_id, "service": "endless"}, timeout=timeout)
        assert outcome.status == "DEADLINE_EXCEEDED"
        if events_of(cell.served, call_id):
            break
    await cell.served.until(lambda: events_of(cell.served, call_id) == ["waits", "cancelled"])


async def test_a_call_that_ends_leaves_a_shared_future_to_other_calls(cell):
    metadata = {"id": next(ids), "service": "shared"}
    for timeout in (0.05, 0.1, 0.5, 5, 50):
        assert (await cell.call(metadata=metadata, timeout=timeout)).status == "DEADLINE_EXCEEDED"
        if events_of(cell.served, metadata["id"]):
            break
    assert (await cell.call(metadata=metadata | {"verdict": "True"})).status == "OK"


@pytest.mark.parametrize("form", ["endless", "stubborn"])
async def test_a_caller_that_leaves_cancels_a_guard_and_no_handler_runs(cell, served, form):
    call_id = next(ids)
    metadata = {"id": call_id, "service": form}
    if cell.caller == "native":
        calling = asyncio.create_task(cell.call(metadata=metadata))
        await served.until(lambda: events_of(served, call_id))
        calling.cancel()
        await asyncio.wait([calling])
    else:
        headers, body = http_request(cell.caller, UNARY, [b""])
        with closing(HTTPConnection(cell.host, served.http_port)) as connection:
            connection.request("POST", "/laws.Probe/UNARY_UNARY", body, headers | metadata)
            await served.until(lambda: events_of(served, call_id))
    await served.until(lambda: events_of(served, call_id) != ["waits"])
    await attempt(cell)  # gives the handler time to run
    assert events_of(served, call_id) == ["waits", "cancelled"]


async def test_the_guard_and_the_handler_get_the_asgi_scope_of_their_own_request(cell):
    path = "/laws.Scopes/UNARY_UNARY"
    outcomes = await asyncio.gather(*[cell.call(path=path, metadata={"service": "scope"}) for _ in range(2)])
    scopes = {Note().parse(reply).text for outcome in outcomes for reply in outcome.replies}
    assert [scope.split()[0] for scope in scopes] == (["none"] if cell.caller == "native" else [path, path])


@pytest.mark.slow
@pytest.mark.parametrize("app", ["guarded:with_async_def"])
async def test_each_way_starts_with_an_async_def(cell, way):
    if way == "grpclib":
        pytest.skip("grpclib's server has no guard of its own")
    assert await attempt(cell, verdict="False") == ("PERMISSION_DENIED", [])
    assert await attempt(cell, verdict="True") == ("OK", ["handled for nobody"])


async def test_a_name_of_the_metadata_is_read_in_any_case(cell, way):
    if way == "grpclib":
        pytest.skip("on grpclib's server, the metadata is grpclib's own")
    assert await attempt(cell, service="capitals", **{"x-tenant": "acme"}) == ("OK", ["handled for nobody"])

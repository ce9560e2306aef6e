"""Law 11: a caller that stays gets a status. Interceptors exit, and `AsgiServer` returns, after the handler."""

from itertools import count

import pytest
from grpclib.const import Cardinality

from tests.laws.serving.apps.probe import Note
from tests.laws.serving.callers import UNARY
from tests.laws.serving.paced import PacedHttp, PacedNative
from tests.laws.serving.ways import PATIENCE

APP = "ending:app"
SLOW_WAYS = {"run", "workers"}
NAMES = (f"call-{number}" for number in count())

each_handler = pytest.mark.parametrize("handler", ["async", "in_thread"])


def steps(served, name):
    return [event.split()[1] for event in served.events if event.startswith(f"{name} ")]


def skip_grpclib(cell):
    if cell.served.way == "grpclib":
        pytest.skip("grpclib's server has no interceptors, and ends calls in its own way")


def ask(cell, handler, kind, name, action, *, timeout=PATIENCE):
    path = f"/laws.{handler}/{kind.name}"
    return cell.call(kind, [Note(f"{name} {action}")], path=path, metadata={"recorded-as": name}, timeout=timeout)


async def check_order(served, name):
    around = {"grpclib": [], "uvicorn": ["interceptor", "asgi"]}.get(served.way, ["interceptor"])
    await served.until(lambda: len(steps(served, name)) == 2 + len(around))
    assert steps(served, name) == ["began", "handler", *around]


async def ask_to_end(cell, handler, kind, action):
    name = next(NAMES)
    (cell.served.folder / name).touch()
    outcome = await ask(cell, handler, kind, name, action)
    await check_order(cell.served, name)
    return outcome


async def let_end(cell, name):
    await ask_to_end(cell, "async", UNARY, "return")  # meanwhile the server notices that the other call is over
    (cell.served.folder / name).touch()
    await check_order(cell.served, name)


async def leave(cell, handler, kind, action):
    name, served = next(NAMES), cell.served
    call = PacedNative(served.port, "native") if cell.caller == "native" else PacedHttp(served.http_port, cell.caller)
    call.service = f"laws.{handler}"
    call.begin(kind, Note(f"{name} {action}"), {"recorded-as": name})
    call.send()
    await served.until(lambda: steps(served, name))
    while action == "flood" and not call.received:
        call.read()
    call.close()
    await let_end(cell, name)


@each_handler
async def test_after_a_return_or_an_error(cell, kind, handler):
    assert (await ask_to_end(cell, handler, kind, "return")).status == "OK"
    assert (await ask_to_end(cell, handler, kind, "text")).status == "NOT_FOUND"


@each_handler
async def test_after_a_deadline(cell, kind, handler):
    skip_grpclib(cell)
    name, timeout = None, 0.03
    while "began" not in steps(cell.served, name):  # on a busy machine, a call may expire before it begins
        name = next(NAMES)
        assert (await ask(cell, handler, kind, name, "stay", timeout=timeout)).status == "DEADLINE_EXCEEDED"
        timeout *= 2
    await let_end(cell, name)


@each_handler
async def test_after_the_caller_has_left(cell, kind, handler):
    skip_grpclib(cell)
    await leave(cell, handler, kind, "stay")


@pytest.mark.parametrize("handler", ["in_thread", "betterproto"])
async def test_after_the_caller_has_left_in_the_middle_of_a_reply(cell, handler):
    skip_grpclib(cell)
    await leave(cell, handler, Cardinality.UNARY_STREAM, "flood")


@each_handler
async def test_a_refusal_takes_any_value(cell, kind, handler):
    skip_grpclib(cell)
    for action, text in {"number": "7", "exception": "why", "enum": "why", "zero": "0", "none": ""}.items():
        outcome = await ask_to_end(cell, handler, kind, action)
        assert (outcome.status, outcome.message) == ("NOT_FOUND", text)


@each_handler
async def test_a_refusal_that_cannot_be_sent_is_a_bug(cell, handler):
    skip_grpclib(cell)
    served = cell.served
    for action in ("unprintable", "no-status", "no-code", "bad-detail"):
        before = len(served.log)
        outcome = await ask_to_end(cell, handler, UNARY, action)
        assert outcome.status == "INTERNAL", action
        expected = outcome.message.split("; ")[1], "ending.py"
        await served.until(lambda: all(text in served.log[before:] for text in expected))  # noqa: B023

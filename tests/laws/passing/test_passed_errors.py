"""Law 20: a handler has worked, and then lets the error of another call pass.

Its caller is not told that the call has not run, and no client repeats a call that is not idempotent. Unless the error
is the other server's answer, the log names the call that has failed.
"""

import asyncio
import logging
from functools import partial
from typing import Any, NamedTuple

import pytest

from orbit_lite import BreakerOpen, ConnectionPool, Executed, LoadShed, OrbitError
from orbit_lite.raft import NotLeader
from orbit_lite.rpc import Status, Unavailable, current_call, rpc_error
from tests.laws.passing.scene import NOTIFY, PAY, WAYS, Service, notify, raising, refusing, try_to

ANSWERS = {"INVALID_ARGUMENT", "NOT_FOUND", "ALREADY_EXISTS", "FAILED_PRECONDITION", "ABORTED", "DATA_LOSS"}


class Inner(NamedTuple):
    """A call that fails, and the words by which a log names it."""

    call: Any
    names: tuple[str, ...]


async def refused_with(error, scene):
    mail = await scene.mail(refusing(error) if error.executed is Executed.NO else raising(error))
    return Inner(partial(notify, mail), (NOTIFY, mail.endpoint.url))


def shed(scene):
    return refused_with(LoadShed("too much mail", metadata={"retry-after": "30"}), scene)


def remote_follower(scene):
    return refused_with(NotLeader("ask the leader"), scene)


async def dead_server(scene):
    url = scene.closed_port()
    return Inner(partial(notify, await scene.channel(url)), (NOTIFY, url))


async def open_breaker(scene):
    url = await scene.serve(Service(raising(Unavailable("broken")), NOTIFY))
    pool = await scene.enter_async_context(ConnectionPool())
    channel = pool.channel(url)

    async def call():
        while True:
            try:
                await notify(channel, timeout=0.05)
            except BreakerOpen:
                raise
            except OrbitError:
                continue

    return Inner(call, (NOTIFY, url))


async def shorter_deadline(scene):
    mail = await scene.mail(asyncio.Event().wait)
    return Inner(partial(notify, mail, timeout=0.01), (NOTIFY, mail.endpoint.url))


async def passed_deadline(scene):
    mail = await scene.mail(asyncio.Event().wait)
    return Inner(partial(notify, mail, timeout=0), (NOTIFY, mail.endpoint.url))


async def after_a_commit(name, arguments, scene):
    (member,) = await scene.members(["lonely"])

    async def call():
        await try_to(member.propose("total", b"100"))
        await member.stop()
        await getattr(member, name)(*arguments)

    return Inner(call, (name, "lonely"))


INNER = {
    **{status.name: partial(refused_with, rpc_error(status, "no")) for status in Status if status is not Status.OK},
    "LoadShed": shed,
    "NotLeader of a server": remote_follower,
    "ConnectError": dead_server,
    "BreakerOpen": open_breaker,
    "shorter deadline": shorter_deadline,
    "passed deadline": passed_deadline,
    "propose": partial(after_a_commit, "propose", ("total", b"1")),
    "read": partial(after_a_commit, "read", ()),
    "transfer_leadership": partial(after_a_commit, "transfer_leadership", ()),
}


def anew(error):
    raise type(error)(error.message, code=error.code, executed=Executed.MAYBE) from error


def with_its_executed(error):
    raise Unavailable("no receipt", executed=error.executed) from error


def with_its_metadata(error):
    raise Unavailable("no receipt", metadata=dict(error.metadata))


def from_its_parts(error):
    raise rpc_error(Status.UNAVAILABLE, error.message, metadata=error.metadata)


def with_its_trailers(error):
    current_call().add_trailing_metadata(error.metadata)
    raise Unavailable("no receipt")


def itself_with_its_trailers(error):
    current_call().add_trailing_metadata(error.metadata)
    raise error


@pytest.mark.parametrize("inner", INNER)
@pytest.mark.parametrize("way", WAYS)
async def test_a_passed_error_tells_the_truth(scene, caplog, way, inner):
    failing = await INNER[inner](scene)
    payments = Service(failing.call, way=way)
    error = await scene.failure(payments)
    assert error.executed is not Executed.NO
    assert payments.runs == 1
    lines = [one.getMessage() for one in caplog.records if one.levelno >= logging.WARNING and PAY in one.getMessage()]
    if inner in ANSWERS:
        assert (error.code.name, error.message, lines) == (inner, "no", [])
    else:
        assert any(all(name in line for name in failing.names) for line in lines), lines


@pytest.mark.parametrize(
    "handle", [anew, with_its_executed, with_its_metadata, from_its_parts, with_its_trailers, itself_with_its_trailers]
)
@pytest.mark.parametrize("inner", ["UNAUTHENTICATED", "LoadShed", "NotLeader of a server", "read"])
@pytest.mark.parametrize("way", WAYS)
async def test_what_a_handler_takes_from_an_error_tells_the_truth(scene, way, inner, handle):
    failing = await INNER[inner](scene)

    async def work():
        try:
            await failing.call()
        except OrbitError as error:
            failure = error
        handle(failure)

    payments = Service(work, way=way)
    error = await scene.failure(payments)
    assert error.executed is not Executed.NO
    assert payments.runs == 1
    if inner == "LoadShed" and handle not in (anew, with_its_executed):
        assert dict(error.metadata)["retry-after"] == "30"

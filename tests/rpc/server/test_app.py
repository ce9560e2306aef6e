"""`Server` and `AsgiServer` serve a `ServerApp` as `orbit-lite run` does."""

from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from grpclib.const import Cardinality, Handler
from grpclib.events import RecvRequest, SendMessage, SendRequest, listen

from orbit_lite.errors import ConfigurationError
from orbit_lite.rpc import AsgiServer, Channel, ResourceExhausted, Server, ServerApp, ServerConfig, Unauthenticated
from tests.helpers.echo import echo_once, exchange

ECHO, CHECK = "/test.Echo/Echo", "/grpc.health.v1.Health/Check"


class Echo:
    def __mapping__(self):
        return dict.fromkeys((ECHO, CHECK), Handler(echo_once, Cardinality.UNARY_UNARY, bytes, bytes))


def check_token(call) -> bool:
    if "token" not in call.metadata:
        raise Unauthenticated("no token")
    return True


async def ask(channel, path, request=b"a", **metadata):
    return await exchange(channel, request, path=path, metadata=metadata)


@pytest.mark.parametrize("make", [Server, AsgiServer])
async def test_the_arguments_of_an_app_apply_except_to_health_checks(make):
    seen = []

    @asynccontextmanager
    async def note(call):
        seen.append(call.method.path)
        yield

    app = ServerApp([Echo()], guard=check_token, interceptors=[note], config=ServerConfig(max_message_size=4))
    async with make(app) as server:
        await server.start("127.0.0.1", 0)
        async with Channel("127.0.0.1", server.port) as channel:
            assert await ask(channel, CHECK) == await ask(channel, ECHO, token="t") == b"a"
            with pytest.raises(Unauthenticated):
                await ask(channel, ECHO)
            assert seen == [ECHO]
            with pytest.raises(ResourceExhausted):
                await ask(channel, ECHO, b"12345", token="t")


def test_an_argument_may_add_to_an_app_but_not_replace_its_value():
    app, config = ServerApp([Echo()], guard=check_token), ServerConfig()
    assert Server(app, config=config).config is config
    with pytest.raises(ConfigurationError, match=r"replace\(app, guard="):
        Server(app, guard=print)


@pytest.mark.parametrize("make", [Server, AsgiServer])
async def test_the_listeners_of_an_app_reach_its_servers_and_its_copies_but_hear_of_no_health_check(make):
    heard = []

    def noting(name):
        async def note(event):
            heard.append(name)

        return note

    app = ServerApp([Echo()])
    listen(app, RecvRequest, noting("before the copy"))
    copy = replace(app, guard=check_token)
    listen(replace(app), RecvRequest, noting("of another copy"))
    async with make(copy) as server:
        listen(app, SendMessage, noting("after the server"))
        await server.start("127.0.0.1", 0)
        async with Channel("127.0.0.1", server.port) as channel:
            assert await ask(channel, CHECK) == await ask(channel, ECHO, token="t") == b"a"
    assert heard == ["before the copy", "after the server"]


def test_an_app_refuses_a_listener_for_an_event_of_clients():
    with pytest.raises(KeyError):
        listen(ServerApp([Echo()]), SendRequest, print)

"""A guard admits the right caller and no other, however it is written, wherever it is put, and whoever serves it."""

import asyncio
import functools
import socket
from dataclasses import dataclass

import grpclib.events
import grpclib.server
import pytest
from betterproto.grpc.grpclib_server import ServiceBase as BetterprotoBase
from grpclib.const import Cardinality, Handler

from orbit_lite import Channel, ConfigurationError, Executed, OrbitError, Server
from orbit_lite.rpc import AsgiServer, ServerApp, Unauthenticated, in_thread
from orbit_proto.orbit.shared import HealthCheckRequest, HealthCheckResponse, HealthServiceBase, HealthServiceStub
from tests.helpers.programs import run_python

CHECK = "/orbit.shared.HealthService/Check"


def is_good(call, expected="sesame"):
    assert (call.method.path, call.peer.is_local, call.context.identity, call.asgi_scope) == (CHECK, True, None, None)
    assert call.deadline is not None
    return call.metadata.get("token") == expected


def check(call, expected="sesame") -> bool:
    if not is_good(call, expected):
        raise Unauthenticated("a token is needed")
    return True


async def check_later(call: "ImportedOnlyForTypeCheckers") -> "bool":  # noqa: F821
    await asyncio.sleep(0)
    check(call)
    return True


async def is_good_later(call):
    return is_good(call)


def logged(guard):
    @functools.wraps(guard)
    def wrapper(call):
        return guard(call)

    return wrapper


def false_without_token(guard):
    @functools.wraps(guard)
    def wrapper(call):
        return "token" in call.metadata and guard(call)

    return wrapper


class Checker:
    def __call__(self, call) -> bool:
        check(call)
        return True

    async def check(self, call) -> bool:
        check(call)
        return True


GUARDS = {
    "function": check,
    "predicate": is_good,
    "None without a token": lambda call: call.metadata.get("token") and is_good(call),
    "async": check_later,
    "async predicate": is_good_later,
    "partial": functools.partial(check, expected="sesame"),
    "object": Checker(),
    "method": Checker().check,
    "decorated": logged(logged(check_later)),
    "decorator with False": false_without_token(check),
    "in a thread": in_thread(check),
}


class Generated(HealthServiceBase):
    async def check(self, request):
        return HealthCheckResponse()


class ByHand:
    async def check(self, stream):
        await stream.recv_message()
        await stream.send_message(HealthCheckResponse())

    def __mapping__(self):
        return {CHECK: Handler(self.check, Cardinality.UNARY_UNARY, HealthCheckRequest, HealthCheckResponse)}


class OfBetterproto(ByHand, BetterprotoBase):
    pass


def in_a_mixin(base, guard):
    class Secured:
        __guard__ = staticmethod(guard)

    @dataclass(slots=True)
    class Private(Secured, base):
        pass

    return Private()


def on_the_object(base, guard):
    service = base()
    service.__guard__ = guard
    return service


def by_a_class_decorator(base, guard):
    class Private(base):
        pass

    Private.__guard__ = staticmethod(guard)
    return Private()


SERVERS = {
    "guard=": lambda guard: Server([Generated()], guard=guard),
    "ServerApp": lambda guard: Server(ServerApp([Generated()], guard=guard)),
    "__guard__": lambda guard: Server([in_a_mixin(Generated, guard)]),
    "grpclib": lambda guard: grpclib.server.Server([in_a_mixin(Generated, guard)]),
}


async def admitted_tokens(server):
    """Return the tokens that get an answer. Each refusal must say that the call has not run."""
    sock = socket.create_server(("127.0.0.1", 0))
    tokens = []
    async with server, Channel(*sock.getsockname()) as channel:
        await server.start(sock=sock)
        for token in ("sesame", "wrong", None):
            metadata = {"token": token} if token else {}
            try:
                await HealthServiceStub(channel).check(HealthCheckRequest(), metadata=metadata, timeout=60)
            except OrbitError as error:
                refusal = error
            else:
                tokens.append(token)
                continue
            assert refusal.executed is Executed.NO
    return tokens


@pytest.mark.parametrize("shape", GUARDS)
@pytest.mark.parametrize("server", SERVERS)
async def test_each_shape_admits_only_the_right_token(server, shape):
    assert await admitted_tokens(SERVERS[server](GUARDS[shape])) == ["sesame"]


@pytest.mark.parametrize("attach", [in_a_mixin, on_the_object, by_a_class_decorator])
@pytest.mark.parametrize("base", [Generated, ByHand, OfBetterproto])
@pytest.mark.parametrize("server", [Server, grpclib.server.Server], ids=["ours", "grpclib"])
async def test_each_kind_of_service_keeps_its_guard(server, base, attach):
    assert await admitted_tokens(server([attach(base, check)])) == ["sesame"]


async def test_grpclib_gets_a_service_without_a_guard_as_it_is():
    service = ByHand()
    assert grpclib.server.Server(handlers=iter([service]))._mapping == service.__mapping__()


async def test_grpclibs_listeners_see_the_name_and_the_marks_of_a_guarded_handler():
    class Marked(ByHand):
        async def check(self, stream):
            await super().check(stream)

        check.role = "admin"

    async def note(event):
        seen.add((event.method_func.__name__, event.method_func.role, event.method_func.__self__ is service))

    seen = set()
    service = on_the_object(Marked, check)
    server = grpclib.server.Server([service])
    grpclib.events.listen(server, grpclib.events.RecvRequest, note)
    assert await admitted_tokens(server) == ["sesame"]
    assert seen == {("check", "admin", True)}


HOSTS = {
    "we come first": "import orbit_lite, grpclib.server",
    "grpclib comes first": "import grpclib.server, orbit_lite",
    "an earlier hook asks all other finders": """
class Hook:
    def find_spec(self, *arguments):
        return next(filter(None, (one.find_spec(*arguments) for one in sys.meta_path if one is not self)), None)
sys.meta_path.insert(0, Hook())
import orbit_lite
""",
    "the host puts all finders behind its own": """
import orbit_lite
from importlib.machinery import PathFinder
class Gate:
    finders = sys.meta_path[:]
    find_distributions = staticmethod(PathFinder.find_distributions)
    def find_spec(self, *arguments):
        return next(filter(None, (one.find_spec(*arguments) for one in self.finders)), None)
sys.meta_path[:] = [Gate()]
""",
    "a subclass has replaced the server": """
import grpclib.server
class Traced(grpclib.server.Server):
    def __init__(self, services=(), **options):
        super().__init__(services, **options)
grpclib.server.Server = Traced
import orbit_lite
async def make():
    Traced()
asyncio.run(make())
""",
}


@pytest.mark.parametrize("stand_in", ["None", "MagicMock()", "ModuleType('stub')"])
def test_the_library_loads_if_grpclibs_server_is_blocked_or_mocked(stand_in):
    program = f"""
import sys
from types import ModuleType
from unittest.mock import MagicMock
sys.modules["grpclib.server"] = {stand_in}
import orbit_lite
"""
    run_python("-c", program)


@pytest.mark.slow
@pytest.mark.parametrize("host", HOSTS)
def test_grpclib_runs_guards_however_the_host_imports_it(host):
    program = f"""
import asyncio, sys
{HOSTS[host]}
from grpclib.const import Cardinality, Handler
from grpclib.testing import ChannelFor
from betterproto.lib.google.protobuf import Empty
import grpclib
class Private:
    def __guard__(self, call):
        return False
    def __mapping__(self):
        return {{"/a.B/C": Handler(print, Cardinality.UNARY_UNARY, Empty, Empty)}}
async def main():
    async with ChannelFor([Private()]) as channel:
        try:
            await grpclib.client.UnaryUnaryMethod(channel, "/a.B/C", Empty, Empty)(Empty())
        except grpclib.GRPCError as error:
            print(error.status.name, type(grpclib.server.__loader__) is type(grpclib.__loader__))
asyncio.run(main())
"""
    assert run_python("-c", program).stdout.split() == ["PERMISSION_DENIED", "True"]


def declared(call) -> None:
    token = call.metadata.get("token")
    return token and token == "sesame"


async def declared_later(call: "ImportedOnlyForTypeCheckers") -> "None":  # noqa: F821
    declared(call)


class Declared:
    async def __call__(self, call) -> None:
        declared(call)


DECLARED = {
    "function": declared,
    "async, in quotes": declared_later,
    "partial": functools.partial(declared),
    "object": Declared(),
    "method": Declared().__call__,
    "decorated": false_without_token(declared),
    "in a thread": in_thread(declared),
}


@pytest.mark.parametrize("shape", DECLARED)
@pytest.mark.parametrize("server", [*SERVERS, "AsgiServer"])
async def test_a_guard_that_is_declared_none_is_refused_at_the_start(server, shape):
    make = SERVERS.get(server, lambda guard: AsgiServer([Generated()], guard=guard))
    with pytest.raises(ConfigurationError, match=r"(?i)declared.* is declared `-> None`.*`-> bool`.*`return True`"):
        make(DECLARED[shape])


@pytest.mark.parametrize("server", SERVERS)
async def test_a_guard_without_a_result_admits_nobody_and_the_log_says_why(server, caplog):
    def forgetful(call):
        check(call)

    assert await admitted_tokens(SERVERS[server](forgetful)) == []
    (warning,) = caplog.messages
    assert "forgetful has returned None, which refuses the call. Return True" in warning


@pytest.mark.parametrize("server", SERVERS)
async def test_a_guard_that_returns_a_user_refuses_and_the_log_says_why_once(server, caplog):
    def user_of(call):
        return {"sesame": "secret-ada"}.get(call.metadata.get("token"))

    assert await admitted_tokens(SERVERS[server](user_of)) == []
    (warning,) = caplog.messages
    assert "user_of has returned an object of class str, which refuses the call" in warning
    assert "secret-ada" not in warning

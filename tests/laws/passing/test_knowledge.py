"""An error says no more than its source knew: it arrives as YES only if it has said YES in a handler."""

import socket
from dataclasses import dataclass
from functools import partial

import betterproto
import grpclib.server
import pytest
from grpclib.const import Handler

from orbit_lite import BalancedChannel, ConnectionPool, Executed, errors, rpc
from orbit_lite.raft import ProposalLost
from tests.helpers.sub_messages import low_limit  # noqa: F401  # a fixture
from tests.laws.passing.clients import CLIENTS
from tests.laws.passing.scene import NOTIFY, PAY, WAYS, Service, nothing, notify, raising

NO, MAYBE, YES = Executed.NO, Executed.MAYBE, Executed.YES
SAID_YES = {"orbit-executed": "yes"}


def with_copied_trailers():
    rpc.current_call().add_trailing_metadata(SAID_YES)
    return rpc.UnknownError("no receipt")


#: Each error's status, or its metadata, would make a caller conclude YES.
ERRORS = {
    "lost write": (partial(ProposalLost, "no majority"), MAYBE),
    "disk": (partial(errors.StorageError, "no disk"), MAYBE),
    "parse": (partial(errors.ParseError, "no id"), MAYBE),
    "stated": (partial(rpc.NotFound, "no note", executed=MAYBE), MAYBE),
    "copied metadata": (partial(rpc.UnknownError, "no receipt", metadata=SAID_YES), MAYBE),
    "copied trailers": (with_copied_trailers, MAYBE),
    "an answer": (partial(rpc.NotFound, "no note"), YES),
    "grpclib's answer": (partial(grpclib.GRPCError, grpclib.Status.NOT_FOUND, "no note"), YES),
}


@pytest.mark.parametrize("client", CLIENTS)
@pytest.mark.parametrize("way", WAYS)
async def test_only_a_yes_of_the_handler_arrives_as_yes(scene, way, client):
    async def work():
        raise make()

    payments = Service(work, way=way)
    url = await scene.serve(payments)
    for name, (make, executed) in ERRORS.items():  # noqa: B007  # `work` reads it
        assert (await client(scene, url, payments)).executed is executed, name
    assert payments.runs == len(ERRORS)


@pytest.mark.parametrize("package", ["orbit.consensus", "orbit.lite"])
async def test_a_refusal_of_a_nodes_service_does_not_arrive_as_yes(scene, package):
    error = await scene.failure(Service(raising(errors.ParseError("no id")), f"/{package}.Example/Ask"))
    assert isinstance(error, errors.ParseError)
    assert error.executed is MAYBE


@pytest.mark.parametrize("way", WAYS)
async def test_a_gateway_does_not_turn_a_lost_write_into_yes(scene, way):
    mail = await scene.channel(await scene.serve(Service(raising(ProposalLost("no majority")), NOTIFY)))
    error = await scene.failure(Service(partial(notify, mail), way=way))
    assert (error.code, error.executed) == (ProposalLost.code, MAYBE)


@pytest.mark.parametrize("client", CLIENTS)
@pytest.mark.parametrize("way", [*WAYS, "grpclib"])
async def test_the_error_of_a_guard_never_says_yes(scene, way, client):
    class Guarded(Service):
        def __guard__(self, call):
            raise rpc.InvalidArgument("a tenant is needed")

    payments = Guarded(nothing, way=way)
    if way == "grpclib":
        bound = socket.create_server(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{bound.getsockname()[1]}"
        await (await scene.enter_async_context(grpclib.server.Server([payments]))).start(sock=bound)
    else:
        url = await scene.serve(payments)
    error = await client(scene, url, payments)
    assert (type(error), error.executed, payments.runs) == (rpc.InvalidArgument, MAYBE, 0)


@dataclass(eq=False, repr=False)
class Tree(betterproto.Message):
    branches: list["Tree"] = betterproto.message_field(1)  # noqa: RUF009


class Forester(Service):
    attempts = 0

    def __mapping__(self):
        ((path, handler),) = super().__mapping__().items()
        return {path: Handler(self.count, handler.cardinality, Tree, bytes)}

    async def count(self, call):
        self.attempts += 1
        await self.serve(call)


@pytest.mark.usefixtures("low_limit")
@pytest.mark.parametrize("size", [25_001, 100_000], ids=["in one frame", "in many frames"])
@pytest.mark.parametrize("balances", [False, True])
@pytest.mark.parametrize("way", WAYS)
async def test_a_request_with_too_many_sub_messages_says_no_and_is_sent_once(scene, way, balances, size):
    forester = Forester(nothing, way=way)
    url = await scene.serve(forester, config=rpc.ServerConfig(max_message_size=200_000))
    pool = await scene.enter_async_context(ConnectionPool(retry=rpc.RetryConfig(idempotent_methods={PAY})))
    channel = await scene.enter_async_context(BalancedChannel(url, pool=pool)) if balances else pool.channel(url)
    with pytest.raises(rpc.ResourceExhausted, match="25000 sub-messages") as raised:
        await channel.unary_unary(PAY, b"\n\0" * size, bytes)
    assert (raised.value.executed, raised.value.retryable) == (NO, False)
    assert (forester.attempts, forester.runs) == (1, 0)

"""Law 13 for the transaction sender: it never says NO of a message that may have taken effect.

A coordinator that is told NO sends no Abort, so its participant would keep a reservation.
"""

import asyncio
import pickle
from contextlib import AsyncExitStack
from functools import partial

import grpclib.client
import grpclib.server
import pytest

from orbit_lite import AddressableReference, GrpcTransactionMessageSender, NodeId, Server, TransactionId
from orbit_lite.converters import NodeIdConverter, TransactionMessageConverter, TransactionTargetConverter
from orbit_lite.errors import (
    AddressableNotFound,
    AuthenticationError,
    ClusterError,
    DrainingError,
    Executed,
    InvocationFailed,
    NetworkError,
    OrbitError,
    StateUnknown,
    TimeoutError,
    TransactionInDoubt,
)
from orbit_lite.model import Commit
from orbit_lite.raft import ProposalLost
from orbit_lite.rpc import NotFound, PermissionDenied, TransportConfig, current_call
from orbit_lite.services import BroadcastFailed, OrbitTransactionService
from orbit_lite.services.transactions.service import MAX_TARGETS
from orbit_proto.orbit.transactions import BroadcastMessageRequest, TransactionMessageRequest, TransactionServiceStub
from tests.services.transactions.broadcasts import missed

NO, MAYBE, YES = Executed.NO, Executed.MAYBE, Executed.YES
ME = NodeId("coordinator")
COMMIT = Commit(TransactionId.new(ME))
ALICE, BOB = (AddressableReference.of("Account", name) for name in ("alice", "bob"))


class Bank(AsyncExitStack):
    """A node whose handler awaits `work(target)`, and the resolver that finds that node."""

    def __init__(self, port):
        super().__init__()
        self.port = port

    async def start(self, work, **options):
        self.work = work
        service = OrbitTransactionService(NodeId("bank"), **options)
        service.set_default_handler(self)
        self.server = await self.enter_async_context(Server([service]))
        await self.server.start("127.0.0.1", self.port)

    async def sender(self, config=None):
        return await self.enter_async_context(GrpcTransactionMessageSender(ME, self, config))

    async def handle(self, target, message, *, sender):
        await self.work(target)

    async def resolve_addressable(self, target):
        return NodeId("bank")

    async def resolve_node(self, node):
        return f"127.0.0.1:{self.port}"


@pytest.fixture
async def bank(reserve_port):
    async with Bank(reserve_port()) as bank:
        yield bank


def raising(make_error):
    async def work(target):
        raise make_error("the majority is away")

    return work


def refusing(make_error):
    async def work(target):
        raise current_call().refuse(make_error("the majority is away"))

    return work


async def send(sender):
    with pytest.raises(OrbitError) as raised:
        await sender.send_message(ALICE, COMMIT)
    return raised.value


async def broadcast(sender):
    (delivery,) = (await missed(sender.broadcast_message([ALICE], COMMIT))).failed
    return delivery.error


#: What a handler raises, and the class and the `executed` with which it arrives.
REFUSALS = {
    "ProposalLost": (ProposalLost, ClusterError, MAYBE),
    "StateUnknown": (StateUnknown, ClusterError, MAYBE),
    "TransactionInDoubt": (TransactionInDoubt, ClusterError, MAYBE),
    "stated MAYBE": (partial(PermissionDenied, executed=MAYBE), AuthenticationError, MAYBE),
    "stated YES": (partial(ClusterError, executed=YES), ClusterError, MAYBE),
    "a quoted prefix": (lambda text: OrbitError(f"Cluster error: {text}"), ClusterError, MAYBE),
    "ClusterError": (ClusterError, ClusterError, MAYBE),
    "stated NO": (partial(ClusterError, executed=NO), ClusterError, MAYBE),
    "DrainingError": (DrainingError, ClusterError, MAYBE),
    "AddressableNotFound": (AddressableNotFound, AddressableNotFound, MAYBE),
    "InvocationFailed": (InvocationFailed, InvocationFailed, YES),
}


@pytest.mark.parametrize("refusal", REFUSALS)
@pytest.mark.parametrize("deliver", [send, broadcast])
async def test_a_handlers_error_never_says_no_also_when_it_is_repeated(bank, deliver, refusal):
    make_error, kind, executed = REFUSALS[refusal]
    await bank.start(raising(make_error))
    sender = await bank.sender()
    for _ in range(2):
        error = await deliver(sender)
        assert (type(error), error.executed) == (kind, executed)
        assert error.message == "Transaction message failed: the majority is away"


@pytest.mark.parametrize(
    ("raised", "kind"),
    [
        (ClusterError, ClusterError),
        (DrainingError, ClusterError),
        (AddressableNotFound, AddressableNotFound),
        (NetworkError, NetworkError),
        (InvocationFailed, InvocationFailed),
        (NotFound, OrbitError),
    ],
)
@pytest.mark.parametrize("deliver", [send, broadcast])
async def test_a_refusal_says_no_also_when_it_is_repeated(bank, deliver, raised, kind):
    await bank.start(refusing(raised))
    sender = await bank.sender(TransportConfig(retry_backoff_initial=0))
    for _ in range(2):
        error = await deliver(sender)
        assert (type(error), error.executed) == (kind, NO)


@pytest.mark.parametrize("count", [20, pytest.param(MAX_TARGETS, marks=pytest.mark.slow)])
async def test_each_target_of_a_broadcast_has_its_own_outcome(bank, count):
    outcomes = None, NO, MAYBE
    shared = ClusterError("no")

    async def work(target):
        if (executed := outcomes[int(str(target.key)) % 3]) is not None:
            error = current_call().refuse(shared) if executed is NO else shared
            await asyncio.sleep(0)  # the other targets raise the same object meanwhile
            raise error

    await bank.start(work)
    targets = [AddressableReference.of("Account", number) for number in range(count)]
    result = await missed((await bank.sender()).broadcast_message(targets, COMMIT))
    told = [delivery.error and delivery.error.executed for delivery in result.deliveries]
    assert told == [outcomes[number % 3] for number in range(count)]


@pytest.mark.parametrize("deliver", [send, broadcast])
async def test_a_refusal_after_a_restart_says_maybe_if_an_earlier_attempt_has_reached_the_handler(bank, deliver):
    has_begun = asyncio.Event()

    async def work(target):
        has_begun.set()
        await asyncio.Event().wait()

    await bank.start(work)
    failure = asyncio.create_task(deliver(await bank.sender()))
    await has_begun.wait()
    bank.server.close()
    await bank.server.wait_closed()
    await bank.start(refusing(AddressableNotFound))
    error = await failure
    assert (type(error), error.executed) == (AddressableNotFound, MAYBE)


@pytest.mark.parametrize("deliver", [send, broadcast])
async def test_a_refusal_keeps_its_no_if_no_earlier_attempt_was_sent(bank, deliver):
    sender = await bank.sender()
    failure = asyncio.create_task(deliver(sender))
    while not (await sender.get_stats()).total_errors:  # noqa: ASYNC110  # a failed dial has no event
        await asyncio.sleep(0.01)
    await bank.start(refusing(AddressableNotFound))
    error = await failure
    assert (type(error), error.executed) == (AddressableNotFound, NO)


async def test_a_broadcast_that_is_repeated_for_one_target_keeps_the_no_of_another(bank):
    timeouts = [TimeoutError("the database is slow")]

    async def work(target):
        raise timeouts.pop() if target == ALICE and timeouts else current_call().refuse(DrainingError("the node stops"))

    await bank.start(work)
    sender = await bank.sender(TransportConfig(attempt_timeout=10))
    result = await missed(sender.broadcast_message([ALICE, BOB], COMMIT))
    assert [(type(one.error), one.error.executed) for one in result.failed] == [
        (ClusterError, MAYBE),
        (ClusterError, NO),
    ]


async def test_another_librarys_sender_gets_the_text_of_orbit_rs(bank):
    await bank.start(raising(ProposalLost))
    sender, message = NodeIdConverter.to_text(ME), TransactionMessageConverter.to_proto(COMMIT)
    async with grpclib.client.Channel("127.0.0.1", bank.port) as channel:
        stub = TransactionServiceStub(channel)
        answer = await stub.send_transaction_message(TransactionMessageRequest(sender, "Account", "alice", message))
        targets = [TransactionTargetConverter.to_proto(BOB)]
        answers = await stub.broadcast_transaction_message(BroadcastMessageRequest(sender, targets, message))
    assert answer.error_message == "Cluster error: the majority is away"
    assert answers.errors == ["Account:bob: Cluster error: the majority is away"]


@pytest.mark.parametrize(
    ("text", "executed"), [("Account:alice", NO), ("Courier:north", MAYBE)], ids=["the target", "another actor"]
)
@pytest.mark.parametrize("deliver", [send, broadcast])
async def test_a_peer_that_sends_only_text_is_believed_only_that_it_lacks_the_target(bank, deliver, text, executed):
    """Orbit-RS answers in the same way."""

    async def work(target):
        raise AddressableNotFound(text)

    bank.work, service = work, OrbitTransactionService(NodeId("bank"))
    service.set_default_handler(bank)
    server = grpclib.server.Server([service])
    await server.start("127.0.0.1", bank.port)
    bank.push_async_callback(server.wait_closed)
    bank.callback(server.close)
    error = await deliver(await bank.sender())
    assert (type(error), error.executed) == (AddressableNotFound, executed)


async def test_a_clear_bit_of_an_earlier_release_proves_nothing(bank, monkeypatch):
    """0.14.0 leaves the bit clear for an error that a handler has let pass after its work."""

    def send_doubts(failures):
        current_call().add_trailing_metadata({"orbit-may-have-run-bin": b"\x01"})

    monkeypatch.setattr("orbit_lite.services.transactions.service.send_doubts", send_doubts)
    await bank.start(raising(NetworkError))
    result = await missed((await bank.sender()).broadcast_message([ALICE, BOB], COMMIT))
    assert [one.error.executed for one in result.failed] == [MAYBE, MAYBE]


@pytest.mark.parametrize("deliver", [send, broadcast])
async def test_a_message_that_is_not_admitted_has_not_run(bank, deliver):
    await bank.start(raising(ProposalLost), admit=lambda sender, message: False)
    error = await deliver(await bank.sender())
    assert (type(error), error.executed) == (PermissionDenied, NO)


async def test_a_target_that_refuses_with_a_timeout_does_not_speak_for_the_others(bank):
    async def work(target):
        if target == ALICE:
            raise current_call().refuse(TimeoutError("no lock in time"))

    await bank.start(work)
    sender = await bank.sender(TransportConfig(attempt_timeout=10, retry_backoff_initial=0.2))
    failure = asyncio.create_task(missed(sender.broadcast_message([ALICE, BOB], COMMIT)))
    while not (await sender.get_stats()).total_requests:  # noqa: ASYNC110  # an answer has no event
        await asyncio.sleep(0.001)
    await bank.server.drain(10)
    bank.server.close()
    bob = (await failure).deliveries[1]
    assert bob.is_delivered or bob.error.executed is not NO


# ---------------------------------------------------------------- a broadcast that misses a target


@pytest.mark.parametrize(
    ("works", "executed"),
    [
        ((refusing(ClusterError), refusing(ClusterError)), NO),
        ((refusing(ClusterError), raising(ClusterError)), MAYBE),
        ((refusing(ClusterError), None), MAYBE),
        ((None, refusing(ClusterError)), MAYBE),
    ],
    ids=["both refuse", "one fails", "the second accepts", "the first accepts"],
)
async def test_a_broadcast_that_misses_a_target_raises_with_its_result(bank, works, executed):
    async def work(target):
        if (of_target := works[target == BOB]) is not None:
            await of_target(target)

    await bank.start(work)
    with pytest.raises(BroadcastFailed, match=r"missed \d of 2 targets") as raised:
        await (await bank.sender()).broadcast_message([ALICE, BOB], COMMIT)
    for error in raised.value, pickle.loads(pickle.dumps(raised.value)):  # noqa: S301
        assert isinstance(error, ClusterError)
        assert error.executed is executed
        assert [one.is_delivered for one in error.result.deliveries] == [one is None for one in works]
        assert error.result.failed[0].error.executed is NO


async def test_a_broadcast_that_reaches_nobody_raises_a_network_error(bank):
    sender = await bank.sender(TransportConfig(retry_attempts=0))
    with pytest.raises(NetworkError) as raised:
        await sender.broadcast_message([ALICE, BOB], COMMIT)
    assert raised.value.executed is NO
    assert [one.target for one in raised.value.result.failed] == [ALICE, BOB]

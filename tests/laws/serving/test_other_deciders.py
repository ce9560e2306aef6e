"""Law 4 for the other functions of a user that decide who gets in: no form of a refusal admits the caller."""

import asyncio
import inspect
from concurrent.futures import Future
from contextlib import asynccontextmanager, contextmanager, suppress

import pytest

from orbit_lite.actors.wire.calls import write_call
from orbit_lite.errors import AuthenticationError, ConfigurationError, Executed, OrbitError
from orbit_lite.model import AddressableReference, Identity, InvocationRequest, NodeId, Role
from orbit_lite.rpc import Server
from orbit_lite.security import ClusterCredentials
from orbit_lite.services import InvocationStream, OrbitConnectionService, OrbitTransactionService
from orbit_proto.orbit.lite import ActorsStub, InvokeRequest
from orbit_proto.orbit.transactions import TransactionServiceStub
from tests.helpers.loopback import connected_to
from tests.helpers.mutual_tls import ask, context, files
from tests.services.transactions.participant import Participant, broadcast, request

pytestmark = pytest.mark.pypy

NODE, ACCOUNT = NodeId("n1"), AddressableReference.of("Account", "a")
FULL = "needs the full install"


def raises(*_, **__) -> bool:
    raise AuthenticationError("not for you")


async def coroutine(*_, **__) -> bool:
    await asyncio.sleep(0)
    raises()
    return True


def generator(*_, **__):
    yield raises()


async def async_generator(*_, **__):
    yield raises()


def future(*_, **__):
    made = Future()
    made.set_exception(AuthenticationError("not for you"))
    return made


FORMS = [raises, coroutine, generator, async_generator, future, pytest.param(contextmanager(generator), id="manager")]


class Host:
    has_run = False

    def run_at_once(self, *_):
        self.has_run = True
        return "1"

    async def handle(self, *_, **__):
        return self.run_at_once()


@asynccontextmanager
async def serving(service, **options):
    async with connected_to(Server([service], **options)) as channel:
        yield channel


# Each of these returns whether a caller gets in.


async def admit(function, _):
    service, participant = OrbitTransactionService(NODE, admit=function), Participant()
    service.register("Account", participant)
    async with serving(service) as channel:
        with suppress(OrbitError):
            await TransactionServiceStub(channel).send_transaction_message(request())
        with suppress(OrbitError):
            await TransactionServiceStub(channel).broadcast_transaction_message(broadcast("Account:b"))
    return bool(participant.handled)


async def allow_on_stream(function, _):
    host = Host()
    async with serving(OrbitConnectionService(NODE, host, allow=function)) as channel:
        stream = InvocationStream(channel)
        with suppress(OrbitError):
            await stream.invoke(InvocationRequest(ACCOUNT, "read", "[]"), timeout=60)
        await stream.close()
    return host.has_run


async def allow(function, _, **options):
    actors, host = pytest.importorskip("orbit_lite.node.services.actors.service", reason=FULL), Host()
    async with serving(actors.ActorsService(NODE, host, host, function), **options) as channel:
        for _ in range(3):  # later calls take the fast paths
            with suppress(OrbitError):
                await ActorsStub(channel).invoke(
                    InvokeRequest.FromString(write_call(ACCOUNT, "read", "[]")), metadata={"authorization": "Bearer a"}
                )
    return host.has_run


async def authenticate(function, _):
    guard = pytest.importorskip("orbit_lite.node.security.guard", reason=FULL)
    return await allow(None, None, guard=guard.Guard("shop", authenticate=function))


async def connects(credentials, authority):
    with suppress(OrbitError):
        await ask(credentials, context(authority.roots, authority.issue()))
        return True
    return False


async def is_revoked(function, authority):
    return await connects(ClusterCredentials(files(authority.issue()), "shop", is_revoked=function), authority)


async def recognise(function, authority):
    credentials = ClusterCredentials(files(authority.issue()), "shop")
    credentials.recognise = function
    return await connects(credentials, authority)


CLIENT = Identity("shop", "till", frozenset({Role.CLIENT}))
REFUSING = [False, None, 0, 1, "", "ada"]
#: The results that admit, and the results that refuse.
DECIDERS = {
    admit: ([True], REFUSING),
    allow_on_stream: ([True], REFUSING),
    allow: ([True], REFUSING),
    authenticate: ([CLIENT], [None, False, True]),
    is_revoked: ([False, None], [True]),
    recognise: ([CLIENT, None], [False, True, 0, "", {}]),
}


@pytest.mark.parametrize("decider", DECIDERS)
async def test_a_plain_result_decides(decider, authority):
    for results, gets_in in zip(DECIDERS[decider], (True, False), strict=True):
        for result in results:
            assert await decider(lambda *_, result=result, **__: result, authority) is gets_in, result


@pytest.mark.parametrize("decider", [admit, allow_on_stream, allow])
async def test_a_function_that_is_declared_none_is_refused_at_the_start(decider):
    def declared(*_) -> None:
        pass

    with pytest.raises(ConfigurationError, match="declared is declared `-> None`"):
        await decider(declared, None)


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("decider", DECIDERS)
async def test_no_form_of_a_refusal_admits_and_the_log_names_a_wrong_form(decider, form, authority, caplog):
    assert not await decider(form, authority)
    is_right = form is raises or (decider is admit and (inspect.iscoroutinefunction(form) or form is future))
    assert ("but it has returned" in caplog.text) is not is_right


async def test_admit_may_wait():
    assert await admit(lambda *_: asyncio.sleep(0, True), None)


@pytest.mark.parametrize("function", [raises, lambda *_: False])
async def test_a_refusal_of_admit_has_not_run(function):
    async with serving(OrbitTransactionService(NODE, admit=function)) as channel:
        with pytest.raises(OrbitError) as caught:
            await TransactionServiceStub(channel).send_transaction_message(request())
    assert caught.value.executed is Executed.NO

"""The rules for actors hold on every way into a node. A new way fails here until it says how."""

import asyncio
import http.client
import logging
from collections.abc import AsyncIterator
from contextlib import closing
from dataclasses import dataclass
from typing import Annotated
from urllib.parse import urlsplit

import pytest

from orbit_lite import ActorContext, OrbitNode, Unique, UniqueViolation, actor, workflow
from orbit_lite.converters import AddressableReferenceConverter
from orbit_lite.errors import AuthenticationError, OrbitError, Status
from orbit_lite.model import AddressableReference, InvocationRequest, Role
from orbit_lite.model.messages import PREPARE
from orbit_lite.node.admin.doctor.checks import Patient, examine
from orbit_lite.node.admin.page import application
from orbit_lite.node.admin.status.diagnosis import DiagnosisClient
from orbit_lite.rpc import Cardinality, Channel, current_call
from orbit_lite.security.permissions import METHODS
from orbit_lite.services.connection.stream import InvocationStream
from orbit_proto.orbit import lite
from tests import needs
from tests.node.security.callers import RULES, clients, settings, trusting

pytestmark = needs.signing


@dataclass
class Debt:
    cents: int = 0
    code: Annotated[str | None, Unique] = None


def caller() -> str | None:
    return (call := current_call()) and call.identity.name


@actor("Loan")
class Loan:
    state: Debt
    context: ActorContext

    async def add(self, cents: int) -> int:
        self.state.cents += cents
        return self.state.cents

    async def take(self, code: str) -> None:
        self.state.code = code

    async def take_slowly(self, code: str) -> AsyncIterator[int]:
        self.state.code = code
        yield 1

    async def who(self) -> str | None:
        return caller()

    async def approve(self) -> None:
        self.context.signal("approved")

    @workflow
    async def check(self) -> str | None:
        return caller()

    @workflow
    async def grant(self) -> list[str | None]:
        await self.context.wait("approved")
        other = self.context.actor(Loan, "other")
        steps = enumerate([caller, self.who, other.who, other.check])
        return [caller(), *[await self.context.step(f"step {number}", work) for number, work in steps]]

    @workflow
    async def reserve(self, code: str, retries: int) -> None:
        await self.context.step("take", self.take, code, retries=retries, backoff=3600)


def founder(folder, rules=RULES, **more):
    return OrbitNode(new_cluster=True, secure=True, actors=[Loan], **settings(folder, rules), **more)


def channel(node, name):
    return Channel.from_url(node.url, ssl=trusting(node), metadata={"authorization": f"Bearer {name}"})


async def send(channel, path, message=b""):
    async with channel.request(path, Cardinality.UNARY_STREAM, bytes, bytes) as call:
        await call.send_message(bytes(message), end=True)
        return await call.recv_message()


async def by_stream(channel, key, method, arguments):
    stream = InvocationStream(channel)
    try:
        return await stream.invoke(
            InvocationRequest(AddressableReference.of("Loan", key), method, arguments), timeout=30
        )
    finally:
        await stream.close()


async def denial(work):
    with pytest.raises(OrbitError) as raised:
        await work
    assert raised.value.code is Status.PERMISSION_DENIED, raised.value


def call(method, arguments='["1"]'):
    return lite.InvokeRequest(type="Loan", key="a", method=method, arguments=arguments)


#: The methods for clients that name a method of an actor, and those that name only an actor or a type.
CALLS = ["/orbit.lite.Actors/Invoke", "/orbit.lite.Actors/Stream", "/orbit.lite.Subscriptions/Watch"]
LOAN = AddressableReferenceConverter.to_proto(AddressableReference.of("Loan", "a"))
READS = {
    "/orbit.lite.Queries/FindRuns": lite.FindRunsRequest("Loan", "grant", LOAN),
    "/orbit.lite.Runs/StartRun": lite.StartRunRequest(LOAN, "grant", id="1"),
    "/orbit.lite.Subscriptions/Events": lite.SubscribeRequest(type="Loan", key="a"),
    "/orbit.lite.Queries/Find": lite.FindRequest("Loan"),
    "/orbit.lite.Queries/ListIndexes": lite.ListIndexesRequest("Loan"),
}
OTHERS = {
    # They need a session, and are tested below.
    "orbit.lite.Transactions": "Attend Begin Invoke Nest Commit RollBack Settle",
    "orbit.shared.ConnectionService": "OpenStream GetConnectionInfo",
    # test_attacks.py tests the messages.
    "orbit.transactions.TransactionService": (
        "SendTransactionMessage BroadcastTransactionMessage TransactionHealthCheck GetTransactionStatus"
    ),
    # They reach no actor.
    "grpc.health.v1.Health": "Check List Watch",
    "orbit.shared.HealthService": "Check Watch",
    "orbit.lite.Enrolment": "Introduce Enrol Renew",
    "orbit.lite.Shards": "Describe",
    "orbit.lite.NodeAdmin": "GetKeyKind",
    "xds.service.orca.v3.OpenRcaService": "StreamCoreMetrics",
    "grpc.reflection.v1.ServerReflection": "ServerReflectionInfo",
    "grpc.reflection.v1alpha.ServerReflection": "ServerReflectionInfo",
}


@pytest.mark.slow
async def test_no_route_serves_a_client_that_no_rule_names(tmp_path):
    known = {*CALLS, *READS, *(f"/{service}/{name}" for service, names in OTHERS.items() for name in names.split())}
    assert known == {path for path, roles in METHODS.items() if not roles or Role.CLIENT in roles}, (
        "list each method that METHODS opens to clients in CALLS, READS or OTHERS of this file"
    )
    async with founder(tmp_path, http_port=0) as node, channel(node, "guest") as raw, clients(node, "guest") as [guest]:
        for path in {*node.server.methods} - known:
            await denial(send(raw, path))
        for path, request in READS.items():
            await denial(send(raw, path, request))
        methods = {*node.actors.registry.get("Loan").methods, PREPARE}
        for method in methods:
            for path in CALLS:
                await denial(send(raw, path, call(method)))
            await denial(guest.transact(guest.actor("Loan", "a").invoke, method))
            with pytest.raises(OrbitError, match=r"guest may not call|only nodes"):
                await by_stream(raw, "a", method, "[]")
        async with channel(node, "admin") as admin:  # no rule gives the nodes' own operations to a client
            for method in (name for name in methods if name.startswith("$")):
                await denial(send(admin, CALLS[0], call(method)))

        def status(path):
            with closing(http.client.HTTPConnection(urlsplit(node.http_url).netloc)) as connection:
                connection.request("POST", path, "do=types", {"authorization": "Bearer admin"})
                return connection.getresponse().status

        assert application._FOR_ALL == ("/", "/livez", "/readyz", "/healthz", "/metrics", "/version", "/events")
        for path in application._FOR_OPERATORS:
            assert await asyncio.to_thread(status, path) == 403


@pytest.mark.slow
async def test_a_run_knows_its_launcher_and_is_kept_from_others_through_another_node(tmp_path):
    async with (
        founder(tmp_path / "1") as node,
        OrbitNode(join=[await node.invite("node")], **settings(tmp_path / "2")) as gate,
        channel(gate, "ann") as own,
        channel(gate, "bob") as raw,
        clients(node, "ann bob admin") as [ann, bob, admin],
    ):
        await gate.wait_for_members(2)
        await send(own, CALLS[0], call("grant$start", '["1", "[]"]'))
        operations = [name for name in node.actors.registry.get("Loan").methods if name.startswith("grant$")]
        assert "grant$cancel" in operations
        for method in operations * 2:  # the second time, the fast path knows the method
            arguments = '["1", "[]"]' if method == "grant$start" else '["1"]'
            await denial(send(raw, CALLS[0], call(method, arguments)))
            await denial(send(raw, CALLS[2], call(method, arguments)))
            with pytest.raises(OrbitError, match="bob has not launched"):
                await by_stream(raw, "a", method, arguments)
        await denial(bob.transact(bob.get_run(bob.actor(Loan, "a").grant, "1").cancel))
        await (await bob.launch(bob.actor(Loan, "a").grant)).cancel()
        await denial(lite.RunsStub(raw).start_run(READS["/orbit.lite.Runs/StartRun"]))
        await lite.RunsStub(own).start_run(lite.StartRunRequest(LOAN, "grant", id="2"))
        assert [run.id async for run in ann.runs(ann.actor(Loan, "a").grant)] == ["1", "2"]
        assert len([run async for run in admin.runs(Loan.grant)]) == 3
        await denial(anext(ann.runs(Loan.grant)))  # she may not query
        await admin.actor(Loan, "a").approve()
        for client in (ann, admin):
            assert await client.get_run(client.actor(Loan, "a").grant, "1").result() == ["ann"] * 5
        first, again = [await ann.launch(ann.actor(Loan, "keyed", idempotency_key="k").grant) for _ in range(2)]
        assert first.id == again.id
        with pytest.raises(OrbitError, match="key was used before"):
            await bob.launch(bob.actor(Loan, "keyed", idempotency_key="k").grant)
        chosen = call("grant$start", '["3", "[]"]')
        chosen.call_id = "chosen"
        await send(own, CALLS[0], chosen)
        await denial(send(raw, CALLS[0], chosen))


async def test_only_those_who_may_query_learn_who_holds_a_value(tmp_path):
    async with founder(tmp_path) as node, clients(node, "shop admin") as [shop, admin], channel(node, "shop") as raw:
        await node.actor(Loan, "secret").take("x")
        loan, keyed = shop.actor(Loan, "a"), shop.actor(Loan, "a", idempotency_key="k")
        ways = (
            loan.take,
            keyed.take,
            keyed.take,
            lambda x: shop.transact(loan.take, x),
            lambda x: anext(loan.take_slowly(x)),
        )
        for way in ways:
            with pytest.raises(UniqueViolation) as raised:
                await way("x")
            assert raised.value.field == "code"
            assert "secret" not in repr(vars(raised.value))
        with pytest.raises(OrbitError, match="same code as another actor"):
            await by_stream(raw, "a", "take", '["x"]')
        with pytest.raises(OrbitError) as raised:
            await loan.reserve("x", 0)
        assert "secret" not in repr(vars(raised.value))
        run = await shop.launch(loan.reserve, "x", 1)
        while not (problem := (await run.status()).problem):  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        assert problem.endswith("same code as another actor")
        with pytest.raises(UniqueViolation, match="Loan:secret") as raised:
            await admin.actor(Loan, "a").take("x")
        assert raised.value.holder == "Loan:s:secret"


async def nothing() -> int:
    return -1


def pay(client, id):
    return client.transact(client.actor(Loan, "a").add, 1, id=id)


async def test_only_callers_with_the_same_rights_share_the_ids_of_transactions(tmp_path):
    async with founder(tmp_path) as node, clients(node, "shop twin admin guest") as [shop, twin, admin, guest]:
        assert [await pay(client, "1") for client in (shop, shop, twin)] == [1, 1, 1]
        assert [(await client.outcome("1")).result for client in (shop, twin, guest)] == ["1", "1", ""]
        for id in "1234":
            assert await guest.transact(lambda id=id: guest.transact(nothing, id=id)) == -1
            assert await guest.transact(nothing, id=id) == -1
        assert [await pay(shop, "2"), await pay(node, "3"), await pay(admin, "3")] == [2, 3, 3]
        assert [await shop.transact(pay, shop, "4"), await twin.transact(pay, twin, "4"), await pay(shop, "4")] == [
            4
        ] * 3

        async def disturbed(client, id) -> int:
            await guest.outcome(id)
            return await client.actor(Loan, "a").add(1)

        assert await shop.transact(disturbed, shop, "5", id="5") == 5
        assert await node.transact(disturbed, node, "6", id="6") == 6
        await denial(guest.outcome("6"))
        await denial(guest.transact(nothing, id="6"))


async def test_a_type_without_a_rule_is_denied(tmp_path):
    async with founder(tmp_path, [{"actor": "loan"}]) as node, clients(node, "shop") as [shop]:
        with pytest.raises(AuthenticationError, match=r'no rule names that type or "\*"'):
            await shop.actor(Loan, "a").add(1)


async def test_a_client_that_may_call_all_types_of_the_rules_shares_ids_with_the_nodes(tmp_path):
    rules = [{"actor": "Loan", "names": ["shop"]}]
    async with founder(tmp_path, rules) as node, clients(node, "shop guest") as [shop, guest]:
        assert [await pay(shop, "1"), await pay(node, "1")] == [1, 1]
        assert [await pay(node, "2"), await pay(shop, "2")] == [2, 2]
        await denial(guest.outcome("2"))
    async with founder(tmp_path, [*rules, {"actor": "*", "names": []}]) as node, clients(node, "shop") as [shop]:
        await denial(shop.outcome("2"))


@pytest.mark.slow
async def test_no_transaction_runs_twice_when_the_release_or_the_rules_change(tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("orbit_lite.node.security.guard.Guard._client", lambda _: ("shop", ""))  # no rights, as in 0.2.0
        async with founder(tmp_path) as node, clients(node, "shop") as [shop]:
            assert await pay(shop, "1") == 1
            assert (await node.outcome("1")).is_committed
    async with founder(tmp_path) as node, clients(node, "shop") as [shop]:
        with pytest.raises(AuthenticationError, match="has committed"):
            await pay(shop, "1")
        assert await pay(shop, "2") == 2
    for rules in ([{"actor": "Loan", "methods": ["add"]}], []):
        async with founder(tmp_path, rules) as node, clients(node, "shop") as [shop]:
            assert await pay(shop, "2") == 2


async def test_the_log_and_doctor_name_the_rules_that_match_nothing(tmp_path, caplog):
    rules = [{"actor": "loan", "methods": ["add"]}, {"actor": "Loan", "methods": ["add", "ad", "$events", "grant"]}]
    with caplog.at_level(logging.WARNING):
        async with founder(tmp_path, rules) as node:
            found = await DiagnosisClient(node.pool.channel(node.url)).examine()
    patient = Patient(name="n", address="", examination=found)
    method, kind = (one.evidence for one in examine([patient]) if one.check == "rules")
    assert "unknown method 'ad' of Loan" in method
    assert "unknown actor type 'loan'" in kind
    assert f"{method}; {kind}" in caplog.text

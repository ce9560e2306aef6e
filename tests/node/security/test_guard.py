"""Who may call what, decided before a request is read. tests/node/test_protection.py has the whole table."""

from __future__ import annotations

import logging
from types import SimpleNamespace
from typing import Any

import pytest

from orbit_lite.errors import AuthenticationError, Status
from orbit_lite.model import Identity, Role
from orbit_lite.node.security.guard import Guard
from orbit_lite.rpc import CallContext, Metadata, Peer
from orbit_lite.rpc.context import call_scope
from orbit_lite.security.permissions import Rule, Rules

INVOKE, DRAIN, HEALTH = "/orbit.lite.Actors/Invoke", "/orbit.lite.NodeAdmin/Drain", "/grpc.health.v1.Health/Check"
CLIENT = Identity("bank", "shop", frozenset({Role.CLIENT}))
NODE = Identity("bank", "node-1", frozenset({Role.NODE}))
AUDIT = Identity("bank", "audit", frozenset({Role.CLIENT}))
TOKEN = "secret-of-the-shop"


def call(path: str, identity: Identity | None, **metadata: str) -> Any:
    """Return what a guard asks of a ServerCall."""
    named = Metadata({name.replace("_", "-"): value for name, value in metadata.items()})
    return SimpleNamespace(
        method=SimpleNamespace(path=path), peer=Peer("10.0.0.9", 5, None, identity), metadata=named, identity=None
    )


@pytest.fixture
def guard() -> Guard:
    rules = Rules([Rule(actor="Account", names=frozenset({"shop"}))])
    return Guard("bank", authenticate=lambda token: CLIENT if token == TOKEN else None, rules=rules)


def test_only_certain_methods_are_open_to_strangers(guard: Guard) -> None:
    guard(call(HEALTH, None))
    with pytest.raises(AuthenticationError) as caught:
        guard(call(INVOKE, None))
    assert caught.value.code is Status.UNAUTHENTICATED


def test_an_identity_needs_the_right_role(guard: Guard) -> None:
    guard(call(INVOKE, CLIENT))
    guard(call(HEALTH, CLIENT))
    for path in (DRAIN, "/unknown.Service/Method", INVOKE + "/", INVOKE.lower()):
        with pytest.raises(AuthenticationError, match=r"shop needs the role|no role may") as caught:
            guard(call(path, CLIENT))
        assert caught.value.code is Status.PERMISSION_DENIED


def test_a_token_stands_for_a_certificate(guard: Guard) -> None:
    served = call(INVOKE, None, authorization=f"Bearer {TOKEN}")
    guard(served)
    assert served.identity == CLIENT
    for wrong in ("Bearer other", TOKEN, f"Basic {TOKEN}", "Bearer", ""):
        with pytest.raises(AuthenticationError) as caught:
            guard(call(INVOKE, None, authorization=wrong))
        assert caught.value.code is Status.UNAUTHENTICATED
        assert "other" not in caught.value.message


def test_a_node_speaks_for_its_client_and_nobody_else_does(guard: Guard) -> None:
    served = call(INVOKE, NODE, orbit_caller=CLIENT.uri)
    guard(served)
    assert served.identity == CLIENT
    forged = call(INVOKE, CLIENT, orbit_caller=NODE.uri)
    guard(forged)
    assert forged.identity is None, "so the certificate's counts"
    for uri in ("shop", "orbit://other/shop?roles=client"):
        with pytest.raises(AuthenticationError):
            guard(call(INVOKE, NODE, orbit_caller=uri))


@pytest.mark.parametrize(
    ("peer", "identity", "may"),
    [
        (CLIENT, CLIENT, True),
        (AUDIT, AUDIT, False),
        (NODE, AUDIT, True),
        (None, None, False),
    ],
)
def test_rules_for_actors_count_where_a_call_comes_in(
    guard: Guard, peer: Identity | None, identity: Identity | None, may: bool
) -> None:
    with call_scope(CallContext(INVOKE, Peer(identity=peer), Metadata(), identity=identity)):
        if may:
            guard.check_actor("Account", "debit")
        else:
            with pytest.raises(AuthenticationError, match="may not call debit of Account"):
                guard.check_actor("Account", "debit")


def test_denials_are_counted_all_and_logged_once_a_minute(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = 0.0
    monkeypatch.setattr("orbit_lite.node.security.guard.time", SimpleNamespace(monotonic=lambda: now))
    guard = Guard("bank")

    def ask(identity: Identity | None) -> None:
        with pytest.raises(AuthenticationError):
            guard(call(DRAIN, identity))

    with caplog.at_level(logging.WARNING):
        for _ in range(5):
            ask(None)
        ask(CLIENT)
        assert len(caplog.records) == 2
        now = 61.0
        ask(None)
        assert len(caplog.records) == 3
    assert {sample.labels["missing"]: sample.value for sample in guard.samples()} == {
        "identity": 6,
        "role": 1,
        "actor": 0,
    }

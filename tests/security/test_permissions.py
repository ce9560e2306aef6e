from __future__ import annotations

from pathlib import Path

import pytest

from orbit_lite.model import Identity, Role
from orbit_lite.node import OrbitNode
from orbit_lite.rpc import ServerConfig
from orbit_lite.security.permissions import ANYONE, METHODS, Rule, Rules
from orbit_lite.security.signing.tools import can_sign


@pytest.mark.skipif(not can_sign(), reason="needs openssl or cryptography")
async def test_the_table_has_every_method_of_a_node_and_no_other(tmp_path: Path) -> None:
    async with OrbitNode(
        port=0,
        data_dir=tmp_path,
        new_cluster=True,
        secure=True,
        server=ServerConfig(report_load=True),
        directory="etcd://127.0.0.1:1",
    ) as node:
        assert node.server is not None
        assert set(node.server.methods) == set(METHODS), "say in `METHODS` who may call a new method"


def test_strangers_learn_only_whether_a_node_is_well_and_join_by_a_secret() -> None:
    services = {path.split("/")[1] for path, roles in METHODS.items() if roles is ANYONE}
    assert services == {"grpc.health.v1.Health", "orbit.shared.HealthService", "orbit.lite.Enrolment"}, (
        "strangers may only ask for health and enrol: give the method roles in METHODS of "
        "orbit_lite/security/permissions.py"
    )
    enrolment = {path for path, roles in METHODS.items() if roles is ANYONE and "Enrolment" in path}
    assert enrolment == {"/orbit.lite.Enrolment/Introduce", "/orbit.lite.Enrolment/Enrol"}


def caller(name: str, *roles: Role) -> Identity:
    return Identity("bank", name, frozenset(roles))


def test_once_there_is_a_rule_a_caller_may_do_only_what_a_rule_allows() -> None:
    shop, audit, operator = caller("shop", Role.CLIENT), caller("audit", Role.CLIENT), caller("x", Role.OPERATOR)
    rules = Rules([
        Rule(actor="Account", methods=frozenset({"balance"}), roles=frozenset({Role.CLIENT})),
        Rule(actor="Account", names=frozenset({"shop"})),
    ])  # fmt: skip
    assert Rules([]).allow("Greeter", "greet", operator)
    assert not rules.allow("Greeter", "greet", operator)
    assert not rules._allow_query("Greeter", shop)
    assert rules.allow("Account", "balance", audit)
    assert rules.allow("Account", "debit", shop)
    assert not rules.allow("Account", "debit", audit)
    assert not rules.allow("Account", "balance", operator)


def test_the_rules_for_a_star_apply_only_to_types_without_rules_of_their_own():
    shop, audit = caller("shop", Role.CLIENT), caller("audit", Role.CLIENT)
    rules = Rules([
        Rule(actor="Vault", names=frozenset({"shop"})),
        Rule(actor="*"),
        Rule(actor="*", find=True, names=frozenset({"audit"})),
    ])  # fmt: skip
    assert [rules.allow(actor, "open", audit) for actor in ("Vault", "Greeter")] == [False, True]
    assert [rules._allow_query(actor, audit) for actor in ("Vault", "Greeter")] == [False, True]
    assert not rules._allow_query("Greeter", shop)
    assert rules._subjects() == ["Vault"], "the doctor looks for no type of that name"

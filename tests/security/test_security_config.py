from __future__ import annotations

import copy

import pytest

from orbit_lite.errors import ConfigurationError
from orbit_lite.model import Identity, Role
from orbit_lite.security.permissions import Rule
from orbit_lite.security.security_config import RULES, SecurityConfig


def test_rules_are_written_as_tables() -> None:
    written = [{"actor": "Account", "methods": ["balance"], "roles": ["client"]}, {"actor": "Vault", "names": ["shop"]}]
    config = SecurityConfig(allow=written)  # type: ignore[arg-type]  # as in a file
    assert config.allow == (
        Rule(actor="Account", methods=frozenset({"balance"}), roles=frozenset({Role.CLIENT})),
        Rule(actor="Vault", names=frozenset({"shop"})),
    )
    assert RULES.show(config.allow) == written


def test_an_empty_list_and_a_missing_one_stay_apart_on_their_way_to_a_shard() -> None:
    written = [{"actor": "Account", "names": [], "own_runs": True}]
    assert RULES.show(copy.deepcopy(SecurityConfig(allow=written).allow)) == written


@pytest.mark.parametrize(
    ("written", "problem"),
    [
        ([{"methods": ["balance"]}], "tables such as"),
        ([{"actor": "Account", "method": "balance"}], "did you mean methods"),
        ([{"actor": "Account", "roles": ["king"]}], "king"),
        ("Account", "tables such as"),
    ],
)
def test_a_rule_that_says_something_else_is_refused(written: object, problem: str) -> None:
    with pytest.raises(ConfigurationError, match=problem):
        SecurityConfig(allow=written)  # type: ignore[arg-type]


def test_names_of_another_authority_stand_in_a_table() -> None:
    uri = "orbit://bank/node-1?roles=node"
    config = SecurityConfig(identities={"spiffe://bank/1": uri})  # type: ignore[dict-item]
    assert config.identities == {"spiffe://bank/1": Identity("bank", "node-1", frozenset({Role.NODE}))}
    with pytest.raises(ConfigurationError, match="identities"):
        SecurityConfig(identities={"a": "node-1"})  # type: ignore[dict-item]


def test_a_key_alone_is_no_protection() -> None:
    with pytest.raises(ConfigurationError, match="needs a certificate"):
        SecurityConfig(key="key.pem")  # type: ignore[arg-type]

"""Settings: the certificates of a node, and who may call what."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from orbit_lite.config import PATH, Config, Kind, setting, suggestion, words
from orbit_lite.errors import ConfigurationError, ParseError, quote
from orbit_lite.model import Identity, Role
from orbit_lite.security.permissions import Rule, _Missing

__all__ = ["SecurityConfig"]

_LISTS, _FLAGS = ("methods", "names", "roles"), ("find", "own_runs")
_FIELDS = ("actor", *_LISTS, *_FLAGS)
_RULES = 'tables such as {actor = "Account", methods = ["balance"], roles = ["client"], names = ["shop"]}'


def _read_rule(value: object) -> Rule:
    if isinstance(value, Rule):
        return value
    if not isinstance(value, dict) or not isinstance(value.get("actor"), str) or not value["actor"]:
        raise ValueError(_RULES)
    for name in value:
        if name not in _FIELDS:
            raise ValueError(f"{_RULES}; there is no {quote(str(name))!r}{suggestion(str(name), _FIELDS)}")
        if name in _FLAGS and not isinstance(value[name], bool):
            raise ValueError(f"{_RULES}; {name} is true or false")
    lists = {name: words(value[name], _RULES) for name in _LISTS if name in value}
    try:
        sets = {name: frozenset(map(Role, listed) if name == "roles" else listed) for name, listed in lists.items()}
        fields: dict[str, Any] = value | sets
        return Rule(**fields)
    except ValueError as error:
        raise ValueError(f"{_RULES}; {error}") from error


def _read_rules(value: object) -> tuple[Rule, ...]:
    if not isinstance(value, list | tuple):
        raise ValueError(_RULES)
    return tuple(map(_read_rule, value))


def _show_rule(rule: Rule) -> dict[str, Any]:
    lists = {"methods": sorted(rule.methods), "names": sorted(rule.names), "roles": [role.value for role in rule.roles]}
    given = {name: value for name, value in lists.items() if not isinstance(getattr(rule, name), _Missing)}
    return {"actor": rule.actor, **given, **{name: True for name in _FLAGS if getattr(rule, name)}}


def _read_identities(value: object) -> dict[str, Identity]:
    if not isinstance(value, Mapping):
        raise ValueError('a table of "NAME IN THE CERTIFICATE" = "orbit://CLUSTER/NAME?roles=ROLE+ROLE"')
    try:
        return {
            str(name): identity if isinstance(identity, Identity) else Identity.parse(str(identity))
            for name, identity in value.items()
        }
    except ParseError as error:
        raise ValueError(f"a table of identities ({error})") from error


RULES = Kind("tables", _read_rules, lambda value: [_show_rule(rule) for rule in value])
IDENTITIES = Kind("table", _read_identities, lambda value: {name: identity.uri for name, identity in value.items()})


@dataclass(frozen=True, slots=True, kw_only=True)
class SecurityConfig(Config):
    """Certificates from your own CA, bearer tokens, and rules for actors. All are optional."""

    certificate: Path | None = setting(None, PATH)
    """File (PEM) with this node's certificate and its chain. The node reloads it when it changes."""

    key: Path | None = setting(None, PATH)
    """File (PEM) with the key of `certificate`; None = the same file. Others must not be able to read it."""

    roots: Path | None = setting(None, PATH)
    """File (PEM) with the trusted CAs; None = the same file as `certificate`."""

    identities: Mapping[str, Identity] = setting(dict, IDENTITIES, variable=None)
    """Gives identities to certificates of your own CA: maps a certificate's alternative name to an identity such as
    `orbit://CLUSTER/NAME?roles=node+voter`. A certificate without any identity has the role client."""

    tokens: Path | None = setting(None, PATH)
    """File with a line `NAME ROLE+ROLE TOKEN` for each client that presents a token instead of a certificate."""

    allow: tuple[Rule, ...] = setting((), RULES, variable=None)
    """Rules for who may call which actors. Once there is a rule, clients may call only what the rules allow, and may
    query only by a rule with `find = true`. The rules for the type "*" apply to all types that have none of their own.
    In a rule, a list that is left out matches everything, and an empty list matches nothing."""

    def _check_together(self) -> None:
        if self.certificate is None and (self.key is not None or self.roots is not None):
            name = "key" if self.key is not None else "roots"
            raise ConfigurationError(f"{name}={str(getattr(self, name))!r}: needs a certificate, too")

"""The table of all settings, with their names in the file, in the environment and in NodeConfig.

We make it from the fields of the configuration classes, so a new field is a new setting. Loading, `orbit-lite config`,
reloading and docs/reference/configuration.md use this table.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from dataclasses import dataclass

from orbit_lite.config import Config, Kind
from orbit_lite.node.settings.node_config import NodeConfig

__all__ = ["SETTINGS", "Setting"]


@dataclass(frozen=True, slots=True)
class Setting:
    """One setting.

    key: dotted path in the file. attribute: its name in NodeConfig, `section.field` within a section. env: its
    variables; the first that is set wins. fallback_env: variables that other programs set; the file overrides them.
    reloadable: a running node can take a new value.
    """

    key: str
    attribute: str
    kind: Kind
    env: tuple[str, ...]
    fallback_env: tuple[str, ...] = ()
    reloadable: bool = False


def _settings(cls: type[Config], key: str, prefix: str, attribute: str, without: tuple[str, ...]) -> Iterator[Setting]:
    """Yield the settings of a class. key, prefix, attribute: its name prefixes in all three places."""
    for field in dataclasses.fields(cls):  # type: ignore[arg-type]  # each child is a dataclass
        about, name = field.metadata, field.name
        if name in without:
            continue
        path, variable = about["key"] or key + name, prefix + name.upper()
        if "section" in about:
            inner = about["prefix"] or f"{variable}_"
            yield from _settings(about["section"], f"{path}.", inner, f"{attribute}{name}.", about["without"])
            continue
        own = () if about["variable"] is None else (about["variable"] or variable,)
        yield Setting(
            path, attribute + name, about["kind"], own + about["also"], about["fallbacks"], about["reloadable"]
        )


SETTINGS: tuple[Setting, ...] = tuple(_settings(NodeConfig, "", "ORBIT_", "", ()))

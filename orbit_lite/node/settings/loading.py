"""Loads a node's configuration.

Each value comes from the command line, else from the environment, else from the file, else from variables that other
programs set (`NODE_ID`, `POD_NAME`, `PORT`), else it has its default. We keep the origin of each value.

`SETTINGS` has each setting's names in the file, in the environment and in NodeConfig. We make it from the fields of the
configuration classes, so a new field is a new setting. `orbit-lite config` and docs/reference/configuration.md use it.
"""

from __future__ import annotations

import dataclasses
import difflib
import operator
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from orbit_lite._base.text import path_of, read_text, trim
from orbit_lite.config import Config, Kind, shown, suggestion
from orbit_lite.errors import ConfigurationError, quote
from orbit_lite.model import Json
from orbit_lite.node.settings.node_config import NodeConfig

#: Where to look for the configuration file if none is named; the first that exists is read.
SEARCH_PATH: tuple[Path, ...] = (Path("config/orbit-lite.toml"), Path("/etc/orbit/orbit-lite.toml"))


@dataclass(frozen=True, slots=True)
class Setting:
    """The description of one setting: its names, and the kind of its value.

    Attributes:
        key: the setting's dotted path in the configuration file.
        attribute: the setting's name in NodeConfig. For a field of a nested section, it is `section.field`.
        kind: parses and formats the value.
        env: the environment variables for the setting. If several are set, the first in this tuple wins.
        fallback_env: further environment variables, which other programs set. The configuration file overrides them.
        reloadable: whether a running node can take a new value.
    """

    key: str
    attribute: str
    kind: Kind
    env: tuple[str, ...]
    fallback_env: tuple[str, ...] = ()
    reloadable: bool = False


def _settings(cls: type[Config], key: str, prefix: str, attribute: str, without: tuple[str, ...]) -> Iterator[Setting]:
    """Yield a `Setting` for each field of a configuration class and of its sections.

    Args:
        key: the prefix of the keys in the file.
        prefix: the prefix of the environment variables.
        attribute: the prefix of the names in NodeConfig.
        without: the fields to leave out.
    """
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


@dataclass(frozen=True, slots=True)
class LoadedConfig:
    """A configuration, and where each of its values comes from.

    Attributes:
        origins: for the key of each setting: `default`, `option`, or the name of the file or variable.
        path: the file that was read.
        warnings: possible mistakes, one sentence each.
    """

    config: NodeConfig
    origins: Mapping[str, str]
    path: Path | None = None
    warnings: tuple[str, ...] = ()

    def rows(self) -> Iterator[tuple[str, Json, str]]:
        """Yield each setting's key, its value as a file would have it (None: not set), and its origin."""
        for setting in SETTINGS:
            value = _get(self.config, setting)
            written = setting.kind.none if value is None else setting.kind.show(value)
            yield setting.key, written, self.origins[setting.key]


def load_config(
    path: Path | str | None = None,
    *,
    environ: Mapping[str, str],
    overrides: Mapping[str, object] | None = None,
    defaults: Mapping[str, object] | None = None,
    search: Sequence[Path] = SEARCH_PATH,
) -> LoadedConfig:
    """Load a node's configuration from the command line's options, the environment and a file.

    Args:
        path: the file to read. None means `ORBIT_CONFIG`, or else the first file of `search` that exists. A folder
            that the user cannot enter counts as empty.
        overrides: the options of the command line, by key (`protocols.grpc.port`) or attribute (`port`). Each is a
            text or a value, and None counts as not set.
        defaults: the program's own defaults, by key, which replace those of NodeConfig.

    Raises:
        ConfigurationError: it names the file, variable or option, the key, the value, and what is expected.
    """
    environ = {name: value for name, value in environ.items() if trim(value)}
    if path is None:
        path = environ.get("ORBIT_CONFIG") or next(filter(os.path.isfile, search), None)
    try:
        file = None if path is None else path_of(path)
    except ValueError as error:
        raise ConfigurationError(f"the configuration file {shown(str(path))}: must be {error}") from error
    if trim(environ.get("ORBIT_RAFT_PROFILE", "default")) != "default":  # other unknown variables at most warn
        raise ConfigurationError(
            "ORBIT_RAFT_PROFILE has no meaning: set Raft's election timeouts and heartbeat instead"
        )
    said = _options(overrides or {})
    written = {} if file is None else _flatten(_read_file(file), file)
    found: dict[str, tuple[object, str]] = {}
    for setting in SETTINGS:
        sources = [  # the first one counts
            (said.get(setting.key), "option"),
            *((environ.get(variable), variable) for variable in setting.env),
            (written.get(setting.key), str(file)),
            *((environ.get(variable), variable) for variable in setting.fallback_env),
        ]
        raw, origin = next((source for source in sources if source[0] is not None), (None, ""))
        if raw is None:
            continue
        try:
            found[setting.key] = setting.kind.take(raw), origin
        except ValueError as error:
            raise ConfigurationError(f"{origin}: {setting.key} = {shown(raw)}: must be {error}") from error
    if found.get("server.dev_mode", (False,))[0] and "logging.level" not in found:
        found["logging.level"] = "debug", "server.dev_mode"
    for key in ("raft.new_cluster", "raft.join"):
        if found.get(key, (False,))[0]:
            found["raft.enabled"] = True, key
    for key, value in (defaults or {}).items():
        found.setdefault(key, (value, "default"))
    origins = {setting.key: found[setting.key][1] if setting.key in found else "default" for setting in SETTINGS}
    return LoadedConfig(_build(found), origins, file, tuple(_doubtful_variables(environ)))


def _options(overrides: Mapping[str, object]) -> dict[str, object]:
    names = {name: setting.key for setting in SETTINGS for name in (setting.attribute, setting.key)}
    for name in overrides:
        if name not in names:
            raise ConfigurationError(f"option: unknown setting {name!r}{suggestion(name, names)}")
    return {names[name]: value for name, value in overrides.items() if value is not None}


def _read_file(file: Path) -> dict[str, Any]:
    try:
        text = read_text(file)
    except OSError as error:
        raise ConfigurationError(f"{file}: cannot be read: {error.strerror or error}") from error
    except ValueError as error:
        raise ConfigurationError(f"{file}: {error}") from error
    import tomllib  # noqa: PLC0415  (only for a node with a file of settings)

    try:
        return tomllib.loads(text)
    except (ValueError, RecursionError) as error:
        raise ConfigurationError(f"{file}: is not TOML: {error}") from error


_KEYS = frozenset(setting.key for setting in SETTINGS)
_TABLES = frozenset(key[:position] for key in _KEYS for position, char in enumerate(key) if char == ".")


def _flatten(table: Mapping[str, object], file: Path, prefix: str = "") -> dict[str, object]:
    """Flatten the nested tables of a configuration file into one dict, with keys such as `protocols.grpc.port`.

    Raises ConfigurationError for an unknown setting.
    """
    flat: dict[str, object] = {}
    for name, value in table.items():
        key = prefix + name
        if key in _KEYS:
            flat[key] = value
        elif key not in _TABLES:
            near = (known[len(prefix) :].partition(".")[0] for known in _KEYS if known.startswith(prefix))
            kind = "table" if isinstance(value, dict) else "key"
            hint = suggestion(name, sorted(set(near))) or suggestion(key, _KEYS)
            raise ConfigurationError(f"{file}: unknown {kind} {quote(key)!r}{hint}")
        elif isinstance(value, dict):
            flat.update(_flatten(value, file, key + "."))
        else:
            raise ConfigurationError(f"{file}: {key} = {shown(value)}: must be a table [{key}]")
    return flat


def _build(found: Mapping[str, tuple[object, str]]) -> NodeConfig:
    """Build a NodeConfig from `found`, which has each setting's value and origin, by key.

    If a value is invalid, the ConfigurationError names the setting's key, and the file, variable or option that set it.
    """
    keys = {setting.attribute: setting.key for setting in SETTINGS}

    def make(cls: type[Config], prefix: str) -> Any:
        values: dict[str, object] = {}
        for field in dataclasses.fields(cls):  # type: ignore[arg-type]  # each child is a dataclass
            attribute = prefix + field.name
            if "section" in field.metadata:
                values[field.name] = make(field.metadata["section"], f"{attribute}.")
            elif keys.get(attribute) in found:
                values[field.name] = found[keys[attribute]][0]
        try:
            return cls(**values)
        except ConfigurationError as error:
            name = re.split(r"\W", error.message)[0]
            inner = (key for attribute, key in keys.items() if attribute.endswith(f".{name}") and key in found)
            if (key := keys.get(prefix + name) or next(inner, None)) is None:
                raise
            origin, rest = f"{found[key][1]}: " if key in found else "", error.message.removeprefix(name)
            raise ConfigurationError(origin + key + re.sub("^=", " = ", rest)) from error

    config: NodeConfig = make(NodeConfig, "")
    return config


#: Variables with our prefix that are not settings of a node.
_OTHER_VARIABLES = frozenset({"ORBIT_CONFIG", "ORBIT_ENDPOINT", "ORBIT_TRACE"})


def _doubtful_variables(environ: Mapping[str, str]) -> Iterator[str]:
    known = _OTHER_VARIABLES | {variable for setting in SETTINGS for variable in setting.env}
    for variable in sorted(environ):
        if variable.startswith("ORBIT_") and variable not in known:
            close = difflib.get_close_matches(variable, known, 1, cutoff=0.85)
            if close:
                yield f"variable {quote(variable)} has no meaning; {close[0]} has"
        elif variable in known and re.fullmatch(r"""(["']).*\1""", trim(environ[variable])):
            yield f"the quotes in {variable} are part of its value; `docker --env-file` does not remove them"


def _get(config: NodeConfig, setting: Setting) -> Any:
    return operator.attrgetter(setting.attribute)(config)


@dataclass(frozen=True, slots=True)
class Reload:
    """The settings that differ between two configurations, by their keys.

    Attributes:
        applicable: the settings whose new values a running node can take.
        restart: the settings whose old values stay until the node restarts.
    """

    applicable: tuple[str, ...] = ()
    restart: tuple[str, ...] = ()


def reloadable(old: NodeConfig, new: NodeConfig) -> Reload:
    """Compare two configurations, and return the keys of the settings that differ.

    The keys come in two groups: the settings that a running node can apply, and those that need a restart.
    """
    changed = [setting for setting in SETTINGS if _get(old, setting) != _get(new, setting)]
    return Reload(
        tuple(setting.key for setting in changed if setting.reloadable),
        tuple(setting.key for setting in changed if not setting.reloadable),
    )

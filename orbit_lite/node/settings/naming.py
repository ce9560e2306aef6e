"""The name of a node that keeps state, and the folder for that state.

A state folder belongs to one node permanently, because it holds that node's votes and log. A file in it has the node's
name. So a node without a configured name has the same one at each start, and a wrong name is noticed.

The machine also notes where its nodes keep their state, to catch a start in the wrong folder or without a flag.
Either mistake would serve empty actors at the address that clients know. A node is recognised by its port and its name;
one without a name by its port and its actor modules. The notes lie beside the bookmarks, and hold no secrets. A note
counts only while its folder has that node's log, so deleting or moving a folder starts afresh.
"""

from __future__ import annotations

import hashlib
import json
import logging
import secrets
import string
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import cast
from urllib.parse import quote as percent_encoded

from orbit_lite import _compat
from orbit_lite._store.folder import had_log
from orbit_lite._system.shell import shell_word
from orbit_lite._text import trim
from orbit_lite.errors import ConfigurationError, OrbitError
from orbit_lite.model import NodeId
from orbit_lite.node.settings.node_config import NodeConfig, raft_directory
from orbit_lite.security import bookmarks
from orbit_lite.storage._data_dir import KeptName, keep_name, kept_name
from orbit_lite.storage._inspection import describe
from orbit_lite.storage.database import exists

__all__ = ["KeptName", "check_name", "identified", "keep_name", "kept_name", "with_raft"]

_ALPHABET = string.ascii_lowercase + string.digits
_DRAWN_LENGTH = 8
_log = logging.getLogger("orbit_lite.node")


def with_raft(config: NodeConfig) -> NodeConfig:
    """Return the configuration with Raft on if its data_dir needs that.

    If the folder has or had a log, Raft stays on: otherwise the node would serve without that state. With an empty
    folder, a node that names no other node is a cluster of its own, unless etcd and a database leave nothing for Raft
    to keep.
    """
    if config.raft and not (config.new_cluster or config.join or config.seed_nodes):
        return cast(NodeConfig, _compat.load("settings").founding_alone(config))
    if config.data_dir is None or config.raft:
        return config
    if config.directory and config.state:
        return replace(config, raft=raft_directory(config.data_dir).exists())
    if config.seed_nodes:
        return replace(config, raft=raft_directory(config.data_dir).exists() or had_log(config.data_dir))
    return replace(config, new_cluster=True)


def identified(config: NodeConfig) -> NodeConfig:
    """Return the configuration with data_dir and node_id filled in.

    data_dir becomes a folder of the current directory, named after the node or else after its port. node_id becomes the
    name in that folder, or a new one. Raises ConfigurationError if the folder holds state without a name. Writes
    nothing: see `keep_name`.
    """
    drawn = NodeId("node-" + "".join(secrets.choice(_ALPHABET) for _ in range(_DRAWN_LENGTH)))
    folder = config.data_dir or Path(_folder_name(config, drawn))
    kept = kept_name(folder)
    if config.node_id is None and kept is None and holds_state(folder):
        raise ConfigurationError(f"{folder} holds the state of a node and does not say which: name it with --node-id")
    node_id = config.node_id or drawn
    if kept is not None and config.node_id in (None, _trimmed(kept.node_id)):
        node_id = kept.node_id
    return replace(config, data_dir=folder, node_id=node_id)


def holds_state(folder: Path) -> bool:
    """Return whether a folder has a log that may have been used. A first start makes it before it saves its name."""
    log = raft_directory(folder)
    try:
        return exists(log) and ((report := describe(log)).last_index > 0 or report.hard_state.term > 0)
    except OrbitError:  # it is locked or damaged
        return True


def _trimmed(node_id: NodeId) -> NodeId:
    """Return what the setting for a name reads as. A folder may have a name with stray blanks."""
    return NodeId(trim(node_id.key) or node_id.key, trim(node_id.namespace) or node_id.namespace)


def _folder_name(config: NodeConfig, drawn: NodeId) -> str:
    if config.node_id is None:
        return f"node-{config.port}.orbit" if config.port else f"{drawn.key}.orbit"
    names = (config.node_id.namespace, config.node_id.key)
    return "-".join(percent_encoded(name, safe="") for name in names if name != "default") + ".orbit"


def check_name(folder: Path, node_id: NodeId) -> None:
    """Check that the state in the folder is this node's. Raises ConfigurationError."""
    kept = kept_name(folder)
    if kept is not None and kept.node_id != node_id:
        name = shell_word(f"{kept.node_id.namespace}:{kept.node_id.key}")
        raise ConfigurationError(
            f"{folder} holds the state of {kept.node_id}, and this node is {node_id}: start it with "
            f"--node-id {name}, or name another --data-dir"
        )


@dataclass(frozen=True, slots=True)
class _Note:
    folder: str
    node_id: str
    cluster_id: str
    modules: list[str]

    def describes(self, config: NodeConfig) -> bool:
        """Return whether a configuration with the same port means this node, though it may lack a flag."""
        if config.cluster_id not in (self.cluster_id, "default"):
            return False
        if config.node_id is not None:
            return str(config.node_id) == self.node_id
        return bool(self.modules) and sorted(config.actor_modules) == self.modules


def check_folder(config: NodeConfig) -> None:
    """Raise ConfigurationError if a node that has state elsewhere would found a cluster, or serve from memory.

    config: after `with_raft`, before `identified`. An absolute `data_dir` is taken at its word, and so is a relative
    one that differs from the remembered folder by more than the working folder.
    """
    given = config.data_dir
    has_no_own_state = config.directory and config.state and not config.raft
    if not config.port or config.join or has_no_own_state or (given is not None and given.is_absolute()):
        return
    folder = identified(config).data_dir if config.raft else None
    if folder is not None and raft_directory(folder).exists():
        return
    tail = () if given is None else tuple(part for part in given.parts if part != "..")
    for note in _notes(config.port):
        parts = Path(note.folder).parts
        if not note.describes(config) or parts[len(parts) - len(tail) :] != tail:
            continue
        if folder is None:
            mistake, override = "start without it", "give it another --node-id or --grpc-port"
        else:
            mistake = f"found a new, empty cluster in {folder.absolute()}"
            override = f"name that folder in full: --data-dir {shell_word(folder.absolute())}"
        cluster = "" if note.cluster_id == config.cluster_id else f" --cluster-id {shell_word(note.cluster_id)}"
        raise ConfigurationError(
            f"node {note.node_id} at port {config.port} keeps its state in {note.folder}, and would now {mistake}. "
            f"To resume, start it with --data-dir {shell_word(note.folder)}{cluster}. "
            f"If this is meant to be a new node, {override}"
        )


def remember_folder(config: NodeConfig) -> None:
    """Note the folder of a node that has started. config: after `identified`. A failure is only logged."""
    if not config.port or config.data_dir is None:
        return
    folder = config.data_dir.absolute()
    note = _Note(str(folder), str(config.node_id), config.cluster_id, sorted(config.actor_modules))
    try:
        if _is_temporary(folder) and not _is_temporary(_place()):
            return  # a test's, which the next test does not mean
        _place().mkdir(parents=True, exist_ok=True)
        name = hashlib.sha256(repr((note.cluster_id, note.node_id)).encode()).hexdigest()[:16]
        (_place() / f"{config.port}-{name}").write_text(json.dumps(asdict(note)), encoding="utf-8")
    except (OSError, RuntimeError) as error:  # RuntimeError: the user has no home
        _log.info("a start of this node in another folder will go unnoticed: %s", error)


def _notes(port: int) -> Iterator[_Note]:
    """Yield the notes for a port whose folders still have their nodes' logs, newest first."""
    try:
        files = sorted(_place().glob(f"{port}-*"), key=lambda file: file.stat().st_mtime_ns, reverse=True)
    except (OSError, RuntimeError):
        return
    for file in files:
        with suppress(OSError, ValueError, TypeError, OrbitError):  # a damaged note keeps no node from starting
            note = _Note(**json.loads(file.read_bytes()))
            kept = kept_name(Path(note.folder))
            if kept is None:
                file.unlink()
            elif str(kept.node_id) == note.node_id and raft_directory(Path(note.folder)).exists():
                yield note


def _place() -> Path:
    return bookmarks.folder().with_name("nodes")


def _is_temporary(path: Path) -> bool:
    return path.resolve().is_relative_to(Path(tempfile.gettempdir()).resolve())

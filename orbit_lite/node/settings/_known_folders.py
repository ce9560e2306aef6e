"""Remembers where the nodes of this machine keep their state, to catch a start in the wrong folder or without a flag.

Either mistake would serve empty actors at the address that clients know. A node is recognised by its port and its name;
one without a name by its port and its actor modules. The notes lie beside the bookmarks, and hold no secrets. A note
counts only while its folder has that node's log, so deleting or moving a folder starts afresh.
"""

from __future__ import annotations

import hashlib
import json
import logging
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path

from orbit_lite.errors import ConfigurationError, OrbitError
from orbit_lite.node.settings.naming import identified, kept_name
from orbit_lite.node.settings.node_config import NodeConfig, raft_directory
from orbit_lite.security import bookmarks

__all__ = ["check_folder", "remember_folder"]

_log = logging.getLogger("orbit_lite.node")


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
            override = f"name that folder in full: --data-dir {folder.absolute()}"
        cluster = "" if note.cluster_id == config.cluster_id else f" --cluster-id {note.cluster_id}"
        raise ConfigurationError(
            f"node {note.node_id} at port {config.port} keeps its state in {note.folder}, and would now {mistake}. "
            f"To resume, start it with --data-dir {note.folder}{cluster}. "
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

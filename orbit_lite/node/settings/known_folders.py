"""Refuses to start a known node without its state, as happens in the wrong folder or with a forgotten flag.

Either mistake would serve empty actors at the address that clients know. So each node leaves a *note* on its machine,
which says where it keeps its state. A node is recognised by its port and its name, or without a name by its port and
its actor modules. The notes are files next to the bookmarks, and hold no secrets. A note counts only while its folder
has that node's log, so a node whose folder was deleted or moved starts afresh.

The node of a project, such as a Django project, is recognised by the project alone. The name of its note's file ends
with a hash of the project. Such a node also leaves a note if its state is in a database.
"""

from __future__ import annotations

import hashlib
import json
import logging
import socket
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path

from orbit_lite._base.json_text import parse_json
from orbit_lite._base.system.shell import shell_word
from orbit_lite.actors.store.data_dir import kept_name, raft_directory
from orbit_lite.config import SecretUrl
from orbit_lite.errors import ConfigurationError, OrbitError
from orbit_lite.node.security import bookmarks
from orbit_lite.node.settings.naming import identified
from orbit_lite.node.settings.node_config import NodeConfig

_HASH_LENGTH = 16
#: Advice for a project's node: on a note that names no project, and on a folder that may lie inside an old release.
_WHOSE = "Check first that the folder is this project's: another project may have used the port. "
_MOVE = "If deploys delete old releases, move the folder out of them, and name its new place. "
_RENAME = "first rename that folder; the runs in it then do not continue"
#: Advice for a node with `state`, whose database may have been in use before the folder was.
_IN_DATABASE = "If its state is in the database already, rename that folder instead. "
#: Advice for a node that a program may have made, and that then takes no flags.
_IN_PROGRAM = "A program passes such a flag as an argument: OrbitNode(data_dir=...), or port= for --grpc-port. "
_log = logging.getLogger("orbit_lite.node")


@dataclass(frozen=True, slots=True)
class _Note:
    """A record of where a node on this machine keeps its state.

    Attributes:
        folder: the node's data folder, or the URL of a database.
        node_id: empty if `folder` is the URL of a database.
        modules: the node's actor modules, sorted.
    """

    folder: str
    node_id: str
    cluster_id: str
    modules: list[str]

    @property
    def is_database(self) -> bool:
        return not self.node_id

    def may_mean(self, config: NodeConfig, given: Path | None) -> bool:
        """Return whether the data folder in this note could be the one that the user intends for a node with `config`.

        It cannot be if `config` names another cluster, or if the folder's path does not end with `given`.

        Args:
            given: the relative `data_dir` that the user has set, if any.
        """
        tail = () if given is None else tuple(part for part in given.parts if part != "..")
        parts = Path(self.folder).parts
        return config.cluster_id in (self.cluster_id, "default") and parts[len(parts) - len(tail) :] == tail

    def describes(self, config: NodeConfig) -> bool:
        """Return whether `config` belongs to the same node that has written this note.

        The caller must have checked already that the ports are equal. If `config` has a node id, it must equal the
        note's. Otherwise `config` and the note must list the same actor modules, and that list must not be empty.
        """
        if config.node_id is not None:
            return str(config.node_id) == self.node_id
        return bool(self.modules) and sorted(config.actor_modules) == self.modules


def check_folder(config: NodeConfig) -> None:
    """Raise ConfigurationError if a node would start empty, although it has state from an earlier run on this machine.

    A node starts empty if it founds a new cluster in an empty folder, or if it keeps its state only in memory.

    An absolute `data_dir` is always accepted. A relative `data_dir`, such as `data`, is refused only if the node's
    earlier folder ends with that path, such as `/srv/shop/data`. The node was then probably started from the wrong
    working directory.

    Args:
        config: the settings as `with_raft` returns them, before `identified` fills in `data_dir` and `node_id`.
    """
    given = config.data_dir
    has_no_own_state = config.directory and config.state and not config.raft
    if not config.port or config.join or has_no_own_state or (given is not None and given.is_absolute()):
        return
    folder = identified(config).data_dir if config.raft else None
    if folder is not None and raft_directory(folder).exists():
        return
    _check_port(config, "*", folder, given, _IN_PROGRAM)


def check_project(config: NodeConfig, project: str, given: Path | None) -> None:
    """Raise ConfigurationError if the node of a user's project would start empty, although it has earlier state.

    That state is in another data folder or in a database, as `remember_project` has recorded at an earlier start.

    Args:
        config: the settings as `with_raft` returns them, before `identified` fills in `data_dir` and `node_id`.
        project: a text that identifies the user's project, such as a Django project.
        given: the `data_dir` that the user has set. None if the project uses its default folder.
    """
    if config.join or config.seed_nodes or (given is not None and given.is_absolute()):
        return
    folder = identified(config).data_dir if config.raft else None
    if folder is not None and raft_directory(folder).exists():
        return
    # One star only: with two, PyPy 7.3.19's `Path.glob` misses the files.
    notes = [note for note in _notes(f"*-{_hash(project)}") if note.may_mean(config, given)]
    if config.state and folder is None and any(note.is_database for note in notes):
        return
    for note in notes:
        if not (note.is_database and config.state):
            override = "give it another --cluster-id" if note.is_database else _RENAME
            advice = "" if note.is_database else _MOVE
            raise _refusal("this project's node", note, config, folder, override, advice=advice)
    if config.state and config.directory:
        return  # whatever wrote the remaining notes has left no note when the node went on to a database
    _check_port(config, "?" * _HASH_LENGTH, folder, given, _WHOSE + _MOVE)  # `serve` and release 0.6.0 name no project


def _check_port(config: NodeConfig, pattern: str, folder: Path | None, given: Path | None, advice: str) -> None:
    """Raise ConfigurationError if this node has run on the same port before, with its state in another place.

    Earlier starts are known from *notes*: small files in which each node on this machine records where its state is.

    Args:
        pattern: a glob that selects the notes. It matches the part of their file names that follows the port.
        folder: the empty folder that the node would use, if any.
        given: the relative `data_dir` that the user has chosen, if any.
        advice: further sentences for the error message, on how to resume. Each is followed by a space.
    """
    for note in _notes(f"{config.port}-{pattern}"):
        if note.describes(config) and note.may_mean(config, given):
            subject = f"node {note.node_id} at port {config.port}"
            raise _refusal(subject, note, config, folder, "give it another --node-id or --grpc-port", advice=advice)


def _refusal(
    subject: str, note: _Note, config: NodeConfig, folder: Path | None, override: str, *, advice: str
) -> ConfigurationError:
    """Return the error for a node that is about to start without its earlier state.

    Args:
        subject: how the message names the node.
        note: the record of where that state is.
        folder: the empty folder that the node would use, if any.
        override: tells the user how to start a new, empty node on purpose. Used only if `folder` is None.
        advice: further sentences on how to resume with the earlier state. Each is followed by a space.
    """
    mistake = "start without it"
    if folder is not None:
        mistake = f"found a new, empty cluster in {folder.absolute()}"
        override = f"name that folder in full: --data-dir {shell_word(folder.absolute())}"
    options = "its earlier --state and --directory" if note.is_database else f"--data-dir {shell_word(note.folder)}"
    cluster = "" if note.cluster_id == config.cluster_id else f" --cluster-id {shell_word(note.cluster_id)}"
    if config.state:
        advice += _IN_DATABASE
    return ConfigurationError(
        f"{subject} keeps its state in {note.folder}, and would now {mistake}. "
        f"To resume, start it with {options}{cluster}. {advice}If this is meant to be a new node, {override}"
    )


def remember_folder(config: NodeConfig) -> None:
    """Record which data folder a node has started with, so that a later start with an empty folder can be refused.

    A failure to write the record is only logged.

    Args:
        config: the settings, with `data_dir` and `node_id` filled in by `identified`.
    """
    if config.port:
        _remember_folder(config, "")


def remember_project(config: NodeConfig, project: str) -> None:
    """Record which data folder and database the node of a user's project uses, for `check_project` at later starts.

    A failure to write the records is only logged.
    """
    suffix = f"-{_hash(project)}"
    if config.raft:
        _remember_folder(config, suffix)
    if config.state:
        note = _Note(SecretUrl(config.state).shown, "", config.cluster_id, [])
        _write(note, f"0-{_hash(config.cluster_id + suffix)}", suffix, Path.cwd())


def crash_file(config: NodeConfig, shard: int) -> Path | None:
    """Return the file in which a shard without a data folder tells its successor which calls were running in a crash.

    Return None if the node has neither a name nor a port by which to recognise it, or if the user has no home.
    """
    if config.node_id is None and not config.port:
        return None
    node = _hash(f"{config.cluster_id} {config.node_id} {socket.gethostname()} {config.bind} {config.port}")
    try:
        return _place().with_name("attempts") / f"{node}-{shard}"
    except RuntimeError:
        return None


def _remember_folder(config: NodeConfig, suffix: str) -> None:
    if config.data_dir is not None:
        folder = config.data_dir.absolute()
        note = _Note(str(folder), str(config.node_id), config.cluster_id, sorted(config.actor_modules))
        _write(note, f"{config.port}-{_hash(repr((note.cluster_id, note.node_id)))}", suffix, folder)


def _write(note: _Note, name: str, suffix: str, home: Path) -> None:
    """Save a note, the record of where a node keeps its state, in the file `name + suffix`.

    Earlier notes whose file names begin with `name` are deleted.

    Args:
        home: the folder in which the node works. If it is inside the system's temporary folder, the node is taken to
            belong to a test, and no note is written. The note is written even then if the notes themselves are kept
            inside the temporary folder.
    """
    try:
        if _is_temporary(home) and not _is_temporary(_place()):
            return  # a test's node, whose note must not stop the next test
        _place().mkdir(parents=True, exist_ok=True)
        file = _place() / f"{name}{suffix}"
        file.write_text(json.dumps(asdict(note)), encoding="utf-8")
        for earlier in set(_place().glob(f"{name}*")) - {file}:
            earlier.unlink()
    except (OSError, RuntimeError) as error:  # RuntimeError: the user has no home
        _log.info("a start of this node in another folder will go unnoticed: %s", error)


def _hash(text: str) -> str:
    return hashlib.sha256(text.encode(errors="backslashreplace")).hexdigest()[:_HASH_LENGTH]


def _notes(pattern: str) -> Iterator[_Note]:
    """Yield the notes whose file names match a glob, newest first. A note records where a node keeps its state.

    A note about a data folder is skipped if that folder no longer has the node's Raft log.
    """
    try:
        files = sorted(_place().glob(pattern), key=lambda file: file.stat().st_mtime_ns, reverse=True)
    except (OSError, RuntimeError):
        return
    for file in files:
        with suppress(OSError, ValueError, TypeError, OrbitError):  # a damaged note keeps no node from starting
            note = _Note(**parse_json(file.read_bytes()))
            if note.is_database:
                yield note
                continue
            kept = kept_name(Path(note.folder))
            if kept is None:
                file.unlink()
            elif str(kept.node_id) == note.node_id and raft_directory(Path(note.folder)).exists():
                yield note


def _place() -> Path:
    return bookmarks.folder().with_name("nodes")


def _is_temporary(path: Path) -> bool:
    return path.resolve().is_relative_to(Path(tempfile.gettempdir()).resolve())

"""Chooses the name of a node that keeps state, and the folder for that state.

A state folder belongs to one node permanently, because it holds that node's votes and log. A file in the folder has the
node's name. So a node without a configured name keeps the same name at each start, and a wrong name is noticed.
"""

from __future__ import annotations

import secrets
import string
from dataclasses import replace
from pathlib import Path
from urllib.parse import quote as percent_encoded

from orbit_lite._base.system.shell import shell_word
from orbit_lite._base.text import trim
from orbit_lite.actors.store.data_dir import kept_name, raft_directory
from orbit_lite.actors.store.folder import had_log
from orbit_lite.errors import ConfigurationError, OrbitError
from orbit_lite.model import NodeId
from orbit_lite.node.settings.node_config import NodeConfig
from orbit_lite.storage.database import exists
from orbit_lite.storage.inspection import describe

_ALPHABET = string.ascii_lowercase + string.digits
_DRAWN_LENGTH = 8


def with_raft(config: NodeConfig) -> NodeConfig:
    """Return the configuration with Raft turned on if the node's `data_dir` calls for it.

    If the folder has or once had a Raft log, Raft is on. Otherwise the node would serve without the state in that log.

    If the folder is new and the settings name no other nodes, the node founds a cluster of its own. The exception is a
    node with both the settings `directory` and `state`. It keeps everything on external servers, and so needs no Raft.
    """
    if config.data_dir is None or config.raft:
        return config
    if config.directory and config.state:
        return replace(config, raft=raft_directory(config.data_dir).exists())
    if config.seed_nodes:
        return replace(config, raft=raft_directory(config.data_dir).exists() or had_log(config.data_dir))
    return replace(config, new_cluster=True)


def identified(config: NodeConfig) -> NodeConfig:
    """Return the configuration with `data_dir` and `node_id` filled in, if they are not set.

    The default `data_dir` is a folder in the current directory. Its name comes from the node's id if that is set, or
    else from the node's port. The default `node_id` is the id that is saved in the data folder, or else a new random
    id.

    This function writes nothing; `keep_name` saves the id later.

    Raises ConfigurationError if the folder has a node's state, but neither the folder nor the settings give the id.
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
    """Return whether a folder has a Raft log that may hold data. A log that cannot be read counts, too.

    A log without entries and without a term does not count. A node's first start creates such a log before it saves the
    node's id. If that start is interrupted, the folder must still count as new.
    """
    log = raft_directory(folder)
    try:
        return exists(log) and ((report := describe(log)).last_index > 0 or report.hard_state.term > 0)
    except OrbitError:  # it is locked or damaged
        return True


def _trimmed(node_id: NodeId) -> NodeId:
    """Return the node id with the spaces around its key and its namespace removed.

    Such spaces are removed when an id is read from the settings, but an id that was saved earlier may still have them.
    """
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

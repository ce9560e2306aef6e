"""The layout of a node's `data_dir`, which the node and the commands that work on its files share."""

from __future__ import annotations

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from orbit_lite._base.files import as_io_error, replacing
from orbit_lite._base.json_text import parse_json
from orbit_lite.errors import ConfigurationError, IoError, ParseError
from orbit_lite.model import NodeId
from orbit_lite.model.formats import check_format

#: The file in `data_dir` with the certificates of a node.
CLUSTER_FILE: Final = "cluster.pem"
NAME_FILE: Final = "identity.json"
#: The format version of NAME_FILE. Later versions state their number in its field `format`.
_FORMAT: Final = 1


def raft_directory(data_dir: Path) -> Path:
    """Return the folder in `data_dir` that holds the Raft log."""
    return data_dir / "raft"


def store_folders(data_dir: Path) -> tuple[Path, Path]:
    """Return the folder of the Raft log, and the folder of the saved actors. They may be on different disks."""
    return raft_directory(data_dir), data_dir / "actors"


@dataclass(frozen=True, slots=True)
class KeptName:
    """A node's id and membership, as the node saves them in the file `NAME_FILE` of its data folder.

    Attributes:
        is_member: Whether the node is a member of a cluster.
    """

    node_id: NodeId
    is_member: bool = False


def kept_name(folder: Path) -> KeptName | None:
    """Read the identity of the node that owns a data folder, or return None if none is saved.

    Raises ConfigurationError if the file is damaged or newer, and IoError if it cannot be read.
    """
    file = folder / NAME_FILE
    try:
        document = parse_json(file.read_bytes())
        check_format(str(file), document.get("format", 1), _FORMAT)
        return KeptName(NodeId.parse(document["node_id"]), document["is_member"] is True)
    except (FileNotFoundError, NotADirectoryError):
        return None
    except OSError as error:
        raise IoError(f"{file}: {error.strerror or error}") from error
    except (ValueError, LookupError, TypeError, AttributeError, ParseError) as error:
        raise ConfigurationError(f"{file} is damaged: remove it, and name the node with --node-id") from error


def keep_name(folder: Path, kept: KeptName) -> None:
    """Save a node's id, and whether the node is a cluster member, in its data folder. Raises IoError.

    Only the process that has the node's Raft store open may call this.
    """
    if kept_name(folder) == kept:
        return
    name = f"{kept.node_id.namespace}:{kept.node_id.key}"
    document = {"node_id": name, "is_member": kept.is_member}
    with as_io_error(folder / NAME_FILE), replacing(folder / NAME_FILE) as file:
        file.write(json.dumps(document, indent=2).encode() + b"\n")

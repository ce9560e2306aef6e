"""The state machine `restores`: which clusters a restored cluster continues, and whether scheduled calls are paused.

A restore writes this machine's first entry. So a release that lacks the machine cannot join the cluster, where it would
hand out lower epochs.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any, Final

from orbit_lite.errors import ParseError
from orbit_lite.model.formats import check_format
from orbit_lite.model.json import parse_json

#: The machine's name in the log.
RESTORES: Final = "orbit-lite.restores"
#: The entry that ends the pause.
RESUME: Final = b'{"op":"resume"}'
PAUSED: Final = "scheduled calls and runs are paused since the restore: `orbit-lite resume` lets them go on"

_FORMAT: Final = 1


def restored(former_id: str, *, is_paused: bool) -> bytes:
    """Encode the log entry which records that this cluster was restored from the cluster `former_id`.

    All earlier entries in the log come from that old cluster.

    Args:
        is_paused: Whether the new cluster begins with its scheduled calls paused.
    """
    return json.dumps({"op": "restore", "former_id": former_id, "is_paused": is_paused}).encode()


class RestoresMachine:
    """The replicated state machine that records a cluster's restores, and whether its scheduled calls are paused.

    Args:
        on_restore: Called with the index of each restore's entry.
    """

    def __init__(self, on_restore: Callable[[int], None] = lambda _: None) -> None:
        self._on_restore = on_restore
        #: The ids of the clusters that this one continues, oldest first.
        self.former_ids: list[str] = []
        self.is_paused = False

    def apply(self, index: int, data: bytes) -> bytes:
        """Apply a log entry. It either records a restore, or resumes the scheduled calls that a restore has paused."""
        if data == RESUME:
            self.is_paused = False
        else:
            entry: Any = parse_json(data)
            self.former_ids.append(entry["former_id"])
            self.is_paused = entry["is_paused"]
            self._on_restore(index)
        return b""

    def snapshot(self) -> bytes:
        """Encode the machine's state for a Raft snapshot: the cluster's former ids, and whether it is paused."""
        return json.dumps({"format": _FORMAT, "former_ids": self.former_ids, "is_paused": self.is_paused}).encode()

    def restore(self, data: bytes) -> None:
        """Replace the machine's state with the result of `snapshot`. Raises ParseError if that has a newer format."""
        document: Any = parse_json(data)
        check_format("the snapshot of the restores", document["format"], _FORMAT, ParseError)
        self.former_ids, self.is_paused = document["former_ids"], document["is_paused"]

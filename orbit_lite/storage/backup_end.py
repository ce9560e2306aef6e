"""Where a backup ends if nobody names its last entry, and why a store may give no such backup.

That backup must neither lose nor invent a write. The saved commit index lags, so a later command may have been
acknowledged, or another leader may have dropped it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from orbit_lite.errors import ConfigurationError
from orbit_lite.model import LiteCommand, LiteKind, NodeId
from orbit_lite.raft import Stored
from orbit_lite.raft.members.removals import MAY_LAG
from orbit_lite.storage.refounding import last_term, latest_configuration

#: What a program can do after a refusal. `proven_end` fills in the fields.
ADVICE: Final = (
    "Back up a running member with through=consensus.applied_index, after `await consensus.read()`. If the cluster is "
    "down, call `orbit_lite.storage.describe(folder)` for the closed store of each voter: {voters}. Take the one with "
    "the highest (last_term, last_index), usually that of the member that led last; this store has ({term}, {index}). "
    "If that store is refused too, pass its last_index as through=. If you have compared a majority of the voters, "
    "that backup has every acknowledged write. It may also have others"
)

#: Entries that are nobody's write. The nodes that stop last cannot commit their leases in the directory.
_BOOKKEEPING: Final = frozenset({LiteKind.NOOP, LiteKind.CONFIG, LiteKind.DIRECTORY})


def covered_index(stored: Stored) -> int:
    """Return the index of the last entry in the snapshot, or 0 without a snapshot."""
    return 0 if stored.snapshot is None else stored.snapshot.index


def last_index(stored: Stored) -> int:
    """Return the index of the last entry in the log or the snapshot."""
    return max(covered_index(stored), stored.entries[-1].index if stored.entries else 0)


def committed_index(stored: Stored) -> int:
    """Return the index of the last entry that the store knows to be committed."""
    return max(covered_index(stored), min(stored.hard_state.commit, last_index(stored)))


def proven_end(stored: Stored, peers: Mapping[NodeId, str], committed: int, advice: str) -> int:
    """Return an end at which a backup neither loses nor invents a write. Raises ConfigurationError if there is none.

    Args:
        peers: The result of `LogStore.peers`.
        committed: The last entry that is known to be committed.
        advice: A template like `ADVICE`.
    """
    if not last_index(stored):
        raise ConfigurationError("the store is empty: back up another member")
    if reason := why_no_backup(stored, peers, committed):
        configuration = latest_configuration(stored.snapshot, stored.entries)
        voters = "unknown" if configuration is None else ", ".join(sorted(map(str, configuration.voters)))
        term = last_term(stored.snapshot, stored.entries)
        raise ConfigurationError(f"{reason}. {advice.format(voters=voters, term=term, index=last_index(stored))}")
    return last_index(stored) if _is_alone(stored, peers, committed) else committed


def why_no_backup(stored: Stored, peers: Mapping[NodeId, str], committed: int) -> str:
    """Return why `proven_end` refuses a store, or "" if it does not."""
    if not last_index(stored):
        return "the store is empty"
    if _is_alone(stored, peers, committed):
        return ""
    if MAY_LAG in peers:
        return (
            "the store may lack acknowledged writes: its member runs, has crashed, had lost its majority before its "
            "stop, or did not catch up at its stop"
        )
    undecided = (entry.command for entry in stored.entries if entry.index > committed)
    if {command.kind for command in undecided if isinstance(command, LiteCommand)} - _BOOKKEEPING:
        return (
            f"the store does not know whether its entries after {committed}, up to {last_index(stored)}, are "
            "committed, so a backup could lose or invent a write"
        )
    return ""


def _is_alone(stored: Stored, peers: Mapping[NodeId, str], committed: int) -> bool:
    """Return whether the store is that of its cluster's only member, which nobody can overrule.

    If the only member is a peer, the store's own member has been removed, or has not been added yet.
    """
    decided = [entry for entry in stored.entries if entry.index <= committed]
    configurations = (latest_configuration(stored.snapshot, entries) for entries in (decided, stored.entries))
    return all(
        known is not None and len(known.members) == 1 and known.members[0].node_id not in peers
        for known in configurations
    )

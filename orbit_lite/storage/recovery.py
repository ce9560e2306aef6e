"""Repairs the store of a stopped node whose cluster can elect no leader any more.

`recover_unsafe` is the last resort: one node continues alone after a majority of its cluster is lost for good.

Raft cannot promise anything here. Entries that this node never received are lost, even if they were acknowledged to
clients. Entries that it received but did not know to be committed become committed, even if other nodes replaced them.
So the report first says what is at stake, and nothing changes until the caller asks for it.

The result is a new cluster. Its history contradicts that of the old cluster's other nodes, so a new id or new
certificates must keep them out if they come back.

Terms only grow, and they have a maximum. A node refuses to follow a term that is far ahead, but earlier versions did
not: one message could take a whole cluster to the last term, in which nobody can be elected. The logs are still sound
then. So the nodes may restart slightly above the last term that had a leader, if all of them are stopped first: a
running node remembers votes that the others have forgotten.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from orbit_lite.errors import ConfigurationError
from orbit_lite.model import LiteCommand, LogEntry, NodeId
from orbit_lite.raft import Configuration, HardState, Member, Stored
from orbit_lite.raft.core.state import MOST_TERMS_AHEAD
from orbit_lite.raft.members.removals import SESSION_LIMIT
from orbit_lite.storage import changes, snapshots
from orbit_lite.storage.database import Transaction
from orbit_lite.storage.inspection import changing, reading
from orbit_lite.storage.refounding import (
    begun_anew,
    last_term,
    latest_configuration,
    with_credible_terms,
    with_founding,
)

#: How far above the log's last term a lowered term is set. Another node's log may end in a later term, by the number
#: of elections without a leader in between. There are fewer such elections than this.
_MARGIN: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class RecoveryReport:
    """Describes an unsafe recovery, which turns one node's Raft store into the beginning of a new cluster.

    Attributes:
        before: The term, vote and commit index that the store had.
        last_index: The index of the stored log's last entry.
        last_term: The term of that entry.
        assumed: The indices of the entries that were not known to be committed. The recovery treats them as committed.
        former: The old membership, or None if it is unknown.
        configuration: The new membership.
        term: The term of the entry that puts the new membership in force.
        index: The index of that entry.
        left_out: The former members that are not in the new membership.
        is_done: Whether the store was changed. False for a dry run, which only reports what a recovery would do.
    """

    before: HardState
    last_index: int
    last_term: int
    assumed: range
    former: Configuration | None
    configuration: Configuration
    term: int
    index: int
    left_out: tuple[Member, ...]
    is_done: bool

    def risks(self) -> Iterator[str]:
        """Yield warnings for the operator, one sentence each: what the recovery may lose, and what to do afterwards."""
        yield (
            f"entries after {self.last_index} (term {self.last_term}) that other nodes acknowledged are lost; nobody "
            "knows whether there were any"
        )
        if len(self.assumed) == 1:
            yield (
                f"entry {self.assumed[0]} counts as committed, though other nodes may have replaced it and told "
                "clients so"
            )
        elif self.assumed:
            yield (
                f"entries {self.assumed[0]} to {self.assumed[-1]} count as committed, though other nodes may have "
                "replaced them and told clients so"
            )
        for member in self.left_out:
            yield f"{member.node_id} is no member any more: start it again only with an empty directory"
        yield "start every other node with join=True or --join: otherwise it may found a cluster that this one refuses"
        if self.former is None or self.former.cluster_id != self.configuration.cluster_id:
            yield f"start every node with cluster id {self.configuration.cluster_id!r}"


def recover_unsafe(
    directory: str | os.PathLike[str], configuration: Configuration, *, dry_run: bool = True
) -> RecoveryReport:
    """Let this store's node lead alone, in a new cluster that begins with everything in the store.

    Choose the store with the highest `last_term`, and among those the highest `last_index`: it has the most data. Keep
    a copy of its directory. After an error or a crash the store is unchanged.

    Start the other nodes with empty stores and `join=True`. The new cluster refuses nodes that start as founders.

    Args:
        configuration: This node as the only voter, under a new cluster id. Add other nodes later, to the running
            cluster.
        dry_run: Whether to only report, and change nothing.

    Raises:
        StoreLocked: A node has the store open.
        StoreCorrupt: The store is damaged.
        StoreFailed: The system cannot read or write the store.
        ConfigurationError: There is no store, it is empty, or the configuration is not as described above.
    """
    return recover_store(Path(directory), configuration, None, dry_run=dry_run)


def recover_store(
    folder: Path, configuration: Configuration, commands: Sequence[LiteCommand] | None, *, dry_run: bool
) -> RecoveryReport:
    """Turn a Raft store into the beginning of a new cluster with one voter; see `recover_unsafe`.

    The cluster id in `configuration` must differ from the old one, to keep out the old cluster's nodes. If `commands`
    is None, this function checks that the id differs. Otherwise the caller must have checked it, even if `commands` is
    empty.

    Args:
        commands: Commands to append to the log as the new cluster's first entries, or None.
    """
    if len(configuration.voters) != 1:
        raise ConfigurationError(f"configuration of {configuration.cluster_id!r}: it must have one voter, this node")
    if dry_run:
        with reading(folder) as (stored, _):
            return _plan(stored, configuration, commands)[0]
    with changing(folder) as (stored, database):
        report, begin = _plan(stored, configuration, commands)
        with database.transaction() as transaction:
            _begin(transaction, stored, begin)
    return replace(report, is_done=True)


def _plan(
    stored: Stored, configuration: Configuration, commands: Sequence[LiteCommand] | None
) -> tuple[RecoveryReport, Stored]:
    former = latest_configuration(stored.snapshot, stored.entries)
    if commands is None and former is not None and former.cluster_id == configuration.cluster_id:
        raise ConfigurationError(
            f"cluster id {configuration.cluster_id!r}: it must be a new one, to keep out the nodes of the old cluster"
        )
    covered = 0 if stored.snapshot is None else stored.snapshot.index
    last = stored.entries[-1].index if stored.entries else covered
    if not last:
        raise ConfigurationError("there is nothing in the store to recover")
    term = last_term(stored.snapshot, stored.entries)
    begin = begun_anew(stored, with_founding(configuration, last, term), commands or ())
    kept: set[NodeId] = {member.node_id for member in configuration.members}
    report = RecoveryReport(
        before=stored.hard_state,
        last_index=last,
        last_term=term,
        assumed=range(max(covered, min(stored.hard_state.commit, last)) + 1, last + 1),
        former=former,
        configuration=configuration,
        term=begin.hard_state.term,
        index=begin.hard_state.commit,
        left_out=tuple(member for member in former.members if member.node_id not in kept) if former else (),
        is_done=False,
    )
    return report, begin


def _begin(transaction: Transaction, stored: Stored, begin: Stored) -> None:
    """Rewrite a Raft store so that it holds the initial content of a new cluster.

    Args:
        stored: The store's present content.
        begin: The new content. Its log and snapshot may differ from those of `stored` only in the memberships that they
            record, and in the entries at the end of the log.
    """
    state = transaction.state
    if state.incoming is not None:
        snapshots.drop(transaction.connection, state.incoming.number)
    held = state.snapshot
    if held is not None and begin.snapshot is not None:
        held = replace(held, meta=begin.snapshot)
    # The peers of the new cluster have new stores. The log is the old one, so it keeps its limit.
    peers = {key: text for key, text in state.peers.items() if key == SESSION_LIMIT}
    transaction.state = state._replace(hard_state=begin.hard_state, snapshot=held, incoming=None, peers=peers)
    changes.append(transaction, begin.entries[_common(stored.entries, begin.entries) :])


def _common(one: tuple[LogEntry, ...], other: tuple[LogEntry, ...]) -> int:
    """Return the length of the common prefix of two logs."""
    return next((at for at, (a, b) in enumerate(zip(one, other, strict=False)) if a != b), len(one))


@dataclass(frozen=True, slots=True)
class TermReport:
    """The result of `lower_term`.

    Attributes:
        before: The store's old term.
        last_term: The term in which its log ends.
        term: The store's new term.
    """

    before: int
    last_term: int
    term: int


def lower_term(directory: str | os.PathLike[str]) -> TermReport:
    """Repair a Raft store whose current term is implausibly high, by lowering the term. All nodes must be stopped.

    A term is implausible if it is further above the term of the log's last entry than elections could explain. After an
    error the store is unchanged.

    Raises:
        ConfigurationError: The term is plausible, and needs no repair. Also raised if log entries have implausible
            terms, because a node may then have led the cluster in such a term.
        StoreLocked: A node has the store open.
        StoreCorrupt: The store is damaged.
        StoreFailed: The system cannot read or write the store.
    """
    with changing(Path(directory)) as (stored, database):
        report = _lowered(stored)
        with database.transaction() as transaction:
            hard_state = HardState(report.term, None, stored.hard_state.commit)
            transaction.state = transaction.state._replace(hard_state=hard_state)
    return report


def _lowered(stored: Stored) -> TermReport:
    if with_credible_terms(stored) != stored:
        raise ConfigurationError(
            "the log has entries of terms that no election can have led to: whoever wrote them may have led the "
            "cluster. Restore a backup, or let the node with the best log continue alone: `orbit-lite raft recover`"
        )
    before, last = stored.hard_state.term, last_term(stored.snapshot, stored.entries)
    if before - last <= MOST_TERMS_AHEAD:
        raise ConfigurationError(f"term {before} is in order: the log ends in term {last}")
    return TermReport(before, last, last + _MARGIN)

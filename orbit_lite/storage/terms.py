"""Lowers a store's term if no election can have reached it.

Terms only grow, and they have a maximum. A node refuses to follow a term that is far ahead, but earlier versions did
not: one message could take a whole cluster to the last term, in which nobody can be elected. The logs are still sound
then. So the nodes may restart slightly above the last term that had a leader, if all of them are stopped first: a
running node remembers votes that the others have forgotten.
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from orbit_lite.errors import ConfigurationError
from orbit_lite.raft import HardState, Stored
from orbit_lite.raft.core.state import MOST_TERMS_AHEAD
from orbit_lite.storage._inspection import changing
from orbit_lite.storage.refounding import last_term, with_credible_terms

__all__ = ["TermReport", "lower_term"]

#: Distance from the last term in the log. Another node's log may end in a later term, by the number of elections
#: without a leader in between: fewer than this.
_MARGIN: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class TermReport:
    """before: the store's old term. last_term: the term in which the log ends. term: the store's new term."""

    before: int
    last_term: int
    term: int


def lower_term(directory: str | os.PathLike[str]) -> TermReport:
    """Lower a store's term if no election can have reached it. All nodes of the cluster must be stopped.

    Raises ConfigurationError when the term is plausible, or when the log has such terms: then somebody led in them.
    Raises StoreLocked while a node has the store open, StoreCorrupt, StoreFailed. After an error the store is
    unchanged.
    """
    with changing(Path(directory)) as (stored, database):
        report = _plan(stored)
        with database.transaction() as transaction:
            hard_state = HardState(report.term, None, stored.hard_state.commit)
            transaction.state = transaction.state._replace(hard_state=hard_state)
    return report


def _plan(stored: Stored) -> TermReport:
    if with_credible_terms(stored) != stored:
        raise ConfigurationError(
            "the log has entries of terms that no election can have led to: whoever wrote them may have led the "
            "cluster. Restore a backup, or let the node with the best log continue alone: `orbit-lite raft recover`"
        )
    before, last = stored.hard_state.term, last_term(stored.snapshot, stored.entries)
    if before - last <= MOST_TERMS_AHEAD:
        raise ConfigurationError(f"term {before} is in order: the log ends in term {last}")
    return TermReport(before, last, last + _MARGIN)

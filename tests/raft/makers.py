"""Makes Raft cores, and requests for them."""

from __future__ import annotations

from collections.abc import Iterable

from orbit_lite.model import AppendEntriesRequest, LogEntry, NodeId, VoteRequest
from orbit_lite.raft import HardState, RaftConfig, Stored
from orbit_lite.raft.core.configurations import bootstrap_state
from tests.raft.cores import CONFIG, Cluster, Solo, configuration, data

N1, N2, N3, N4, N5 = (NodeId(f"n{number}") for number in range(1, 6))


def ids(count: int) -> list[NodeId]:
    return [NodeId(f"n{number}") for number in range(1, count + 1)]


def entries(first: int, *terms: int) -> tuple[LogEntry, ...]:
    """Entries first, first + 1, … of these terms."""
    return tuple(LogEntry(term, first + at, data(f"{term}.{first + at}")) for at, term in enumerate(terms))


def solo(
    *terms: int,
    size: int = 3,
    learners: int = 0,
    term: int | None = None,
    vote: NodeId | None = None,
    commit: int = 1,
    config: RaftConfig = CONFIG,
    draw: float = 0.0,
    stored: Stored | None = None,
) -> Solo:
    """Make node n1 of a cluster of `size`; terms: of its log's entries behind the bootstrap's entry 1.

    stored: what its store holds instead of all that. draw: of each election timeout, from 0 (the shortest) to 1.
    """
    if stored is not None:
        return Solo(NodeId("n1"), stored, config, draw)
    nodes = ids(size + learners)
    first = bootstrap_state(configuration(nodes[:size], nodes[size:])).entries
    term = max((1, *terms)) if term is None else term
    return Solo(nodes[0], Stored(HardState(term, vote, commit), None, first + entries(2, *terms)), config, draw)


def cluster(
    size: int = 3, *, learners: int = 0, config: RaftConfig = CONFIG, seed: int = 1, names: Iterable[str] = ()
) -> Cluster:
    """Make a cluster of n1, n2, …, or of these names; the last ones are learners."""
    nodes = [NodeId(name) for name in names] or ids(size + learners)
    stored = bootstrap_state(configuration(nodes[:size], nodes[size:]))
    return Cluster(dict.fromkeys(nodes, stored), config, seed)


def append(term: int, prev: tuple[int, int], *terms: int, commit: int = 0, leader: str = "n2") -> AppendEntriesRequest:
    """Make an AppendEntries, by default of n2, with entries of these terms after prev."""
    return AppendEntriesRequest(term, NodeId(leader), *prev, entries(prev[0] + 1, *terms), commit)


def vote(term: int, last: tuple[int, int], candidate: str = "n2") -> VoteRequest:
    """Make a RequestVote of a candidate whose log ends at last = (index, term)."""
    return VoteRequest(term, NodeId(candidate), *last)

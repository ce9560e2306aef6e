"""Fixtures that make Raft cores, and requests for them."""

from __future__ import annotations

import importlib.util
import sys
from collections.abc import Callable, Iterable
from pathlib import Path

import pytest

from orbit_lite.model import AppendEntriesRequest, LogEntry, NodeId, VoteRequest
from orbit_lite.raft import HardState, RaftConfig, Stored
from orbit_lite.raft.core.configurations import bootstrap_state
from tests.raft.cores import CONFIG, Cluster, Packet, Solo, configuration, data

_spec = importlib.util.spec_from_file_location(
    "orbit_test_scenario_language",
    Path(__file__).parent / "scenario_language" / "__init__.py",
    submodule_search_locations=[str(Path(__file__).parent / "scenario_language")],
)
assert _spec is not None
assert _spec.loader is not None
scenario_language = importlib.util.module_from_spec(_spec)
sys.modules[_spec.name] = scenario_language
_spec.loader.exec_module(scenario_language)


def ids(count: int) -> list[NodeId]:
    return [NodeId(f"n{number}") for number in range(1, count + 1)]


def entries(first: int, *terms: int) -> tuple[LogEntry, ...]:
    """Entries first, first + 1, … of these terms."""
    return tuple(LogEntry(term, first + at, data(f"{term}.{first + at}")) for at, term in enumerate(terms))


@pytest.fixture(scope="session")
def solo() -> Callable[..., Solo]:
    """Makes node n1 of a cluster of `size`; terms: of its log's entries behind the bootstrap's entry 1.

    stored: what its store holds instead of all that. draw: of each election timeout, from 0 (the shortest) to 1.
    """

    def make(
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
        if stored is not None:
            return Solo(NodeId("n1"), stored, config, draw)
        nodes = ids(size + learners)
        first = bootstrap_state(configuration(nodes[:size], nodes[size:])).entries
        term = max((1, *terms)) if term is None else term
        return Solo(nodes[0], Stored(HardState(term, vote, commit), None, first + entries(2, *terms)), config, draw)

    return make


@pytest.fixture(scope="session")
def cluster() -> Callable[..., Cluster]:
    """Return a function that creates clusters of n1, n2, …, or of these names; the last ones are learners."""

    def make(
        size: int = 3, *, learners: int = 0, config: RaftConfig = CONFIG, seed: int = 1, names: Iterable[str] = ()
    ) -> Cluster:
        nodes = [NodeId(name) for name in names] or ids(size + learners)
        stored = bootstrap_state(configuration(nodes[:size], nodes[size:]))
        return Cluster(dict.fromkeys(nodes, stored), config, seed)

    return make


@pytest.fixture(scope="session")
def play(cluster: Callable[..., Cluster]) -> Callable[[str], str]:
    """Return a function that runs a scenario, and returns its text with what happened."""
    return lambda text: scenario_language.play(text, cluster, Packet)


@pytest.fixture(scope="session")
def append() -> Callable[..., AppendEntriesRequest]:
    """Return a function that creates AppendEntries, by default of n2, with entries of these terms after prev."""

    def make(
        term: int, prev: tuple[int, int], *terms: int, commit: int = 0, leader: str = "n2"
    ) -> AppendEntriesRequest:
        return AppendEntriesRequest(term, NodeId(leader), *prev, entries(prev[0] + 1, *terms), commit)

    return make


@pytest.fixture(scope="session")
def vote() -> Callable[..., VoteRequest]:
    """Return a function that creates RequestVotes of a candidate whose log ends at last = (index, term)."""

    def make(term: int, last: tuple[int, int], candidate: str = "n2") -> VoteRequest:
        return VoteRequest(term, NodeId(candidate), *last)

    return make

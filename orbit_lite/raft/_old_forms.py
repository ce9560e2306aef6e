"""Adapters that keep the deprecated calls and interfaces of `orbit_lite.raft` working."""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from types import SimpleNamespace
from typing import Any, NoReturn

from orbit_lite._compat import warn, warn_about
from orbit_lite._compat.old_calls import is_old_store
from orbit_lite.errors import ClusterError, ConfigurationError
from orbit_lite.model import LiteKind, NodeId
from orbit_lite.raft import RaftConfig, RaftConsensus, RaftMetrics, SnapshotMeta, StateMachine


def named(machines: Mapping[str, object] | None, **old: StateMachine | None) -> dict[str, object]:
    """Return `machines` plus the state machines that were passed through deprecated arguments.

    Args:
        old: those state machines. Each keyword is the name that the machine has in the log. None is skipped.

    Raises:
        ConfigurationError: a name is in both `machines` and `old`.
    """
    given = {name: machine for name, machine in old.items() if machine is not None}
    if twice := given.keys() & (machines or {}).keys():
        raise ConfigurationError(f"machines: {min(twice)!r} is given twice: leave out the deprecated argument")
    return {**(machines or {}), **given}


def raft_consensus(
    new: Callable[..., None],
    self: RaftConsensus,
    node_id: NodeId,
    cluster_nodes: Sequence[NodeId] | Mapping[NodeId, str],
    config: RaftConfig | None = None,
    *,
    state_machine: StateMachine | None = None,
    directory: StateMachine | None = None,
    **others: Any,
) -> None:
    if state_machine is not None:
        warn("RaftConsensus(state_machine=)", 'write machines={"data": …}')
    if directory is not None:
        warn("RaftConsensus(directory=)", 'write machines={"directory": …}')
    if is_old_store(others.get("store")):
        warn("A LogStore whose write_snapshot takes the data", "give it draft_snapshot and life, as LogStore has them")
        others["store"] = _Store(others["store"])
    others["machines"] = named(others.get("machines"), data=state_machine, directory=directory)
    new(self, node_id, cluster_nodes or ([] if others.get("join") else [node_id]), config, **others)


class _Store:
    """Adapts a store with the old interface to `LogStore`.

    An old store takes a whole snapshot in one call, and only one thread may use it at a time.
    """

    life = ""

    def __init__(self, old: Any) -> None:
        self._old = old
        self._draft: list[bytes] = []
        self._lock = threading.RLock()

    def draft_snapshot(self, offset: int, data: bytes) -> None:
        self._draft = [*self._draft, data] if offset else [data]

    def write_snapshot(self, meta: SnapshotMeta, *, first_index: int) -> None:
        draft, self._draft = self._draft, []
        with self._lock:
            self._old.write_snapshot(meta, draft, first_index=first_index)

    def __getattr__(self, name: str) -> Any:
        member = getattr(self._old, name)

        def locked(*arguments: Any, **named: Any) -> Any:
            with self._lock:
                return member(*arguments, **named)

        return locked if callable(member) else member


def start(new: Callable[..., Awaitable[None]], self: RaftConsensus, transport: Any) -> Awaitable[None]:
    """Start consensus with a transport that was written before `LiteRaftTransport` had the method `fetch_state`.

    The transport is wrapped in an object whose `fetch_state` always raises an error. Without that method, it would
    count as a plain `RaftTransport`, which cannot carry snapshots or forward proposals.
    """

    def fetch_state(target: NodeId, machine: str, index: int) -> NoReturn:
        raise ClusterError(f"the transport has no fetch_state, which the large state machine {machine!r} needs")

    warn("A LiteRaftTransport without fetch_state", "add that method")
    members = {name: getattr(transport, name) for name in dir(transport) if not name.startswith("_")}
    return new(self, SimpleNamespace(**members, fetch_state=fetch_state))


def proposal(machine: object, data: bytes | None, kind: str | None) -> tuple[str, bytes]:
    """Convert the arguments of the deprecated `propose(data)` to the name of a state machine and the command."""
    if machine is not None and (data is not None or isinstance(machine, str)):
        raise TypeError('propose takes the name of a state machine and a command, as in propose("ledger", b"…")')
    if data is None and machine is None:
        raise TypeError("propose needs a command")
    name = str(kind or LiteKind.DATA)
    warn("propose(data)", f'write propose("{name}", data)')
    return name, machine if data is None else data  # type: ignore[return-value]


def snapshot_pieces(machine: StateMachine, write: Callable[[], bytes]) -> Iterable[bytes]:
    """Support a state machine whose `snapshot()` returns a function, `write`, instead of bytes. That is deprecated.

    Warn, and return an iterator that calls `write` when it is first read, and yields the result.
    """

    def pieces() -> Iterator[bytes]:
        yield write()

    warn_about(machine.snapshot, "A snapshot() that returns a function", "return bytes, or an iterator of bytes")
    return pieces()


def remember_peer(new: Callable[..., Any], self: RaftConsensus, node_id: NodeId, store_id: str) -> Any:
    warn("remember_peer(store_id=)", "write store=")
    return new(self, node_id, store_id)


def raft_metrics(new: Callable[..., None], self: RaftMetrics, *given: Any, **others: Any) -> None:
    warn("RaftMetrics with histograms by position", "pass them by name")
    new(self, *given[:4], **dict(zip(("wal_fsync", "snapshot_save", "round_trips"), given[4:], strict=False)), **others)

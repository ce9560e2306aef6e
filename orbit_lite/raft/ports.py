"""What consensus needs from outside: a store, a transport, state machines. Adapters implement these protocols."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterable, Iterator, Mapping, Sequence
from typing import Any, Protocol, TypeAlias, runtime_checkable

from orbit_lite.model import (
    AppendEntriesRequest,
    AppendEntriesResponse,
    LogEntry,
    NodeId,
    RaftCommand,
    VoteRequest,
    VoteResponse,
)
from orbit_lite.raft.core.messages import (
    HardState,
    InstallSnapshotRequest,
    InstallSnapshotResponse,
    PreVoteRequest,
    PreVoteResponse,
    ReadIndexRequest,
    ReadIndexResponse,
    SnapshotChunk,
    SnapshotMeta,
    Stored,
    TimeoutNowRequest,
    TimeoutNowResponse,
)
from orbit_lite.raft.pieces import StatePiece
from orbit_lite.raft.trust import Introduction

__all__ = [
    "AskingTransport",
    "BoundTransport",
    "LargeStateMachine",
    "LiteRaftTransport",
    "LogStore",
    "RaftTransport",
    "StateMachine",
    "StateMachines",
]


class StateMachine(Protocol):
    """Replicated state. It must be deterministic: equal commands in equal order give equal states and results.

    A state machine that learns new commands may have an attribute `command_version`: 2, then 3 and so on. Propose those
    commands with that `version`, and none reaches a member that does not know it.
    """

    def apply(self, index: int, data: bytes) -> bytes:
        """Apply one committed command. The result goes to the proposer, and is kept in case the proposal is retried.

        Report an invalid command in the result. An exception stops the node, because replicas that fail
        differently have different states.
        """
        ...

    def snapshot(self) -> bytes | Iterable[bytes]:
        """Return the whole current state (Raft §7).

        For a large state, return an iterator over pieces of it. It runs in another thread while entries are applied, so
        it needs a copy of the state, for example a copy of a dict's references.
        """
        ...

    def restore(self, data: bytes) -> None:
        """Replace the whole state with what `snapshot` returned, here or on another node."""
        ...


@runtime_checkable
class LargeStateMachine(Protocol):
    """A state machine whose state is never in memory as a whole, and survives a restart in its own file.

    Snapshots of the log do not contain its state: the log and the file are enough together. A node whose file is
    missing, damaged or too old gets the state from another member. So a machine that finds its file damaged at the
    start moves it aside, and starts empty.

    It has no client sessions. Commands that must take effect once need ids, which the machine keeps with its state.
    """

    @property
    def applied_index(self) -> int:
        """Index of the last entry in the state; 0 for none.

        The file must contain this index, and change it together with the entry's effects. Entries up to it are not
        applied again. After a crash the state may be any earlier one since the last `sync`, if it is complete.
        """
        ...

    def apply(self, index: int, data: bytes) -> bytes:
        """Apply one committed command, and return the result for its proposer. See `StateMachine.apply` for errors."""
        ...

    def sync(self) -> None:
        """Return when everything that was applied before the call is durable: the log drops it then.

        Called in another thread while entries are applied. An exception stops the node.
        """
        ...

    def snapshot(self) -> tuple[int, Iterator[bytes]]:
        """Return the state at one moment in pieces of at most 1 MiB, and its `applied_index`.

        It contains everything that was applied before the call. Called in another thread; other threads apply entries
        and take further snapshots while the pieces are read, which takes as long as the receiver does. A generator is
        closed when nobody wants the rest.
        """
        ...

    def restore_pieces(self, index: int, pieces: Iterator[bytes]) -> None:
        """Replace the whole state with the pieces of a `snapshot` at `index`, completely or not at all.

        Called in another thread while nothing is applied. The pieces come as they arrive, and the last one only if all
        are undamaged. Let exceptions from `pieces` propagate: they mean that the rest will not arrive, and another
        attempt follows, as it does after StoreCorrupt and the OSError of a full disk. Until then the state is the old
        one, or empty with index 0.
        """
        ...


#: The state machines of a cluster, by name.
StateMachines: TypeAlias = Mapping[str, StateMachine | LargeStateMachine]


class LogStore(Protocol):
    """Where a node keeps what it must not forget. Its methods block; the driver calls them from one thread at a time.

    A writing method returns when its data is durable, and writes all of it or nothing. After an error (StoreFailed) the
    store refuses all further writes, because nobody knows what a failed fsync has written.
    """

    @property
    def store_id(self) -> str:
        """A random id from the store's creation, by which peers notice that a node lost its store."""
        ...

    @property
    def life(self) -> str:
        """The store's incarnation: `NUMBER-RANDOM`, new each time the store is opened. The number grows and is durable.

        By it, peers detect a node on an older copy of its store. Empty for a store that cannot be copied, such as a
        store in memory.
        """
        ...

    def load(self) -> Stored:
        """Return everything in the store. Raises StoreCorrupt."""
        ...

    def save(
        self,
        *,
        hard_state: HardState | None = None,
        entries: Sequence[LogEntry] = (),
        chunk: SnapshotChunk | None = None,
        install: SnapshotMeta | None = None,
    ) -> bool:
        """Write the contents of one `Ready`, in one transaction.

        Args:
            entries: replace everything from `entries[0].index` on. They must leave no gap after the stored log.
            chunk: continues the incoming snapshot with the same meta, or starts a snapshot at offset 0, which drops any
                other incoming snapshot.
            install: the incoming snapshot, which is now complete. Check its size and checksum, then replace the old
                snapshot and the whole log with it. If they are wrong, drop the incoming snapshot and write the rest.

        Returns:
            False if the snapshot to install was damaged, otherwise True.
        """
        ...

    def settle(self) -> None:
        """Finish the work of the latest `save` for which its caller need not wait.

        Called after each `save`, in the same thread. Work that is left is done before the next write and before
        closing.
        """
        ...

    def draft_snapshot(self, offset: int, data: bytes) -> None:
        """Append `data` to the draft of this node's next snapshot. Offset 0 starts a new draft.

        The draft has no effect before `write_snapshot`. Other writes may come in between.
        """
        ...

    def write_snapshot(self, meta: SnapshotMeta, *, first_index: int) -> None:
        """Replace the older snapshot with the draft, and drop the log before first_index."""
        ...

    def read_snapshot(self, meta: SnapshotMeta, offset: int, size: int) -> bytes:
        """Return at most `size` bytes of the stored snapshot. Any thread may call this at any time.

        Raises StoreCorrupt; LookupError when the snapshot was replaced.
        """
        ...

    def peers(self) -> Mapping[NodeId, str]:
        """Return the store id of each known peer."""
        ...

    def remember_peer(self, node_id: NodeId, store_id: str | None) -> None:
        """Remember a peer's store id, or forget the peer (None) because it was removed from the cluster."""
        ...

    def close(self) -> None:
        """Release the files and the lock. A second call has no effect."""
        ...


@runtime_checkable
class RaftTransport(Protocol):
    """Sends Raft's two RPCs to other nodes, which pass them to `RaftConsensus.handle`.

    Every method must raise OrbitError or OSError when there is no answer in time. A transport that is not also a
    `LiteRaftTransport` carries no snapshots, so the nodes keep their whole logs.
    """

    async def send_vote_request(self, target: NodeId, request: VoteRequest) -> VoteResponse: ...

    async def send_append_entries(self, target: NodeId, request: AppendEntriesRequest) -> AppendEntriesResponse: ...

    async def broadcast_heartbeat(
        self, nodes: Sequence[NodeId], request: AppendEntriesRequest
    ) -> list[AppendEntriesResponse]:
        """Send to all nodes at the same time, and return the answers that came, in the order of `nodes`."""
        ...


@runtime_checkable
class BoundTransport(Protocol):
    """A transport that tells peers which node it belongs to, and so needs that node."""

    def bind(self, node: Any) -> None:
        """Tell the transport which node it belongs to. Called once, before the first request.

        Args:
            node: has the attributes `node_id`, `cluster_id` and `store`.
        """
        ...


@runtime_checkable
class AskingTransport(Protocol):
    """A transport that can ask nodes who they are, and who is in the cluster."""

    async def ask_who(self, target: NodeId) -> Introduction:
        """Ask the node's address which node answers there. Raises NodeNotFound when the address is unknown."""
        ...

    def heard_from(self, target: NodeId) -> Introduction | None:
        """Return the node's last introduction, however old, or None."""
        ...

    async def ask_around(self) -> Sequence[Introduction]:
        """Ask every node with a known address who it is, and return the answers that came."""
        ...


@runtime_checkable
class LiteRaftTransport(RaftTransport, Protocol):
    """Sends the RPCs that only nodes of this library have.

    A peer that does not know an RPC answers UNIMPLEMENTED (OrbitError.code). With a plain RaftTransport, consensus
    works without pre-vote, transfer and forwarding, and never cuts the log.
    """

    async def send_pre_vote(self, target: NodeId, request: PreVoteRequest) -> PreVoteResponse: ...

    async def send_install_snapshot(
        self, target: NodeId, request: InstallSnapshotRequest
    ) -> InstallSnapshotResponse: ...

    async def send_transfer_vote(self, target: NodeId, request: VoteRequest) -> VoteResponse:
        """Send the RequestVote of a candidate that the leader chose: voters may grant it although they hear the
        leader."""
        ...

    async def send_timeout_now(self, target: NodeId, request: TimeoutNowRequest) -> TimeoutNowResponse: ...

    async def send_read_index(self, target: NodeId, request: ReadIndexRequest) -> ReadIndexResponse: ...

    async def forward_proposal(self, target: NodeId, commands: Sequence[RaftCommand]) -> tuple[int, int]:
        """Let the leader append commands, and return (term, index of the first). Raises NotLeader, ProposalDropped."""
        ...

    def fetch_state(self, target: NodeId, machine: str, index: int) -> AsyncGenerator[StatePiece, None]:
        """Ask a member for a `LargeStateMachine`'s state that includes the entry `index`; see `StatePiece`."""
        ...

    async def update_node_address(self, node_id: NodeId, address: str) -> None:
        """Set the node's endpoint URL; an empty one forgets the node."""
        ...

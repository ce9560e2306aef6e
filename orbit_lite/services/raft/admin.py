"""`orbit.lite.RaftAdmin`: operators see a node's consensus, and change the cluster through its leader."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Mapping
from contextlib import aclosing
from dataclasses import dataclass, field
from typing import Any, ParamSpec, Protocol, TypeVar

from orbit_lite.config import Duration
from orbit_lite.converters.derived import Converter, Custom, Field
from orbit_lite.converters.forms import NODE, NODE_OR_NONE
from orbit_lite.converters.samples import samples_in, samples_to_proto
from orbit_lite.errors import quote
from orbit_lite.model import Identity, NodeId
from orbit_lite.raft import NotLeader, RaftConsensus
from orbit_lite.rpc import Unimplemented
from orbit_lite.rpc.server.grpclib.handlers import for_both_servers
from orbit_lite.services.callers import refuse_remote
from orbit_proto.orbit import lite

P = ParamSpec("P")
T = TypeVar("T")

_NOT_A_NODE = "only an OrbitNode rewrites its files"


@dataclass(frozen=True, slots=True)
class RaftMemberReport:
    """The status of one member of a Raft cluster, as one node reports it.

    Only the leader fills in all fields. Other nodes report `node_id`, `address` and `voter`, and leave the other fields
    empty or zero.

    Attributes:
        silence: seconds since the member's last answer.
        why_no_vote: if the member is a learner and the cluster needs another voter, why the member is not promoted.
        stall: for how many seconds the member has been stalled. A stalled member answers heartbeats, but accepts none
            of the entries that it lacks. The leader reports only long stalls; during a short one, the value is 0.
    """

    node_id: NodeId
    address: str
    voter: bool
    state: str = ""
    match_index: int = 0
    silence: float = 0.0
    why_no_vote: str = ""
    stall: float = 0.0


@dataclass(frozen=True, slots=True)
class RaftReport:
    """The status of one node's Raft consensus at one moment.

    Attributes:
        failure: why the node no longer takes part in consensus, or "".
        fault: describes how a peer has broken a safety rule of Raft, or "".
        metrics: the node's counts since its start. Each key is a Prometheus metric's name, with its labels.
        waits: why the node does not take part in consensus yet, applies no entries yet, or knows no leader;
            otherwise "".
    """

    node_id: NodeId
    cluster_id: str
    role: str
    term: int
    leader: NodeId | None
    commit: int
    applied: int
    first_index: int
    last_index: int
    snapshot_index: int
    failure: str
    fault: str
    members: tuple[RaftMemberReport, ...]
    pending_proposals: int
    metrics: Mapping[str, float] = field(default_factory=dict)
    waits: str = ""


class _MemberConverter(Converter[RaftMemberReport, lite.RaftMember]):
    node_id = Field(form=NODE)
    silence = Field("silence_seconds")
    stall = Field("stall_seconds")


class _ReportConverter(Converter[RaftReport, lite.GetRaftStatusResponse]):
    """Converts a status response to a `RaftReport`, on the client.

    The server does not use this converter. It builds the response by hand, because it sends the name and the labels of
    each metric as separate fields.
    """

    node_id = Field(form=NODE)
    leader = Field("leader_id", NODE_OR_NONE)
    metrics = Custom(
        ["samples"],
        lambda metrics: [[lite.Sample(series, value=value) for series, value in metrics.items()]],
        lambda state: {sample.series: sample.value for sample in samples_in(state)},
    )


class AddNode(Protocol):
    """A function that adds a node to the Raft cluster: `RaftConsensus.add_node`, or one that checks the node first."""

    def __call__(self, node_id: NodeId, address: str, *, learner: bool) -> Coroutine[Any, Any, None]: ...


class RaftAdminService(lite.RaftAdminBase):
    """Lets operators inspect and change one node's Raft consensus.

    A caller whose certificate has only the role `client` may only read the status.

    Args:
        allow_remote: whether callers on other machines may change the cluster and copy its data.
        backup: yields the bytes of a backup file, in pieces of at most 1 MiB. None if this node makes no backups.
        add: adds a node to the cluster. The default is `RaftConsensus.add_node`, which does not check which node
            answers at the address.
        removed: called with each node that was removed.
        addresses: returns the addresses at which this node reaches its peers. The status needs them because, in a new
            cluster, the log does not have the addresses of the founding members yet.
        erase: takes a snapshot, and removes deleted data from the node's files. Returns what prevented that, or "".
        resume: ends the pause in which a cluster starts after a backup was restored. Returns whether it was paused.
    """

    def __init__(
        self,
        consensus: RaftConsensus,
        *,
        allow_remote: bool = False,
        backup: Callable[[], AsyncGenerator[bytes | lite.BackupChunk, None]] | None = None,
        add: AddNode | None = None,
        removed: Callable[[NodeId], Awaitable[None]] | None = None,
        addresses: Callable[[], Mapping[NodeId, str]] = dict,
        erase: Callable[[], Awaitable[str]] | None = None,
        resume: Callable[[], Awaitable[bool]] | None = None,
        _why_no_vote: Callable[[NodeId], str] = lambda _: "",
    ) -> None:
        self._consensus = consensus
        self._allow_remote = allow_remote
        self._backup = backup
        self._add = add
        self._removed = removed
        self._addresses = addresses
        self._erase = erase
        self._resume = resume
        self._why_no_vote = _why_no_vote  # passed by a node, which promotes learners itself

    def __mapping__(self) -> dict[str, Any]:
        return for_both_servers(super().__mapping__(), None, Identity.of_certificate)

    async def get_raft_status(self, get_raft_status_request: lite.GetRaftStatusRequest) -> lite.GetRaftStatusResponse:
        consensus = self._consensus
        status = consensus.status()
        followers = {follower.node_id: follower for follower in status.followers}
        members = []
        addresses = {**consensus._begun.peers.unlisted(), **self._addresses()}
        for member in status.configuration.members:
            address = member.address or addresses.get(member.node_id, "")
            answer = lite.RaftMember(node_id=str(member.node_id), address=address, voter=member.voter)
            if (follower := followers.get(member.node_id)) is not None:
                answer.state = follower.state.value
                answer.match_index = follower.match_index
                answer.silence_seconds = follower.silence
                answer.stall_seconds = follower.stall
                answer.why_no_vote = "" if member.voter else self._why_no_vote(member.node_id)
            members.append(answer)
        election = consensus._begun.troubles.awaited_election if consensus.is_running else ""
        return lite.GetRaftStatusResponse(
            node_id=str(status.node_id),
            cluster_id=consensus.cluster_id,
            role="failed" if consensus.failure is not None else status.role.value,
            term=status.term,
            leader_id=None if status.leader is None else str(status.leader),
            commit=status.commit,
            applied=consensus.applied_index,
            first_index=status.first_index,
            last_index=status.last_index,
            snapshot_index=status.snapshot.index if status.snapshot is not None else 0,
            failure="" if consensus.failure is None else str(consensus.failure),
            fault=status.fault or "",
            waits=consensus.waits or consensus.lacks or election,
            members=members,
            pending_proposals=consensus.pending_proposals,
            samples=samples_to_proto(consensus.samples()),
        )

    async def transfer_leadership(
        self, transfer_leadership_request: lite.TransferLeadershipRequest
    ) -> lite.TransferLeadershipResponse:
        wanted = transfer_leadership_request.target
        target = NodeId.parse(wanted) if wanted else None
        leader = await self._as_leader(self._consensus.transfer_leadership, target)
        return lite.TransferLeadershipResponse(leader_id=str(leader))

    async def add_node(self, add_node_request: lite.AddNodeRequest) -> lite.AddNodeResponse:
        node_id = NodeId.parse(add_node_request.node_id)
        learner = add_node_request.learner
        add: AddNode = self._add or self._consensus.add_node
        await self._as_leader(add, node_id, add_node_request.address, learner=learner)
        return lite.AddNodeResponse()

    async def promote_node(self, promote_node_request: lite.PromoteNodeRequest) -> lite.PromoteNodeResponse:
        await self._as_leader(self._consensus.promote, NodeId.parse(promote_node_request.node_id))
        return lite.PromoteNodeResponse()

    async def remove_node(self, remove_node_request: lite.RemoveNodeRequest) -> lite.RemoveNodeResponse:
        node_id = NodeId.parse(remove_node_request.node_id)
        await self._as_leader(self._consensus.remove_node, node_id, force=not remove_node_request.keep_majority)
        if self._removed is not None:
            await self._removed(node_id)
        return lite.RemoveNodeResponse()

    async def take_snapshot(self, take_snapshot_request: lite.TakeSnapshotRequest) -> lite.TakeSnapshotResponse:
        problem = _NOT_A_NODE if self._erase is None else await self._as_leader(self._erase)
        meta = await self._as_leader(self._consensus.take_snapshot)
        return lite.TakeSnapshotResponse(meta.index if meta else 0, meta.size if meta else 0, problem)

    async def backup(self, backup_request: lite.BackupRequest) -> AsyncGenerator[lite.BackupChunk, None]:
        refuse_remote("copy what it stores", allow=self._allow_remote)
        if self._backup is None:
            raise Unimplemented("this node makes no backups")
        async with aclosing(self._backup()) as pieces:
            async for piece in pieces:
                yield piece if isinstance(piece, lite.BackupChunk) else lite.BackupChunk(data=piece)

    async def resume(self, resume_request: lite.ResumeRequest) -> lite.ResumeResponse:
        refuse_remote("resume its scheduled calls", allow=self._allow_remote)
        return lite.ResumeResponse(self._resume is not None and await self._resume())

    async def _as_leader(self, work: Callable[P, Awaitable[T]], *arguments: P.args, **options: P.kwargs) -> T:
        refuse_remote("change its cluster", allow=self._allow_remote)
        try:
            return await work(*arguments, **options)
        except NotLeader as error:
            if error.leader is None:
                raise
            raise NotLeader(f"the node does not lead; {error.leader} does", leader=error.leader) from error


class _StatusService(RaftAdminService):
    """Serves only the status of a node's consensus. Its callers can change nothing."""

    def __mapping__(self) -> dict[str, Any]:
        return {path: handler for path, handler in super().__mapping__().items() if path.endswith("/GetRaftStatus")}


class RaftAdminClient:
    """Calls `RaftAdminService` on the node behind `channel`.

    All methods raise OrbitError. NotLeader names the leader if it is known.
    """

    def __init__(self, channel: Any) -> None:
        self._stub = lite.RaftAdminStub(channel)

    async def status(self, *, timeout: Duration | None = None) -> RaftReport:
        """Ask the node for a report on its current Raft state, and return the report."""
        answer = await self._stub.get_raft_status(lite.GetRaftStatusRequest(), timeout=timeout)
        return _ReportConverter.from_proto(answer)

    async def transfer(self, target: NodeId | None = None, *, timeout: Duration | None = None) -> NodeId:
        """Transfer leadership to `target` or any node. Return the new leader."""
        request = lite.TransferLeadershipRequest(target=None if target is None else str(target))
        answer = await self._stub.transfer_leadership(request, timeout=timeout)
        return NodeId.parse(answer.leader_id)

    async def add(
        self, node_id: NodeId, address: str, *, learner: bool = False, timeout: Duration | None = None
    ) -> None:
        """Add a node. It becomes a voter when it has caught up, unless `learner` is set."""
        request = lite.AddNodeRequest(node_id=str(node_id), address=address, learner=learner)
        await self._stub.add_node(request, timeout=timeout)

    async def promote(self, node_id: NodeId, *, timeout: Duration | None = None) -> None:
        """Make a learner a voter, as soon as it has caught up."""
        await self._stub.promote_node(lite.PromoteNodeRequest(node_id=str(node_id)), timeout=timeout)

    async def remove(self, node_id: NodeId, *, timeout: Duration | None = None, force: bool = False) -> None:
        """Remove a member; see `RaftConsensus.remove_node`."""
        request = lite.RemoveNodeRequest(node_id=str(node_id), keep_majority=not force)
        await self._stub.remove_node(request, timeout=timeout)

    async def _erase(self, *, timeout: Duration | None = None) -> tuple[int, int, str]:
        """Have the node write a snapshot and erase deleted data from its files.

        Returns:
            The snapshot's log index, the snapshot's size in bytes, and a problem text. The text is "" if the data was
            erased. Otherwise it says why deleted data may still be in the files.
        """
        answer = await self._stub.take_snapshot(lite.TakeSnapshotRequest(), timeout=timeout)
        return answer.index, answer.size, quote(answer.not_erased or "", 1000)

    async def snapshot(self, *, timeout: Duration | None = None) -> tuple[int, int]:
        """Have the node write a snapshot. Return its index, and its size in bytes."""
        return (await self._erase(timeout=timeout))[:2]

    async def backup(self, *, timeout: Duration | None = None) -> AsyncGenerator[bytes, None]:
        """Yield a backup file in pieces. The file's checksum shows whether it is complete.

        Args:
            timeout: seconds for all pieces together.
        """
        async with aclosing(self._backup_chunks(timeout)) as chunks:
            async for chunk in chunks:
                yield chunk.data

    async def _backup_chunks(self, timeout: Duration | None) -> AsyncGenerator[lite.BackupChunk, None]:
        """Yield a backup file as protobuf chunks, which also carry the size of the whole file."""
        chunks: Any = self._stub.backup(lite.BackupRequest(), timeout=timeout)
        async with aclosing(chunks):
            async for chunk in chunks:
                yield chunk

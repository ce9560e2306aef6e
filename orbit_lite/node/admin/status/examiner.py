"""Measures a running node for `orbit-lite doctor`: its disk, event loop and code, and how it reaches other members."""

from __future__ import annotations

import asyncio
import hashlib
import logging
import statistics
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, replace
from pathlib import Path

import orbit_lite
from orbit_lite._base.background import create_task
from orbit_lite._base.runtime.outcomes import future_of
from orbit_lite._base.system.files import sync_whole
from orbit_lite.actors import ActorRegistry
from orbit_lite.actors.calls.deploys import Deploys
from orbit_lite.actors.store.data_dir import store_folders
from orbit_lite.errors import OrbitError
from orbit_lite.model import NodeId, NodeView
from orbit_lite.model.messages import EVENTS_METHOD
from orbit_lite.model.shards import node_of
from orbit_lite.node.admin.node import Node
from orbit_lite.node.admin.status.diagnosis import (
    Contact,
    DiagnosisClient,
    EventConverter,
    Examination,
    ExaminationConverter,
    Stall,
    StallConverter,
    unmatched,
)
from orbit_lite.node.admin.status.disks import Disk, measure_disks
from orbit_lite.node.admin.status.recorder import Recorder
from orbit_lite.node.admin.status.stalls import Stalls
from orbit_lite.rpc import Unimplemented, current_call
from orbit_lite.services.callers import check_name, check_node
from orbit_proto.orbit import lite

_log = logging.getLogger("orbit_lite.security")

#: Seconds in which another member, or the disk, must answer.
_PATIENCE = 2.0
#: Calls to each member; the fastest one counts.
_CALLS = 3
#: Maximum number of members that one node calls, since all nodes call at the same time.
_MOST_CONTACTS = 20
#: Number and size of the test writes; the median is reported.
_WRITES = 7
_WRITE = b"\0" * 4096
#: How often and for how long the event loop is watched, in seconds.
_STEP = 0.01
_STEPS = 30
_EXPIRY = "orbit_tls_cert_expiry_seconds"


class Examiner:
    """Measures one node for `DiagnosisService`, and owns its flight recorder, the list of its recent events."""

    def __init__(self, node: Node, call_etcd: Callable[[], Awaitable[Sequence[Contact]]], deploys: Deploys) -> None:
        self._deploys = deploys
        self._call_etcd = call_etcd
        self._node = node
        self.recorder = Recorder()
        self.stalls = Stalls()
        self._code = CodeDigests(node.actors.registry)
        self._ruled = () if (guard := node.protection.guard) is None else tuple(guard._rules._subjects())
        self._measuring: asyncio.Future[Examination] | None = None
        self._writing: asyncio.Task[tuple[float | None, Disk | None]] | None = None
        if node.config.raft:
            self.recorder.position = node.consensus.position
            node.consensus.tell(self.recorder.note)

    async def examine(self, *, thoroughly: bool) -> Examination:
        """Return a description of the node. With `thoroughly`, also measure the node, and call the other members.

        If such measurements are already under way for another caller, wait for them instead of starting new ones.
        """
        if not thoroughly:
            return self._examination()
        if self._measuring is None or self._measuring.done():
            self._measuring = future_of(self._measure(), name="examination")
        return await asyncio.shield(self._measuring)

    async def close(self) -> None:
        """Stop measuring and recording events."""
        self.recorder.close()
        tasks = [task for task in (self._measuring, self._writing) if task is not None]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def log_unmatched_rules(self) -> None:
        """Log a warning if access rules name actor types or methods that do not exist.

        A type exists if any member hosts it now. Methods are checked only for the types that this node hosts.
        """
        hosted = {*self._hosted()}
        types = {name for view in self._node.directory.members() for name in view.node.capabilities.addressable_types}
        if problems := list(unmatched(self._ruled, hosted, types - hosted)):
            _log.warning("%s", "; ".join(problems))

    def _hosted(self) -> Iterator[str]:
        registry = self._node.actors.registry
        for one in filter(None, map(registry.get, registry.types)):
            yield from (one.name, f"{one.name}:{EVENTS_METHOD}")
            yield from (f"{one.name}:{method}" for method in one.methods if "$" not in method)

    # ------------------------------------------------------------ measurements

    def _examination(self, **measured: object) -> Examination:
        node = self._node
        raft = node.config.raft
        expiry = (sample.value for sample in node.samples() if sample.name == _EXPIRY)
        return Examination(
            node_id=str(node.node_id),
            cluster_id=node.config.cluster_id,
            version=orbit_lite.__version__,
            compatible_with=node.config.compatible_with or "",
            now=time.time(),
            problems=node.readiness().problems,
            data_dir=str(node.config.data_dir or ""),
            election_timeout=node.config.consensus.election_timeout_min if raft else None,
            certificate_expires_in=next((value for value in expiry if isinstance(value, float)), None),
            stalls=self.stalls.recent,
            code=dict(self._code.by_type),
            **measured,  # type: ignore[arg-type]  # fields of Examination
        )

    async def _measure(self) -> Examination:
        others = [view for view in self._node.directory.members() if not view.is_self]
        lag = await _loop_lag()
        sync, disk = await self._measure_disk()
        if len(others) > _MOST_CONTACTS:  # each node takes those after itself, so that all are called
            others = sorted(others, key=lambda view: view.node.id < self._node.node_id)[:_MOST_CONTACTS]
        calls = asyncio.gather(*map(self._call, others))
        etcd, contacts, refusals = await asyncio.gather(self._call_etcd(), calls, self._refusals())
        found = self._examination(loop_lag=lag, sync=sync, contacts=tuple(contacts), etcd=tuple(etcd))
        if disk is not None:
            found = replace(found, free_bytes=disk.free_bytes, store_bytes=disk.store_bytes)
        return replace(found, ruled=self._ruled, hosted=tuple(self._hosted()), refusals=refusals)

    async def _refusals(self) -> tuple[str, ...]:
        """Return why the node refuses the calls of some classes. It returns none while the store does not answer."""
        with suppress(OrbitError, TimeoutError):
            async with asyncio.timeout(_PATIENCE):
                return tuple(await self._deploys.refusals())
        return ()

    async def _measure_disk(self) -> tuple[float | None, Disk | None]:
        """Run `_try_disk` on a thread. Return the seconds that a test write took, and the disk with the least room.

        If the write hangs, this stops waiting after a timeout, and returns that timeout as the duration. The thread
        stays blocked. Later calls wait for the same thread instead of starting another.
        """
        if (folder := self._node.config.data_dir) is None:
            return None, None
        if self._writing is None or self._writing.done():
            self._writing = create_task(asyncio.to_thread(_try_disk, folder), name="measure disk")
        done, _ = await asyncio.wait([self._writing], timeout=_PATIENCE)
        return self._writing.result() if done else (_PATIENCE, None)

    async def _call(self, view: NodeView) -> Contact:
        """Make a test call to a member at the address that the cluster knows, and return the result."""
        name, address = str(view.node.id), view.node.url
        if not address:
            return Contact(node_id=name, address="", error="the cluster knows no address of it")
        channel = self._node.pool.channel(address, retry=False)
        try:
            return await self._compare_clocks(DiagnosisClient(channel), name, address)
        except Unimplemented:  # an Orbit-RS node
            return Contact(node_id=name, address=address)
        except OrbitError as error:
            return Contact(node_id=name, address=address, error=error.message, orb_code=error.orb_code)

    async def _compare_clocks(self, peer: DiagnosisClient, name: str, address: str) -> Contact:
        contacts = []
        for _ in range(_CALLS):
            began, asked = time.perf_counter(), time.time()
            found = await peer.examine(thoroughly=False, timeout=_PATIENCE)
            took = time.perf_counter() - began
            contact = Contact(node_id=name, address=address, answers=found.node_id, version=found.version)
            contacts.append(replace(contact, round_trip=took, clock_offset=found.now - asked - took / 2))
        return min(contacts, key=lambda contact: contact.round_trip)


async def _loop_lag() -> float:
    """Sleep briefly several times, and return the most seconds by which the event loop ended a sleep too late."""
    loop, worst = asyncio.get_running_loop(), 0.0
    for _ in range(_STEPS):
        due = loop.time() + _STEP
        await asyncio.sleep(_STEP)
        worst = max(worst, loop.time() - due)
    return worst


def _try_disk(folder: Path) -> tuple[float | None, Disk | None]:
    """Time a small test write in a node's data folder, and find the store's disk that has the least room to spare.

    Return the seconds that the write takes to become durable, and that disk. Either value is None if it could not be
    measured.
    """
    disks = measure_disks(store_folders(folder)) or measure_disks([folder])
    tightest = min(disks, key=lambda disk: disk.free_bytes - disk.store_bytes, default=None)
    try:
        times = []
        with tempfile.TemporaryFile(dir=folder, buffering=0) as file:
            for _ in range(_WRITES):
                began = time.perf_counter()
                file.write(_WRITE)
                sync_whole(file.fileno())
                times.append(time.perf_counter() - began)
        return statistics.median(times), tightest
    except OSError:  # usually because the disk is full
        return None, tightest


class CodeDigests:
    """Computes a digest of each actor type's source, so that `doctor` can find nodes that run different code.

    Files are read when a type is registered, because a deploy replaces them while the node still runs the old code.

    Attributes:
        by_type: for each type, the digest of the modules that define its class, its bases and its state's class. A
            type without a source file has no digest.
    """

    def __init__(self, registry: ActorRegistry) -> None:
        self.by_type: dict[str, str] = {}
        self._registry = registry
        self._modules: dict[str, bytes] = {}
        registry._catalog.watchers[self._note] = None
        self._note()

    def _note(self) -> None:
        for actor_type in map(self._registry.get, self._registry.types):
            if actor_type is None or actor_type.name in self.by_type:
                continue
            classes = [*actor_type.cls.__mro__, *([] if actor_type.state is None else [actor_type.state.cls])]
            names = dict.fromkeys(cls.__module__ for cls in classes)
            digests = [self._of(name) for name in names if name.partition(".")[0] not in sys.stdlib_module_names]
            if any(digests):
                self.by_type[actor_type.name] = hashlib.sha256(b"".join(digests)).hexdigest()[:8]

    def _of(self, module: str) -> bytes:
        """Return the digest of a module's file, ignoring its line endings. Return b"" if the file cannot be read."""
        if module not in self._modules:
            self._modules[module] = b""
            with suppress(OSError):
                if file := getattr(sys.modules.get(module), "__file__", None):
                    self._modules[module] = hashlib.sha256(b"\n".join(Path(file).read_bytes().splitlines())).digest()
        return self._modules[module]


@dataclass(eq=False, repr=False)
class DiagnosisService(lite.DiagnosisBase):
    """Implements the gRPC service `orbit.lite.Diagnosis` on one node.

    Attributes:
        note: is called with each stall that another node or shard reports.
        judge: returns whether an attempt of a call has crashed this node; see `Probation.verdict`.
    """

    node_id: str
    node: Examiner
    _: KW_ONLY
    note: Callable[[Stall], None]
    judge: Callable[[str, str], Awaitable[bool | None]]

    async def examine(self, examine_request: lite.ExamineRequest) -> lite.ExamineResponse:
        """Return the node's description and measurements."""
        return ExaminationConverter.to_proto(await self.node.examine(thoroughly=examine_request.thoroughly))

    async def note_stall(self, stall: lite.Stall) -> lite.NoteStallResponse:
        """Record another node's or shard's report that its event loop is blocked."""
        check_node(current_call())
        check_name(node_of(NodeId.parse(stall.node_id)))
        self.note(StallConverter.from_proto(stall))
        return lite.NoteStallResponse()

    async def judge_attempt(self, judge_attempt_request: lite.JudgeAttemptRequest) -> lite.JudgeAttemptResponse:
        """Answer whether an earlier attempt at a call has crashed this node's process, or made the node lose its lease.

        Another node asks this before it tries the call again, so that one call cannot bring down node after node.
        """
        check_node(current_call())
        asked = judge_attempt_request
        return lite.JudgeAttemptResponse(await self.judge(asked.life, asked.mark))

    async def list_events(self, list_events_request: lite.ListEventsRequest) -> lite.ListEventsResponse:
        """Return this node's id and its recent events, such as its log lines."""
        events = [EventConverter.to_proto(event) for event in self.node.recorder.events]
        return lite.ListEventsResponse(self.node_id, events)

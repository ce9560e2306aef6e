"""Asks all members of a cluster for the measurements that `checks` judges."""

from __future__ import annotations

import asyncio
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from dataclasses import replace

from orbit_lite.actors.queues.declaring import QUEUE_TYPE
from orbit_lite.errors import OrbitError, quote
from orbit_lite.model import NodeStatus
from orbit_lite.model.formats import MEMBERSHIP_TAG
from orbit_lite.node.admin.doctor.checks import Patient
from orbit_lite.node.admin.status.client import AdminClient
from orbit_lite.node.admin.status.diagnosis import DiagnosisClient
from orbit_lite.node.services.remote import Remote
from orbit_lite.rpc import Channel, Unimplemented
from orbit_lite.services import RaftAdminClient
from orbit_proto.orbit import lite


async def visit_all(node: Remote) -> list[Patient]:
    """Collect the measurements of all members that `node` knows. The first result is that of `node` itself."""
    timeout = node.timeout
    async with node.connect() as channel:
        views = await AdminClient(channel).nodes(timeout=timeout)
        own = nullcontext(channel)  # a new connection could lead to another node
        visits = (
            _call(str(view.node.id), node.url, own, timeout)
            if view.is_self
            else _call(str(view.node.id), view.node.url, node.at(view.node.url, min(timeout, 3.0)).connect(), timeout)
            for view in views
        )
        patients = await asyncio.gather(*visits)
    if patients[0].raft is not None:
        return patients
    # Without Raft, nothing depends on the return of a node that has stopped properly, or that a directory has dropped.
    has_directory = MEMBERSHIP_TAG in views[0].node.capabilities.tags
    staying = []
    for patient, view in zip(patients, views, strict=True):
        is_dropped = has_directory and not view.reachable and patient.examination is None
        if view.is_self or not (is_dropped or view.node.status is NodeStatus.STOPPED):
            staying.append(patient)
    names = {patient.name for patient in staying}
    return [_with_contacts_among(patient, names) for patient in staying]


def _with_contacts_among(patient: Patient, names: set[str]) -> Patient:
    """Return a member's results without its test calls to nodes that are not in `names`.

    Those nodes have left the cluster, and their replacements may have their addresses.
    """
    if patient.examination is None:
        return patient
    contacts = tuple(contact for contact in patient.contacts if contact.node_id in names)
    return replace(patient, examination=replace(patient.examination, contacts=contacts))


async def _call(name: str, address: str, connection: AbstractAsyncContextManager[Channel], timeout: float) -> Patient:
    if not address:
        return Patient(name=name, address="", error="the cluster knows no address of it")
    try:
        async with connection as channel:
            return await _visit(channel, name, address, timeout)
    except OrbitError as error:
        return Patient(name=name, address=address, error=error.message)


async def _visit(channel: Channel, name: str, address: str, timeout: float) -> Patient:
    """Collect the measurements and the status of one node.

    Args:
        name: the id of the node that should answer. If another node answers, the result has only an error.
    """
    found = await DiagnosisClient(channel).examine(timeout=timeout)
    if found.node_id != name:
        return Patient(name=name, address=address, error=f"{found.node_id} answers there")
    try:
        raft = await RaftAdminClient(channel).status(timeout=timeout)
    except Unimplemented:
        raft = None  # a node without consensus
    status = await AdminClient(channel).status(timeout=timeout)
    is_overdue = any("certificate" in warning for warning in status.warnings)
    counts = {one.name: one.value for one in status.samples if isinstance(one.value, float)}
    stuck, queues = lite.CountPausedRunsResponse(), lite.ListQueuesResponse()
    with suppress(OrbitError):  # a database that is down, which the node reports itself
        runs = lite.RunsStub(channel)
        stuck = await runs.count_paused_runs(lite.CountPausedRunsRequest(), timeout=min(timeout, 2.0))
        if QUEUE_TYPE in status.node.capabilities.addressable_types:
            queues = await runs.list_queues(lite.ListQueuesRequest(), timeout=min(timeout, 2.0))
    return Patient(
        name=name,
        address=address,
        examination=found,
        raft=raft,
        is_overdue=is_overdue,
        paused=stuck.count,
        failed=stuck.failed,
        paused_queues=tuple((quote(one.name), one.depth) for one in queues.queues if one.is_paused and one.depth),
        missing_types=frozenset(stuck.missing_types),
        blocked_queues=frozenset((quote(queue.name), name) for queue in queues.queues for name in queue.missing_types),
        parked=int(counts.get("orbit_actor_recorded_calls_parked", 0)),
        failing=int(counts.get("orbit_actor_recorded_calls_failing", 0)),
        missing_voters=int(counts.get("orbit_raft_voters_missing", 0)),
        is_held=any("`orbit-lite resume`" in warning for warning in status.warnings),
        types=frozenset(map(quote, status.node.capabilities.addressable_types)),
    )

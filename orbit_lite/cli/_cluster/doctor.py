"""Asks all members of a cluster for their health, and prints what is wrong."""

from __future__ import annotations

import asyncio
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from typing import TYPE_CHECKING

import click

from orbit_lite.cli.options import connected, endpoint_option, json_option, run, timeout_option
from orbit_lite.cli.output import print_json
from orbit_lite.cli.problems import FAILED
from orbit_lite.errors import OrbitError, quote

if TYPE_CHECKING:
    from orbit_lite._admin.doctor.checks import Finding, Patient
    from orbit_lite._admin.status.diagnosis import Examination
    from orbit_lite.rpc import Channel

__all__ = ["doctor", "see"]


@click.command(short_help="Find what is wrong with a cluster.")
@endpoint_option
@timeout_option
@json_option
def doctor(*, endpoint: str, timeout: float, as_json: bool) -> int:
    """Check all members: quorum, addresses, clocks, disks, event loops, timeouts, certificates, versions, actors.

    Each finding comes with its evidence and a fix. Exit status 1 means that something needs repair; advice alone
    leaves it at 0.
    """
    from orbit_lite._admin.doctor.checks import Verdict, examine

    findings = examine(run(see(endpoint, timeout)))
    is_bad = any(finding.verdict is Verdict.BAD for finding in findings)
    if as_json:
        print_json({"is_healthy": not is_bad, "findings": [_document(finding) for finding in findings]})
    else:
        for finding in findings:
            _print(finding)
    return FAILED if is_bad else 0


def _document(finding: Finding) -> dict[str, str]:
    return {
        "check": finding.check,
        "verdict": finding.verdict.value,
        "evidence": finding.evidence,
        "fix": finding.fix,
    }


def _print(finding: Finding) -> None:
    print(f"{finding.verdict.value:<7} {finding.check + ':':<13} {finding.evidence}")
    if finding.fix:
        print(f"{'':<21} → {finding.fix}")


async def see(endpoint: str, timeout: float) -> list[Patient]:
    """Return all members that the node at the endpoint knows, itself first."""
    from orbit_lite._admin.status.service import AdminClient

    async with connected(endpoint, timeout) as channel:
        views = await AdminClient(channel).nodes(timeout=timeout)
        own = nullcontext(channel)  # a new connection could lead to another node
        patients = (
            _call(str(view.node.id), endpoint, own, timeout)
            if view.is_self
            else _call(str(view.node.id), view.node.url, connected(view.node.url, min(timeout, 3.0)), timeout)
            for view in views
        )
        return await asyncio.gather(*patients)


async def _call(name: str, address: str, connection: AbstractAsyncContextManager[Channel], timeout: float) -> Patient:
    from orbit_lite._admin.doctor.checks import Patient

    if not address:
        return Patient(name=name, address="", error="the cluster knows no address of it")
    try:
        async with connection as channel:
            return await _visit(channel, name, address, timeout)
    except OrbitError as error:
        return Patient(name=name, address=address, error=error.message)


async def _visit(channel: Channel, name: str, address: str, timeout: float) -> Patient:
    """Ask one node. name: whom we expect."""
    from orbit_lite._admin.doctor.checks import Patient
    from orbit_lite._admin.status.service import AdminClient
    from orbit_lite.rpc import Unimplemented
    from orbit_lite.services import RaftAdminClient
    from orbit_proto.orbit import lite

    found = await _examine(channel, timeout)
    if found.node_id != name:
        return Patient(name=name, address=address, error=f"{found.node_id} answers there")
    try:
        raft = await RaftAdminClient(channel).status(timeout=timeout)
    except Unimplemented:
        raft = None  # a node without consensus
    status = await AdminClient(channel).status(timeout=timeout)
    is_overdue = any("certificate" in warning for warning in status.warnings)
    counts = (one.value for one in status.samples if one.name == "orbit_actor_recorded_calls_parked")
    parked = int(next((count for count in counts if isinstance(count, float)), 0))
    paused = 0
    with suppress(OrbitError):  # an older release, or a database that is down, which the node reports itself
        runs = lite.RunsStub(channel)
        paused = (await runs.count_paused_runs(lite.CountPausedRunsRequest(), timeout=min(timeout, 2.0))).count
    return Patient(
        name=name,
        address=address,
        examination=found,
        raft=raft,
        is_overdue=is_overdue,
        paused=paused,
        parked=parked,
        is_held=any("`orbit-lite resume`" in warning for warning in status.warnings),
        types=frozenset(map(quote, status.node.capabilities.addressable_types)),
    )


async def _examine(channel: Channel, timeout: float) -> Examination:
    """Let a node measure itself. An older version only identifies itself."""
    from orbit_lite._admin.status.diagnosis import DiagnosisClient, Examination
    from orbit_lite._admin.status.service import AdminClient
    from orbit_lite.rpc import Unimplemented

    try:
        return await DiagnosisClient(channel).examine(timeout=timeout)
    except Unimplemented:
        report = await AdminClient(channel).status(timeout=timeout)
        return Examination(
            node_id=str(report.node.id),
            cluster_id=report.cluster_id,
            version=report.version,
            now=0.0,
            problems=report.problems,
        )

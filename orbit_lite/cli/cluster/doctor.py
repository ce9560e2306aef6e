"""Asks all members of a cluster for their health, and prints what is wrong."""

from __future__ import annotations

from dataclasses import asdict
from typing import TYPE_CHECKING

import click

from orbit_lite.cli.asking import asks_node, remote
from orbit_lite.cli.options import run
from orbit_lite.cli.output import print_json
from orbit_lite.cli.problems import FAILED

if TYPE_CHECKING:
    from orbit_lite.node.admin.doctor.checks import Patient
    from orbit_lite.node.services.remote import Remote


@click.command(short_help="Find what is wrong with a cluster.")
@asks_node
def doctor(*, node: Remote, as_json: bool) -> int:
    """Check all members: quorum, addresses, clocks, disks, event loops, timeouts, certificates, versions, actors.

    Each finding comes with its evidence and a fix. Exit status 1 means that something needs repair; advice alone
    leaves it at 0.
    """
    from orbit_lite.node.admin.doctor.checks import Verdict, examine

    findings = examine(run(see(node.url, node.timeout)))
    is_bad = any(finding.verdict is Verdict.BAD for finding in findings)
    if as_json:
        listed = [asdict(finding) | {"verdict": finding.verdict.value} for finding in findings]
        print_json({"is_healthy": not is_bad, "findings": listed})
    else:
        for finding in findings:
            print(f"{finding.verdict.value:<7} {finding.check + ':':<13} {finding.evidence}")
            if finding.fix:
                print(f"{'':<21} → {finding.fix}")
    return FAILED if is_bad else 0


async def see(endpoint: str, timeout: float) -> list[Patient]:
    """Collect the health measurements of all members that the node at `endpoint` knows, beginning with that node."""
    from orbit_lite.node.admin.doctor.visits import visit_all

    return await visit_all(remote(endpoint, timeout))

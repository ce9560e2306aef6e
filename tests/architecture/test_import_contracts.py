"""The import contracts of pyproject.toml hold, and no module escapes them."""

from __future__ import annotations

import subprocess
import sys
import tomllib
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest

ROOT = Path(__file__).parents[2]
CONTRACTS: dict[str, dict[str, Any]] = {
    contract["id"]: contract
    for contract in tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["tool"]["importlinter"][
        "contracts"
    ]
}

# Packages that decide. Every file of them is pure, except the shells: they wait, read clocks and draw randomness.
CORES = {
    "_actors",
    "codec",
    "converters",
    "directory",
    "errors",
    "http2",
    "model",
    "raft",
    "rpc",
    "_two_phase",
    "_values",
}
SHELLS = {
    "orbit_lite._actors.registry",
    "orbit_lite._actors.subscriptions.publishing",
    "orbit_lite._actors.turns.enlistment",
    "orbit_lite._actors.turns.hooks",
    "orbit_lite._actors.turns.host",
    "orbit_lite._actors.workflows.catalog",
    "orbit_lite._actors.workflows.deadlocks",
    "orbit_lite._actors.workflows.declaring",
    "orbit_lite._actors.workflows.deliveries",
    "orbit_lite._actors.workflows.guards",
    "orbit_lite._actors.workflows.missing",
    "orbit_lite._actors.workflows.step_waits",
    "orbit_lite._actors.workflows.targets",
    "orbit_lite._actors.backlog.admission",
    "orbit_lite._actors.backlog.pacing",
    "orbit_lite._actors.backlog.waits",
    "orbit_lite._actors.calls.at_once",
    "orbit_lite._actors.call",
    "orbit_lite._actors.call_ids",
    "orbit_lite._actors.calls.cell",
    "orbit_lite._actors.calls.lifecycle",
    "orbit_lite._actors.calls.serving",
    "orbit_lite._actors.dispatch",
    "orbit_lite._actors.calls.failures",
    "orbit_lite._actors.calls.fairness",
    "orbit_lite._actors.calls.handoff",
    "orbit_lite._actors.calls.home_loop",
    "orbit_lite._actors.calls.in_flight",
    "orbit_lite._actors.calls.locator",
    "orbit_lite._actors.calls.outages",
    "orbit_lite._actors.calls.population",
    "orbit_lite._actors.collections.access",
    "orbit_lite._actors.collections.base",
    "orbit_lite._actors.collections.dict",
    "orbit_lite._actors.collections.list",
    "orbit_lite._actors.queries.answering",
    "orbit_lite._actors.indexes.filler",
    "orbit_lite._actors.queries.paging",
    "orbit_lite._actors.queries.search",
    "orbit_lite._actors.reference",
    "orbit_lite._actors.scheduled.clock",
    "orbit_lite._actors.scheduled.corrections",
    "orbit_lite._actors.scheduled.deliveries",
    "orbit_lite._actors.stalls.blocking",
    "orbit_lite._actors.stalls.culprit",
    "orbit_lite._actors.calls.probation",
    "orbit_lite._actors.stalls.subprocesses",
    "orbit_lite._actors.threads.job",
    "orbit_lite._actors.threads.pace",
    "orbit_lite._actors.threads.places",
    "orbit_lite._actors.threads.pool",
    "orbit_lite._actors.workers.exceptions",
    "orbit_lite._actors.workers.forks",
    "orbit_lite._actors.workers.logs",
    "orbit_lite._actors.workers.pickling",
    "orbit_lite._actors.workers.pool",
    "orbit_lite._actors.workers.process",
    "orbit_lite._actors.workflows.activation.suspects",
    "orbit_lite._actors.subscriptions.feed",
    "orbit_lite._actors.subscriptions.relays",
    "orbit_lite._actors.subscriptions.subscribers",
    "orbit_lite._actors.subscriptions.subscription",
    "orbit_lite._actors.system",
    "orbit_lite._actors.spans",
    "orbit_lite._actors.collections.pending",
    "orbit_lite._actors.turns.usage",
    "orbit_lite._actors.workflows.activation.runners",
    "orbit_lite._actors.workflows.control.strays",
    "orbit_lite._actors.tracing",
    "orbit_lite._actors.transactions.deadlocks",
    "orbit_lite._actors.transactions.driver",
    "orbit_lite._actors.transactions.enlistment",
    "orbit_lite._actors.transactions.locks",
    "orbit_lite._actors.transactions.running",
    "orbit_lite._actors.workflows.stops",
    "orbit_lite._actors.turns.activation",
    "orbit_lite._actors.turns.buffer",
    "orbit_lite._actors.turns.frozen",
    "orbit_lite._actors.turns.repeats",
    "orbit_lite._actors.turns.scope",
    "orbit_lite._actors.turns.state_attribute",
    "orbit_lite._actors.transactions.participant",
    "orbit_lite._actors.turns.commits",
    "orbit_lite._actors.turns.background",
    "orbit_lite._actors.turns.turn",
    "orbit_lite._actors.turns.working_rows",
    "orbit_lite._actors.turns.working_state",
    "orbit_lite._actors.turns.writers",
    "orbit_lite._actors.queues.audit",
    "orbit_lite._actors.queues.batcher",
    "orbit_lite._actors.queues.actor",
    "orbit_lite._actors.queues.line",
    "orbit_lite._actors.queues.listing",
    "orbit_lite._actors.queues.table",
    "orbit_lite._actors.workflows.handle",
    "orbit_lite._actors.workflows.keywords",
    "orbit_lite._actors.workflows.launching",
    "orbit_lite._actors.workflows.primitives",
    "orbit_lite._actors.workflows.replay.additions",
    "orbit_lite._actors.workflows.replay.comparison",
    "orbit_lite._actors.workflows.replay.contexts",
    "orbit_lite._actors.workflows.replay.exception_classes",
    "orbit_lite._actors.workflows.replay.failures",
    "orbit_lite._actors.workflows.replay.history",
    "orbit_lite._actors.workflows.replay.identity.twins",
    "orbit_lite._actors.workflows.replay.making",
    "orbit_lite._actors.workflows.replay.mismatches",
    "orbit_lite._actors.workflows.replay.old_rows",
    "orbit_lite._actors.workflows.replay.outcomes",
    "orbit_lite._actors.workflows.replay.outside_io",
    "orbit_lite._actors.workflows.replay.patches",
    "orbit_lite._actors.workflows.replay.proof",
    "orbit_lite._actors.workflows.replay.queued_calls",
    "orbit_lite._actors.workflows.replay.replay",
    "orbit_lite._actors.workflows.replay.requests",
    "orbit_lite._actors.workflows.replay.sizes",
    "orbit_lite._actors.workflows.replay.tasks.branches",
    "orbit_lite._actors.workflows.replay.tasks.ending",
    "orbit_lite._actors.workflows.replay.tasks.loop",
    "orbit_lite._actors.workflows.replay.tasks.onsets",
    "orbit_lite._actors.workflows.replay.tasks.task",
    "orbit_lite._actors.workflows.replay.trials",
    "orbit_lite._actors.workflows.replay.uuids",
    "orbit_lite._actors.runs.spaces",
    "orbit_lite._actors.runs.listing",
    "orbit_lite._actors.runs.reading",
    "orbit_lite._actors.workflows.activation.children",
    "orbit_lite._actors.workflows.activation.contention",
    "orbit_lite._actors.workflows.activation.effects",
    "orbit_lite._actors.workflows.activation.engine",
    "orbit_lite._actors.workflows.activation.halting",
    "orbit_lite._actors.workflows.activation.host",
    "orbit_lite._actors.workflows.activation.inbox",
    "orbit_lite._actors.workflows.activation.intake",
    "orbit_lite._actors.workflows.activation.lending",
    "orbit_lite._actors.workflows.activation.queueing",
    "orbit_lite._actors.workflows.activation.receipts",
    "orbit_lite._actors.workflows.activation.recoveries",
    "orbit_lite._actors.workflows.activation.reports",
    "orbit_lite._actors.workflows.activation.services",
    "orbit_lite._actors.workflows.activation.slots",
    "orbit_lite._actors.workflows.activation.stops",
    "orbit_lite._actors.workflows.activation.waiters",
    "orbit_lite._actors.workflows.activation.writer",
    "orbit_lite._actors.workflows.control.actor_runs",
    "orbit_lite._actors.workflows.control.cold",
    "orbit_lite._actors.workflows.control.delays",
    "orbit_lite._actors.workflows.control.deploys",
    "orbit_lite._actors.workflows.control.dequeuing",
    "orbit_lite._actors.workflows.control.hosting",
    "orbit_lite._actors.workflows.control.loading",
    "orbit_lite._actors.workflows.control.lost_runs",
    "orbit_lite._actors.workflows.control.operations",
    "orbit_lite._actors.workflows.control.reopening",
    "orbit_lite._actors.workflows.control.retrying",
    "orbit_lite._actors.workflows.control.scheduler",
    "orbit_lite._actors.workflows.control.schedules",
    "orbit_lite._actors.workflows.control.starting",
    "orbit_lite._actors.workflows.control.steering",
    "orbit_lite._actors.workflows.control.stopping",
    "orbit_lite._actors.workflows.control.strangers",
    "orbit_lite._actors.workflows.control.unhosted",
    "orbit_lite._actors.workflows.execution.agenda",
    "orbit_lite._actors.workflows.execution.attempt",
    "orbit_lite._actors.workflows.execution.child_watch",
    "orbit_lite._actors.workflows.execution.claims",
    "orbit_lite._actors.workflows.execution.differences",
    "orbit_lite._actors.workflows.execution.driver",
    "orbit_lite._actors.workflows.execution.ending",
    "orbit_lite._actors.workflows.execution.execution",
    "orbit_lite._actors.workflows.execution.executions",
    "orbit_lite._actors.workflows.execution.in_cluster",
    "orbit_lite._actors.workflows.execution.ledger",
    "orbit_lite._actors.workflows.execution.made_calls",
    "orbit_lite._actors.workflows.execution.notifications",
    "orbit_lite._actors.workflows.execution.outside",
    "orbit_lite._actors.workflows.execution.progress",
    "orbit_lite._actors.workflows.execution.starts",
    "orbit_lite._actors.workflows.execution.step_calls",
    "orbit_lite._actors.workflows.execution.tasks",
    "orbit_lite._actors.workflows.execution.waiting",
    "orbit_lite._actors.workflows.telemetry",
    "orbit_lite._two_phase.conductor",
    "orbit_lite._two_phase.driver",
    "orbit_lite._two_phase.holds",
    "orbit_lite._two_phase.ledger",
    "orbit_lite._two_phase.participants",
    "orbit_lite.directory.announced.directory",
    "orbit_lite.directory.cold_start",
    "orbit_lite.directory._postgres.store",
    "orbit_lite.directory._postgres.tables",
    "orbit_lite.directory.etcd.directory",
    "orbit_lite.directory.etcd.partitions",
    "orbit_lite.directory.etcd.service",
    "orbit_lite.directory.etcd.session",
    "orbit_lite.directory.etcd._standby",
    "orbit_lite.directory.etcd.store",
    "orbit_lite.directory.lease",
    "orbit_lite.directory.questions",
    "orbit_lite.directory.replicated._heartbeats",
    "orbit_lite.directory.replicated._home_watch",
    "orbit_lite.directory.replicated._service",
    "orbit_lite.directory.replicated.directory",
    "orbit_lite.directory.replicated.registration",
    "orbit_lite.directory.resolver",
    "orbit_lite.directory.watch",
    "orbit_lite.raft._members.first_release",
    "orbit_lite.raft.consensus",
    "orbit_lite.raft.driver",
    "orbit_lite.raft.exchange",
    "orbit_lite.raft.observers",
    "orbit_lite.raft.opening",
    "orbit_lite.raft.operations",
    "orbit_lite.raft._members.peers",
    "orbit_lite.raft._members.retention",
    "orbit_lite.raft.proposals",
    "orbit_lite.raft.replica",
    "orbit_lite.raft.requests",
    "orbit_lite.raft._meters",
    "orbit_lite.raft.store_thread",
    "orbit_lite.raft._streams",
    "orbit_lite.raft.transfer",
    "orbit_lite.rpc.client._names",
    "orbit_lite.rpc.client._proxy",
    "orbit_lite.rpc.client._call_methods",
    "orbit_lite.rpc.client._calls.attempts",
    "orbit_lite.rpc.client._calls.driven",
    "orbit_lite.rpc.client._calls.stream",
    "orbit_lite.rpc.client._grpclib.call",
    "orbit_lite.rpc.client._loop_thread",
    "orbit_lite.rpc.client.admission",
    "orbit_lite.rpc.client.balance.call",
    "orbit_lite.rpc.client.balance.channel",
    "orbit_lite.rpc.client.balance.course",
    "orbit_lite.rpc.client.balance.group",
    "orbit_lite.rpc.client.balance.hedging",
    "orbit_lite.rpc.client.balance.member",
    "orbit_lite.rpc.client.balance.resolve",
    "orbit_lite.rpc.client.blocking",
    "orbit_lite.rpc.client.call",
    "orbit_lite.rpc.client.channel",
    "orbit_lite.rpc.client.credentials",
    "orbit_lite.rpc.client.dial",
    "orbit_lite.rpc.client.handover",
    "orbit_lite.rpc.client.pool",
    "orbit_lite.rpc.client.pool_endpoint",
    "orbit_lite.rpc.client.pooled_channel",
    "orbit_lite.rpc.client.target",
    "orbit_lite.rpc.client.unary",
    "orbit_lite.rpc.context",
    "orbit_lite.rpc.deadline",
    "orbit_lite.rpc.interceptors",
    "orbit_lite.rpc.link._budget",
    "orbit_lite.rpc.link._tunnel",
    "orbit_lite.rpc.link.connection",
    "orbit_lite.rpc.link.exchange",
    "orbit_lite.rpc.link.hush",
    "orbit_lite.rpc.link.inbox",
    "orbit_lite.rpc.link.keepalive",
    "orbit_lite.rpc.link.outbox",
    "orbit_lite.rpc.link.secure",
    "orbit_lite.rpc.link.sockets",
    "orbit_lite.rpc.link.stream",
    "orbit_lite.rpc.link.timers",
    "orbit_lite.rpc.link.unpacking",
    "orbit_lite.rpc.link.waiting",
    "orbit_lite.rpc.server._binding",
    "orbit_lite.rpc.server._driven",
    "orbit_lite.rpc.server._extended",
    "orbit_lite.rpc.server.call",
    "orbit_lite.rpc.server.failures",
    "orbit_lite.rpc.server.intake",
    "orbit_lite.rpc.server.listening",
    "orbit_lite.rpc.server.queueing",
    "orbit_lite.rpc.server.reporting",
    "orbit_lite.rpc.server.routes",
    "orbit_lite.rpc.server.serving",
    "orbit_lite.rpc.server.shortcut",
    "orbit_lite.rpc.server.workers",
    "orbit_lite.rpc.tls",
    "orbit_lite.rpc.tracing",
}
# Pure modules that name a class of a shell in their annotations, and do not import it at run time.
ANNOTATIONS = {
    ("_actors.mailbox", "_actors.call"),
    ("rpc.client.assignment", "rpc.link.connection"),
    ("rpc.client.balance.backend", "rpc.client.pool_endpoint"),
    ("rpc.server.upkeep", "rpc.link.connection"),
}


def modules(*packages: str) -> set[str]:
    """Dotted names of the files of these packages, as far as they exist; a package's own __init__ only re-exports."""
    files: set[Path] = set()
    for package in packages:
        path = ROOT.joinpath(*package.split("."))
        files |= {path.with_suffix(".py")} if path.with_suffix(".py").exists() else set(path.rglob("*.py"))
    return {".".join(file.relative_to(ROOT).with_suffix("").parts) for file in files if file.name != "__init__.py"}


def covered(names: Iterable[str]) -> set[str]:
    return set().union(*(modules(name) for name in names))


def test_the_contracts_hold() -> None:
    pytest.importorskip("importlinter", reason="import-linter's graph is a compiled extension, not to be had on PyPy")
    program = "from importlinter.cli import lint_imports_command; lint_imports_command()"
    outcome = subprocess.run([sys.executable, "-c", program, "--no-cache"], cwd=ROOT, capture_output=True, text=True)
    assert outcome.returncode == 0, outcome.stdout + outcome.stderr


def test_every_file_of_a_core_package_is_pure_or_named_as_a_shell() -> None:
    grimp = pytest.importorskip("grimp", reason="import-linter's graph is a compiled extension, not to be had on PyPy")
    graph = grimp.build_graph("orbit_lite", include_external_packages=True, cache_dir=None)
    at_run_time = grimp.build_graph("orbit_lite", exclude_type_checking_imports=True, cache_dir=None)
    for core, shell in ANNOTATIONS:
        edge = {"importer": f"orbit_lite.{core}", "imported": f"orbit_lite.{shell}"}
        assert graph.direct_import_exists(**edge), edge
        assert not at_run_time.direct_import_exists(**edge), edge
        graph.remove_import(**edge)
    effects = set(CONTRACTS["pure"]["forbidden_modules"])
    files = modules(*(f"orbit_lite.{name}" for name in CORES))
    assert {name for name in files if graph.find_upstream_modules(name) & effects} == SHELLS


@pytest.mark.parametrize(
    ("contract", "packages"),
    [("domain", {"_actors", "model", "raft", "_two_phase", "_values"}), ("transport", {"codec", "http2", "rpc"})],
)
def test_both_walls_have_every_package_behind_them(contract: str, packages: set[str]) -> None:
    assert covered(CONTRACTS[contract]["source_modules"]) == modules(*(f"orbit_lite.{name}" for name in packages))


def test_only_rpc_may_import_grpclib() -> None:
    elsewhere = modules("orbit_lite") - modules("orbit_lite.rpc") - modules("orbit_lite.testing")
    assert elsewhere <= covered(CONTRACTS["grpclib"]["source_modules"])

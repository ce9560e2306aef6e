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
    "actors",
    "codec",
    "converters",
    "directory",
    "errors",
    "http2",
    "model",
    "raft",
    "rpc",
    "two_phase",
    "values",
}
SHELLS = {
    "orbit_lite.actors._blocking",
    "orbit_lite.actors._culprit",
    "orbit_lite.actors._dispatch",
    "orbit_lite.actors._fairness",
    "orbit_lite.actors._home_loop",
    "orbit_lite.actors._probation",
    "orbit_lite.actors._relays",
    "orbit_lite.actors._subscribers",
    "orbit_lite.actors._subscription",
    "orbit_lite.actors._threads",
    "orbit_lite.actors._tracing",
    "orbit_lite.actors._workflows.activation",
    "orbit_lite.actors._workflows.attempts",
    "orbit_lite.actors._workflows.execution",
    "orbit_lite.actors._workflows.handle",
    "orbit_lite.actors._workflows.loop",
    "orbit_lite.actors._workflows.replay",
    "orbit_lite.actors._workflows.requests",
    "orbit_lite.actors._workflows.service",
    "orbit_lite.actors._workflows.telemetry",
    "orbit_lite.actors.at_once",
    "orbit_lite.actors.calls",
    "orbit_lite.actors.cell",
    "orbit_lite.actors._system",
    "orbit_lite.actors.failures",
    "orbit_lite.actors.in_flight",
    "orbit_lite.actors.population",
    "orbit_lite.actors.proxy",
    "orbit_lite.actors.reference",
    "orbit_lite.actors._claims",
    "orbit_lite.actors._locator",
    "orbit_lite.actors.transactions._deadlocks",
    "orbit_lite.actors.transactions._enlistment",
    "orbit_lite.actors.transactions.driver",
    "orbit_lite.actors.transactions.locks",
    "orbit_lite.actors.transactions.ports",
    "orbit_lite.actors.transactions.running",
    "orbit_lite.actors.values",
    "orbit_lite.directory.announced.directory",
    "orbit_lite.directory.cold_start",
    "orbit_lite.directory.etcd.directory",
    "orbit_lite.directory.etcd.partitions",
    "orbit_lite.directory.etcd.service",
    "orbit_lite.directory.etcd.session",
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
    "orbit_lite.raft._first_release",
    "orbit_lite.raft._voters",
    "orbit_lite.raft.replica",
    "orbit_lite.raft.consensus",
    "orbit_lite.raft.driver",
    "orbit_lite.raft.exchange",
    "orbit_lite.raft.observers",
    "orbit_lite.raft.opening",
    "orbit_lite.raft.operations",
    "orbit_lite.raft.requests",
    "orbit_lite.raft.peers",
    "orbit_lite.raft.proposals",
    "orbit_lite.raft.transfer",
    "orbit_lite.raft.store_thread",
    "orbit_lite.rpc.client._loop_thread",
    "orbit_lite.rpc.client._loops",
    "orbit_lite.rpc.client.admission",
    "orbit_lite.rpc.client.balance.call",
    "orbit_lite.rpc.client.balance.channel",
    "orbit_lite.rpc.client.balance.course",
    "orbit_lite.rpc.client.balance.group",
    "orbit_lite.rpc.client.balance.hedging",
    "orbit_lite.rpc.client.balance.member",
    "orbit_lite.rpc.client.balance.resolve",
    "orbit_lite.rpc.client.balance.watches",
    "orbit_lite.rpc.client.blocking",
    "orbit_lite.rpc.client.channel",
    "orbit_lite.rpc.client.call",
    "orbit_lite.rpc.client.credentials",
    "orbit_lite.rpc.client.dial",
    "orbit_lite.rpc.client.target",
    "orbit_lite.rpc.link.carrier",
    "orbit_lite.rpc.link.connection",
    "orbit_lite.rpc.context",
    "orbit_lite.rpc.deadline",
    "orbit_lite.rpc.server._binding",
    "orbit_lite.rpc.server.failures",
    "orbit_lite.rpc.client.handover",
    "orbit_lite.rpc.server.intake",
    "orbit_lite.rpc.interceptors",
    "orbit_lite.rpc.link.exchange",
    "orbit_lite.rpc.link.handshakes",
    "orbit_lite.rpc.link.keepalive",
    "orbit_lite.rpc.link.hush",
    "orbit_lite.rpc.link.inbox",
    "orbit_lite.rpc.link.outbox",
    "orbit_lite.rpc.link.secure",
    "orbit_lite.rpc.link.sockets",
    "orbit_lite.rpc.server.listening",
    "orbit_lite.rpc.client.pool",
    "orbit_lite.rpc.client.pool_endpoint",
    "orbit_lite.rpc.client.pooled_channel",
    "orbit_lite.rpc.server.queueing",
    "orbit_lite.rpc.server.reporting",
    "orbit_lite.rpc.server.routes",
    "orbit_lite.rpc.server.serving",
    "orbit_lite.rpc.server.shortcut",
    "orbit_lite.rpc.server.call",
    "orbit_lite.rpc.link.stream",
    "orbit_lite.rpc.server.eager",
    "orbit_lite.rpc.link.timers",
    "orbit_lite.rpc.link.unpacking",
    "orbit_lite.rpc.client.unary",
    "orbit_lite.rpc.link.waiting",
    "orbit_lite.rpc.link.wakeup",
    "orbit_lite.rpc.server.workers",
    "orbit_lite.rpc.tls",
    "orbit_lite.rpc.tracing",
    "orbit_lite.two_phase._cluster",
    "orbit_lite.two_phase._conductor",
    "orbit_lite.two_phase._driver",
    "orbit_lite.two_phase._holds",
    "orbit_lite.two_phase._ledger",
    "orbit_lite.two_phase._participants",
    "orbit_lite.two_phase._resources",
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
    effects = set(CONTRACTS["pure"]["forbidden_modules"])
    files = modules(*(f"orbit_lite.{name}" for name in CORES))
    assert {name for name in files if graph.find_upstream_modules(name) & effects} == SHELLS


@pytest.mark.parametrize(
    ("contract", "packages"),
    [("domain", {"actors", "model", "raft", "two_phase", "values"}), ("transport", {"codec", "http2", "rpc"})],
)
def test_both_walls_have_every_package_behind_them(contract: str, packages: set[str]) -> None:
    assert covered(CONTRACTS[contract]["source_modules"]) == modules(*(f"orbit_lite.{name}" for name in packages))


def test_only_rpc_may_import_grpclib() -> None:
    elsewhere = modules("orbit_lite") - modules("orbit_lite.rpc") - modules("orbit_lite.testing")
    assert elsewhere <= covered(CONTRACTS["grpclib"]["source_modules"])

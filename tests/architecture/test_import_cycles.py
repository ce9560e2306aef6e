"""No module needs another one that needs it back, not even for its types, except for the pairs listed here."""

from __future__ import annotations

import ast
from collections.abc import Iterable
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

ROOT = Path(__file__).parents[2]

#: The package's front door names all that is public, for type checkers; whoever is inside may ask it for the version.
FRONT = "orbit_lite"

#: Classes that refer to each other: the first module names a class of the second, under `if TYPE_CHECKING:` only.
BACK_REFERENCES = {
    ("_actors.calls.lifecycle", "_actors.calls.cell"),
    ("_actors.transactions.deadlocks", "_actors.calls.cell"),
    ("_actors.transactions.driver", "_actors.transactions.enlistment"),
    ("_actors.transactions.locks", "_actors.calls.cell"),
    ("_actors.turns.turn", "_actors.calls.cell"),
    ("_actors.turns.working_rows", "_actors.calls.cell"),
    ("_actors.turns.working_state", "_actors.calls.cell"),
    ("_actors.turns.working_state", "_actors.turns.state_attribute"),
    ("_actors.turns.writers", "_actors.transactions.enlistment"),
    ("_actors.workflows.execution.queueing", "_actors.workflows.service"),
    ("_actors.workflows.execution.attempts", "_actors.workflows.execution.execution"),
    ("_actors.workflows.execution.children", "_actors.workflows.service"),
    ("_actors.workflows.control.steering", "_actors.workflows.service"),
    ("_actors.workflows.control.stopping", "_actors.workflows.service"),
    ("_actors.workflows.execution.ledger", "_actors.workflows.service"),
    ("_actors.workflows.execution.execution", "_actors.workflows.service"),
    ("_actors.workflows.replay.loop", "_actors.workflows.replay.replay"),
    ("_actors.workflows.service", "_actors.workflows.control.hosting"),
    ("_values.classes", "_values.build"),
    ("_values.models", "_values.build"),
    ("node.shards.system", "node.shards.supervisor"),
    ("rpc.client.balance.member", "rpc.client.balance.group"),
    ("rpc.client.pool", "rpc.client.balance.group"),
    ("rpc.client.pool_endpoint", "rpc.client.balance.member"),
    ("rpc.link.exchange", "rpc.link.connection"),
    ("rpc.link.inbox", "rpc.link.connection"),
    ("rpc.link.keepalive", "rpc.link.connection"),
    ("rpc.link.stream", "rpc.link.connection"),
    ("testing.simulation._leases.node", "testing.simulation._leases.cluster"),
    ("testing.simulation.adversary", "testing.simulation.run"),
    ("testing.simulation.client", "testing.simulation.node"),
    ("testing.simulation.directory.network", "testing.simulation.directory.node"),
    ("testing.simulation.faults", "testing.simulation.run"),
    ("testing.simulation.invariants", "testing.simulation.node"),
    ("testing.simulation.network", "testing.simulation.node"),
}


def imports(nodes: Iterable[ast.AST], modules: set[str]) -> set[str]:
    """The modules of ours that a file names, under `if TYPE_CHECKING:` and in functions as well."""
    found = set()
    for node in nodes:
        if isinstance(node, ast.Import):
            found |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom) and node.module is not None:
            members = {f"{node.module}.{alias.name}" for alias in node.names}
            found |= members & modules or {node.module}
    return found & modules


def at_run_time(tree: ast.Module) -> Iterable[ast.AST]:
    """The nodes of the module, without what only type checkers see."""
    body = []
    for node in tree.body:
        body += node.orelse if isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING" else [node]
    return ast.walk(ast.Module(body, []))


def test_no_module_is_imported_by_what_it_imports(nodes_of) -> None:
    files = {
        ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): path
        for path in (ROOT / "orbit_lite").rglob("*.py")
    }
    del files[FRONT]
    graph = {name: imports(nodes_of(path), set(files)) - {name} for name, path in files.items()}
    for pair in BACK_REFERENCES:
        part, owner = (f"{FRONT}.{name}" for name in pair)
        assert owner in graph[part] - imports(at_run_time(ast.parse(files[part].read_bytes())), set(files)), pair
        graph[part].remove(owner)
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        raise AssertionError(f"these import each other: {' → '.join(error.args[1])}") from None

"""The kind of import contract that keeps the network layer whole. .importlinter gives it to import-linter."""

from __future__ import annotations

import runpy
from pathlib import Path

from grimp import ImportGraph
from importlinter import Contract, ContractCheck, fields, output
from importlinter.application.contract_utils import AlertLevel, remove_ignored_imports

# By its path, since import-linter looks for modules only in the project's folder.
belongs_to_layer = runpy.run_path(str(Path(__file__).with_name("network_wheel.py")))["belongs_to_layer"]


class NetworkContract(Contract):
    """Each listed module exists, and no module of the network wheel imports a module that the wheel lacks."""

    modules = fields.ListField(subfield=fields.StringField())
    without = fields.ListField(subfield=fields.StringField())
    ignore_imports = fields.SetField(subfield=fields.ImportExpressionField())

    def check(self, graph: ImportGraph, verbose: bool) -> ContractCheck:
        remove_ignored_imports(graph, self.ignore_imports, AlertLevel.ERROR)  # type: ignore[arg-type]
        ours = {"orbit_lite", *graph.find_descendants("orbit_lite")}
        inside = set(filter(belongs_to_layer, ours))
        listed = (*self.contract_options["modules"], *self.contract_options["without"])
        problems = [f"{name} does not exist" for name in listed if f"orbit_lite.{name}" not in ours]
        for module in sorted(inside):
            outside = (graph.find_modules_directly_imported_by(module) & ours) - inside
            problems += [f"{module} imports {imported}" for imported in sorted(outside)]
        return ContractCheck(kept=not problems, metadata={"problems": problems})

    def render_broken_contract(self, check: ContractCheck) -> None:
        for problem in check.metadata["problems"]:
            output.print_error(problem)

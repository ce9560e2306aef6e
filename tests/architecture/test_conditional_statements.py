"""No statement is a bare conditional expression: PyPy 3.11 runs both branches of one that ends an `if` block."""

from __future__ import annotations

import ast
from pathlib import Path

ROOT = Path(__file__).parents[2]


def test_no_statement_is_a_conditional_expression(nodes_of) -> None:
    found = [
        f"{path.relative_to(ROOT)}:{node.lineno}"
        for folder in ("orbit_lite", "gen", "scripts")
        for path in sorted((ROOT / folder).rglob("*.py"))
        for node in nodes_of(path)
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.IfExp)
    ]
    assert found == [], "write these as `if` statements"

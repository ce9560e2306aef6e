"""The library's tasks come from `background.create_task`, so an eager task factory cannot reorder its steps."""

import ast
import re
from pathlib import Path

PACKAGE = Path(__file__).parents[2] / "orbit_lite"
#: These choose themselves when a task starts, or run on loops with a task factory of ours.
EXEMPT = ("_base/background/tasks.py", "actors/workflows/", "testing/simulation/")
EXEMPT += ("node/testing/scenarios/", "node/testing/simulation/", "_base/runtime/greenlets.py")


def test_no_other_module_asks_asyncio_for_a_task(nodes_of):
    found = [
        f"{file}:{node.lineno}"
        for path in sorted(PACKAGE.rglob("*.py"))
        if not (file := path.relative_to(PACKAGE).as_posix()).startswith(EXEMPT)
        for node in nodes_of(path)
        if isinstance(node, ast.Attribute) and node.attr == "create_task"
        if re.fullmatch(r"asyncio|.*loop(\(\))?", ast.unparse(node.value))
    ]
    assert found == [], "use `create_task` of orbit_lite/_base/background/tasks.py"

"""The cleanup that is found in bytecode is that of the syntax tree."""

import ast
import warnings
from itertools import cycle
from textwrap import indent

from hypothesis import given
from hypothesis import strategies as st

from orbit_lite._actors.workflows.bytecode import cleanup_lines

CLAUSES = ["except KeyError", "except (OSError, asyncio.CancelledError) as e", "except BaseException"]
FORMS = [["try", "finally"], ["try", CLAUSES[0], "except"], ["try", *CLAUSES, "else", "finally"], ["if a", "else"]]
FORMS += [["async with a"], ["with a"], ["async for b in a"], ["for b in a", "else"], ["while await a"]]
GROUPS = ["try", "except* KeyError", "except* BaseException", "except* OSError"]
LEAVES = ["await a", "await a(\n1)", "if a: raise b", f"await a({'b, ' * 70})"]


def blocks(leaves, forms):
    def join(form, parts):
        return "\n".join(f"{head}:\n{indent(part, ' ')}" for head, part in zip(form, cycle(parts)))

    inner = leaves = st.sampled_from(leaves)
    for _ in range(3):
        body = st.lists(leaves | inner, min_size=1, max_size=2).map("\n".join)
        inner = st.builds(join, st.sampled_from(forms), st.lists(body, min_size=1, max_size=2))
    return inner


def in_tree(function):
    """Return the lines that await, for each block of cleanup."""
    bodies = [getattr(node, "finalbody", []) for node in ast.walk(function)]
    for node in ast.walk(function):
        if isinstance(node, ast.ExceptHandler):
            clause = ast.unparse(node.type) if node.type else "BaseException"
            bodies += [node.body] * ("BaseException" in clause or "CancelledError" in clause)
    waits = ast.Await | ast.AsyncWith | ast.AsyncFor
    found = ({one.lineno for part in body for one in ast.walk(part) if isinstance(one, waits)} for body in bodies)
    return {frozenset(lines) for lines in found if lines}


@given(blocks([*LEAVES, "if a: return b"], FORMS) | blocks(LEAVES, [*FORMS, GROUPS]))
def test_all_pythons_find_the_same_blocks(body):
    source, scope = f"async def flow():\n{indent(body, ' ')}\n await a", {}
    with warnings.catch_warnings(action="ignore"):  # about `return` in `finally`
        exec(source, scope)  # noqa: S102
        expected = in_tree(ast.parse(source))
    lines = cleanup_lines(scope["flow"].__code__)
    assert {frozenset(line for line in lines if id in lines[line]) for id in set().union(*lines.values())} == expected

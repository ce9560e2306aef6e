"""The cleanup that is found in bytecode is that of the syntax tree."""

import ast
import warnings
from itertools import cycle
from textwrap import indent

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from orbit_lite.actors.workflows.replay.tasks.bytecode import cleanup_lines

pytestmark = pytest.mark.pypy

CLAUSES = ["except KeyError", "except (OSError, asyncio.CancelledError) as e", "except BaseException"]
FORMS = [["try", "finally"], ["try", CLAUSES[0], "except"], ["try", *CLAUSES, "else", "finally"], ["if a", "else"]]
FORMS += [["async with a"], ["with a"], ["async for b in a"], ["for b in a", "else"], ["while await a"]]
FORMS += [["try", "except"], ["try", "except a.b(c or d)"]]
GROUPS = ["try", "except* KeyError", "except* BaseException", "except* OSError"]
LEAVES = ["await a", "await a(\n1)", "if a: raise b", f"await a({'b, ' * 70})"]


def blocks(leaves, forms):
    def join(form, parts, raises):
        sections = []
        for head, part, ends_in_raise in zip(form, cycle(parts), cycle(raises)):
            ending = "\nraise" if ends_in_raise and head.startswith("except") else ""
            sections.append(f"{head}:\n{indent(part + ending, ' ')}")
        return "\n".join(sections)

    inner = leaves = st.sampled_from(leaves)
    raises = st.lists(st.booleans(), min_size=1, max_size=3)
    for _ in range(3):
        body = st.lists(leaves | inner, min_size=1, max_size=2).map("\n".join)
        inner = st.builds(join, st.sampled_from(forms), st.lists(body, min_size=1, max_size=2), raises)
    return inner


def may_return(node):
    """Return whether a `return` can be reached without a further exception."""
    children = [child for child in ast.iter_child_nodes(node) if not isinstance(child, ast.ExceptHandler)]
    return isinstance(node, ast.Return) or any(map(may_return, children))


def ends_in_raise(handler):
    return isinstance(handler.body[-1], ast.Raise) and not may_return(handler)


def names_cancellation(handler):
    clause = ast.unparse(handler.type) if handler.type else "BaseException"
    return "BaseException" in clause or "CancelledError" in clause


def in_tree(function, is_cleanup):
    """Return the lines that await, for each block of cleanup."""
    bodies = [getattr(node, "finalbody", []) for node in ast.walk(function)]
    bodies += [node.body for node in ast.walk(function) if isinstance(node, ast.ExceptHandler) and is_cleanup(node)]
    waits = ast.Await | ast.AsyncWith | ast.AsyncFor
    found = ({node.lineno for part in body for node in ast.walk(part) if isinstance(node, waits)} for body in bodies)
    return {frozenset(lines) for lines in found if lines}


def in_bytecode(function, is_cleanup):
    lines = cleanup_lines(function.__code__)
    found = filter(is_cleanup, set().union(*lines.values()))
    return {frozenset(line for line in lines if block in lines[line]) for block in found}


@pytest.mark.slow
@given(blocks([*LEAVES, "if a: return b"], FORMS) | blocks(LEAVES, [*FORMS, GROUPS]))
@example("try:\n await a\nexcept:\n async for b in a:\n" + "  await a\n" * 50 + " raise")  # a long jump
def test_all_pythons_find_the_same_blocks(body):
    source = f"async def flow():\n{indent(body, ' ')}\n await a"
    scope = {}
    with warnings.catch_warnings(action="ignore"):  # about `return` in `finally`
        exec(source, scope)  # noqa: S102
        tree = ast.parse(source)
    assert in_bytecode(scope["flow"], lambda block: block.is_cleanup) == in_tree(tree, ends_in_raise)
    assert in_bytecode(scope["flow"], lambda block: block.was_cleanup) == in_tree(tree, names_cancellation)

"""Put a schema's names into generated code by way of its syntax tree, on a Python whose code objects we do not know.

`compile` renames in the code object, which is several times as fast. But GraalPy ignores such a change.
"""

from __future__ import annotations

import ast
import builtins
from collections.abc import Mapping
from typing import Any


def renamed_tree(source: str, names: dict[str, Any], arguments: Mapping[str, str]) -> ast.Module:
    """Parse a function's source, and rename its attributes and arguments.

    Args:
        names: the function's globals. An attribute `attr0` gets the value of `n0` as its name.
        arguments: the new name of each argument that gets one.
    """
    tree, taken = ast.parse(source), set(arguments.values())
    for node in ast.walk(tree):
        if isinstance(node, ast.Attribute) and node.attr.startswith("attr"):
            node.attr = names[f"n{node.attr[4:]}"]
        elif isinstance(node, ast.arg):
            node.arg = arguments.get(node.arg, node.arg)
        elif isinstance(node, ast.Name) and node.id in arguments:
            node.id = arguments[node.id]
        elif isinstance(node, ast.Name) and node.id in taken:  # an argument would hide it
            names[f".{node.id}"] = names.get(node.id, getattr(builtins, node.id, None))
            node.id = f".{node.id}"
    return tree

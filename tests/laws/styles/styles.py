"""Rewrites a program in each style in which users write annotations and imports."""

import ast
import sys

import pytest


def _newer(*version):
    return pytest.mark.skipif(sys.version_info < version, reason="this Python lacks the style")


STYLES = [
    "quoted",
    pytest.param("unquoted", marks=_newer(3, 14)),
    "future",
    pytest.param("lazy", marks=_newer(3, 15)),
    pytest.param("lazy-future", marks=_newer(3, 15)),
]


class _Annotations(ast.NodeTransformer):
    def __init__(self, rewrite):
        self._rewrite = rewrite

    def generic_visit(self, node):
        for name in ("annotation", "returns"):
            if (annotation := getattr(node, name, None)) is not None:
                is_quoted = isinstance(annotation, ast.Constant) and isinstance(annotation.value, str)
                setattr(node, name, self._rewrite(annotation.value if is_quoted else ast.unparse(annotation)))
        return super().generic_visit(node)


def restyled(source, style):
    """Return the source of a module in one of `STYLES`."""
    tree = ast.parse(source)
    tree.body = [node for node in tree.body if getattr(node, "module", "") != "__future__"]
    _Annotations(ast.Constant if style == "quoted" else lambda text: ast.parse(text, mode="eval").body).visit(tree)
    if style.startswith("lazy"):
        for node in tree.body:
            if isinstance(node, ast.Import | ast.ImportFrom):
                node.is_lazy = 1
    future = "from __future__ import annotations\n" if style.endswith("future") else ""
    return f"{future}{ast.unparse(tree)}\n"

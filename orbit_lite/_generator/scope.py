"""How the source of one module refers to classes and builtins, so that no name of the schema can hide them."""

from __future__ import annotations

import inspect
import itertools
from collections.abc import Container, Iterable
from textwrap import indent

from orbit_lite._generator.schema import PROVIDED, Package, Schema
from orbit_lite.codec.descriptors import DescriptorError

_WIDTH = 120


class Scope:
    """The imports of one module. Each starts with an underscore and a letter, as no class, field or method does."""

    def __init__(self, schema: Schema, package: Package) -> None:
        self.schema = schema
        self.package = package
        self.imports: dict[str, str] = {}  # statement without `as` → alias
        self.executed: set[str] = set()  # the statements that run; only type checkers need the others

    @property
    def runtime(self) -> str:
        """The name of `orbit_lite.codec.generated`."""
        return self._imported("import orbit_lite.codec.generated", "orbit")

    def module(self, path: str, *, for_checkers: bool = False) -> str:
        """Return the name of an installed module. for_checkers: the name is never evaluated."""
        return self._imported(f"import {path}", path.rpartition(".")[2], for_checkers=for_checkers)

    def builtin(self, name: str, attributes: Container[str]) -> str:
        """Return the name of a builtin within a class that has these attributes."""
        return f"{self.module('builtins')}.{name}" if name in attributes or name in self.package.children else name

    def type(self, full_name: str, *, for_checkers: bool = False) -> str:
        """Return the name of a message's or an enum's class. It may be evaluated only after the import."""
        if full_name in PROVIDED:
            module = "orbit_lite.codec.well_known" if self.schema.nullable else "orbit_lite.codec.well_known.default"
            return f"{self.module(module)}.{full_name.rpartition('.')[2]}"
        home = self.schema.packages[self.schema.pool.file_for_symbol(full_name).package]
        if (cls := home.classes.get(full_name)) is None:
            raise DescriptorError(f"{full_name} is used as a type, but is neither a message nor an enum")
        if home is self.package:
            return cls
        *parent, last = home.path or (cls,)  # no relative import gives the topmost package itself
        shared = sum(itertools.takewhile(bool, map(str.__eq__, parent, self.package.path)))
        origin = "." * (len(self.package.path) - shared + 1) + ".".join(parent[shared:])
        alias = self._imported(
            f"from {origin} import {last}", "_".join(("in", *parent, last)), for_checkers=for_checkers
        )
        return f"{alias}.{cls}" if home.path else alias

    def _imported(self, statement: str, name: str, *, for_checkers: bool = False) -> str:
        if not for_checkers:
            self.executed.add(statement)
        if statement not in self.imports:
            alias = f"_{name}"
            while alias in self.imports.values() or alias in self.package.children:
                alias += "_"
            self.imports[statement] = alias
        return self.imports[statement]

    def docstring(self, full_name: str) -> list[str]:
        """Return the comment above a declaration as a docstring and an empty line, or nothing."""
        text = inspect.cleandoc("\n" + self.schema.comments[full_name].replace("\r\n", "\n")).strip()
        text = "".join(one if one == "\n" else repr(one)[1:-1] for one in text).replace('"""', r"\"\"\"")
        end = "\n" if "\n" in text or text.endswith('"') else ""
        return [f'"""{text}{end}"""', ""] if text else []


def block(head: str, body: Iterable[str]) -> str:
    """Return a compound statement."""
    return f"{head}:\n" + indent("\n".join(body).strip("\n") or "pass", "    ")


def listed(opening: str, items: Iterable[str], closing: str = ")") -> str:
    """Return items in brackets: on one line if that fits into a method, else each on its own."""
    items = list(items)
    line = f"{opening}{', '.join(items)}{closing}"
    if len(line) <= _WIDTH - 8 and "\n" not in line:
        return line
    return "\n".join([opening, *(indent(f"{item},", "    ") for item in items), closing])

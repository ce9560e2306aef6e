"""Choose the names by which a generated module refers to imports, classes and builtins.

A schema may use any name, such as `list` or `datetime`, and must not hide a name that the generated code needs.
"""

from __future__ import annotations

import inspect
import itertools
from collections.abc import Container, Iterable
from textwrap import indent

from orbit_lite.cli.generator.schema import PROVIDED, Package, Schema
from orbit_lite.codec.descriptors import DescriptorError

_WIDTH = 120


class Scope:
    """Collects the imports of one generated module, and gives each import an alias.

    An alias starts with an underscore and a letter. No generated class, field or method has such a name.
    """

    def __init__(self, schema: Schema, package: Package) -> None:
        self.schema = schema
        self.package = package
        self.imports: dict[str, str] = {}  # statement without `as` → alias
        self.executed: set[str] = set()  # the statements that run; only type checkers need the others

    @property
    def runtime(self) -> str:
        """The alias by which the generated module refers to `orbit_lite.codec.generated`."""
        return self._imported("import orbit_lite.codec.generated", "orbit")

    def module(self, path: str, *, for_checkers: bool = False) -> str:
        """Add an import of an installed module, and return its alias.

        Args:
            path: the module's dotted name.
            for_checkers: whether only type checkers need the import, because the alias is never evaluated.
        """
        return self._imported(f"import {path}", path.rpartition(".")[2].lstrip("_"), for_checkers=for_checkers)

    def builtin(self, name: str, attributes: Container[str]) -> str:
        """Return the expression by which code inside a generated class refers to a builtin, such as `list`.

        That is usually the plain name. If one of the class's `attributes` or a subpackage has the same name, the
        expression goes through the module `builtins`.
        """
        return f"{self.module('builtins')}.{name}" if name in attributes or name in self.package.children else name

    def type(self, full_name: str, *, for_checkers: bool = False) -> str:
        """Return the Python expression by which the generated module refers to the class of a message or an enum.

        This also adds the import that the expression needs. The generated module must not evaluate the expression while
        it is still being imported.
        """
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
        """Return the source lines of a declaration's docstring, which is its comment in the .proto file.

        An empty line follows the docstring. The list is empty if the declaration has no comment.
        """
        text = inspect.cleandoc("\n" + self.schema.comments[full_name].replace("\r\n", "\n")).strip()
        text = "".join(one if one == "\n" else repr(one)[1:-1] for one in text).replace('"""', r"\"\"\"")
        end = "\n" if "\n" in text or text.endswith('"') else ""
        return [f'"""{text}{end}"""', ""] if text else []


def block(head: str, body: Iterable[str]) -> str:
    """Return the source of a compound statement: `head:` and the indented body, or `pass` for an empty body."""
    return f"{head}:\n" + indent("\n".join(body).strip("\n") or "pass", "    ")


def listed(opening: str, items: Iterable[str], closing: str = ")") -> str:
    """Return items in brackets, separated by commas: on one line if that fits in a method, else one item a line."""
    items = list(items)
    line = f"{opening}{', '.join(items)}{closing}"
    if len(line) <= _WIDTH - 8 and "\n" not in line:
        return line
    return "\n".join([opening, *(indent(f"{item},", "    ") for item in items), closing])

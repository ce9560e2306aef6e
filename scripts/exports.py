"""Write orbit_lite/_base/exports.py from the imports that the packages have under `if TYPE_CHECKING:`.

The library cannot read those at run time, since a frozen program has no source.
"""

from __future__ import annotations

import ast
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
TARGET = ROOT / "orbit_lite" / "_base" / "exports.py"
HEAD = '''"""The names that each package offers, by their module. `scripts/exports.py` generates this file."""

# ruff: noqa: E501
# fmt: off
'''


def homes_in(source: str) -> dict[str, list[str]]:
    """Return the names that a package's `__init__.py` imports for type checkers, by their module."""
    homes: dict[str, list[str]] = {}
    for block in ast.parse(source).body:
        if isinstance(block, ast.If) and ast.unparse(block.test) == "TYPE_CHECKING":
            for statement in block.body:
                if isinstance(statement, ast.ImportFrom) and statement.module:
                    homes.setdefault(statement.module, []).extend(alias.name for alias in statement.names)
    return homes


def text() -> str:
    """Return what the generated file must contain."""
    lines = ["EXPORTS = {"]
    for folder in sorted(path.parent for path in (ROOT / "orbit_lite").rglob("__init__.py")):
        source = (folder / "__init__.py").read_text(encoding="utf-8")
        if "_lazy.offer(" in source and (homes := homes_in(source)):
            lines.append(f'    "{".".join(folder.relative_to(ROOT).parts)}": {{')
            lines += (f'        "{home}": "{" ".join(names)}",' for home, names in homes.items())
            lines.append("    },")
    return HEAD + "\n".join([*lines, "}\n"])


if __name__ == "__main__":
    TARGET.write_text(text(), encoding="utf-8", newline="\n")

"""The table "Where we reach into Python" has every file that a new Python is likely to break."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterable
from pathlib import Path

import pytest

pytestmark = pytest.mark.repeated(by="oldest")

ROOT = Path(__file__).parents[2]
PACKAGE = ROOT / "orbit_lite"
PAGE = ROOT / "docs" / "contributing" / "python-internals.md"

#: Modules whose every use counts.
MODULES = {"_asyncio", "ctypes", "dis", "gc", "linecache", "marshal", "opcode"}

#: Members of modules, by their full names.
MEMBERS = re.compile(
    r"""
      ast\.parse | inspect\.(find|get)source\w*                                     # source
    | inspect\.(currentframe|stack|trace|get\w*frames|getclosurevars)               # frames
    | sys\._(getframe\w*|current_frames) | traceback\.\w+_stack
    | sys\.getrefcount                                                              # reference counts
    | sys\.(set\w+|meta_path|path_hooks|\w+hook|monitoring)                         # settings of the interpreter
    | threading\.(set(trace|profile)\w*|excepthook) | asyncio\.set_event_loop_policy
    | asyncio(\.\w+)*\._[a-z]\w*                                                   # see also test_asyncio_internals.py
    """,
    re.VERBOSE,
)

#: Attributes of any object. They also count as strings, which `getattr` and the namespace of a class take.
ATTRIBUTES = re.compile(
    r"""
      __code__ | __closure__ | __globals__ | __class__
    | co_(code|consts|names|\w*vars|varnames|flags|\w*argcount|\w*name|positions|lines|firstlineno|\w+table)
    | f_(back|code|globals|locals|lasti|lineno|trace) | tb_frame
    | (ag|cr|gi)_(await|code|frame|yieldfrom)
    """,
    re.VERBOSE,
)

#: Calls that make code or functions.
MAKERS = {"CodeType", "FunctionType", "compile", "eval", "exec", "types.CodeType", "types.FunctionType"}


def reaches(nodes: Iterable[ast.AST]) -> set[str]:
    """Return the names by which a file reaches into the interpreter."""
    imported = set()
    used = set()
    for node in nodes:
        match node:
            case ast.Import(aliases):
                imported |= {alias.name for alias in aliases}
            case ast.ImportFrom(str(module), aliases):
                imported |= {module, *(f"{module}.{alias.name}" for alias in aliases)}
            case ast.Attribute(attr=name) | ast.Constant(str(name)) | ast.FunctionDef(name) | ast.Name(name) if (
                ATTRIBUTES.fullmatch(name)
            ):
                used.add(name)
            case ast.Attribute() if MEMBERS.fullmatch(dotted(node)):
                used.add(dotted(node))
            case ast.Call(function) if dotted(function) in MAKERS:
                used.add(dotted(function))
            case ast.Call(ast.Name("getattr"), [module, ast.Constant(str(name)), *_]):
                imported.add(f"{dotted(module)}.{name}")
    return used | {name for name in imported if name in MODULES or MEMBERS.fullmatch(name)}


def dotted(node: ast.AST) -> str:
    """Return the text of a name such as `a.b.c`, with `?` for any other expression."""
    if isinstance(node, ast.Attribute):
        return f"{dotted(node.value)}.{node.attr}"
    return node.id if isinstance(node, ast.Name) else "?"


def listed(page: str) -> set[str]:
    """Return the files in the table's first column, as paths below orbit_lite/."""
    section = page.partition("# Where we reach into Python\n")[2].partition("\n## ")[0]
    cells = re.findall(r"^\|([^|]*)\|", section, re.MULTILINE)
    return {path for cell in cells for path in re.findall(r"`([^`]+)`", cell)}


def problems(page: str, files: dict[str, set[str]]) -> list[str]:
    """Return what to change in the table.

    Args:
        page: the text of python-internals.md.
        files: what `reaches` returns for each file of the library.
    """
    table = listed(page)
    missing = [
        f"Add `{path}`, and say why it uses {', '.join(sorted(names))}."
        for path, names in sorted(files.items())
        if names and path not in table
    ]
    gone = [f"Remove `{path}`, or give its new path: it does not exist." for path in sorted(table - files.keys())]
    return missing + gone


def test_the_table_has_every_file_that_reaches_into_python_and_none_that_is_gone(nodes_of):
    files = {path.relative_to(PACKAGE).as_posix(): reaches(nodes_of(path)) for path in PACKAGE.rglob("*.py")}
    changes = problems(PAGE.read_text(encoding="utf-8"), files)
    assert not changes, "\n".join([f'Change the table "Where we reach into Python" in {PAGE}:', *changes])


def test_a_missing_file_and_a_file_that_is_gone_are_named():
    page = (
        "# Where we reach into Python\n\n"
        "| `listed.py`, `gone.py` | unlike `other_column.py` |\n\n"
        "## Next\n\n"
        "| `other_table.py` | |\n"
    )
    files = {"listed.py": {"dis"}, "plain.py": set(), "other_column.py": {"gc", "dis"}, "other_table.py": {"f_back"}}
    assert problems(page, files) == [
        "Add `other_column.py`, and say why it uses dis, gc.",
        "Add `other_table.py`, and say why it uses f_back.",
        "Remove `gone.py`, or give its new path: it does not exist.",
    ]


@pytest.mark.parametrize(
    "source",
    [
        "import dis",
        "def collect():\n from gc import collect",
        "function.__code__",
        "getattr(function, '__code__', None)",
        "code.co_consts",
        "types.FunctionType(code, {})",
        "exec(text)",
        "inspect.getsourcelines(function)",
        "sys._getframe(1)",
        "from sys import _getframe",
        "task.get_coro().cr_frame",
        "getattr(sys, 'getrefcount', None)",
        "task.__class__ = Other",
        "class Proxy:\n @property\n def __class__(self): ...",
        "sys.setswitchinterval(0.001)",
        "sys.set_asyncgen_hooks(*hooks)",
        "sys.meta_path.insert(0, finder)",
        "asyncio.tasks._enter_task(loop, task)",
    ],
)
def test_the_scan_finds_each_way_to_reach_into_python(source):
    assert reaches(ast.walk(ast.parse(source)))


def test_the_scan_leaves_ordinary_code_alone():
    source = "'Uses no __code__.'; re.compile(text); isinstance(f, FunctionType); sys.exit(); self._loop"
    assert reaches(ast.walk(ast.parse(source))) == set()


def test_diagnoses_read_other_threads_only_through_the_module_that_spares_pypy(nodes_of):
    readers = {path for path in PACKAGE.rglob("*.py") if "sys._current_frames" in reaches(nodes_of(path))}
    assert readers == {PACKAGE / "_base/runtime/stacks.py", PACKAGE / "testing/threads.py"}

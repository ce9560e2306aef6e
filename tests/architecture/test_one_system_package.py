"""Only `orbit_lite/_base/system` asks which system this is, or uses what behaves differently on one.

Names that a system lacks are found by mypy, in the check `systems`.
"""

import ast
import re
from pathlib import Path

import pytest

PACKAGE = Path(__file__).parents[2] / "orbit_lite"

#: Modules that some system lacks, or whose results fit only some.
MODULES = {"_winapi", "fcntl", "grp", "msvcrt", "pwd", "resource", "shlex", "termios", "winreg"}
#: Members that tell the system, or that have a form in `_base.system` which works on all.
MEMBERS = re.compile(
    r"sys\.platform|os\.(name|fsync|fdatasync|execv|replace|rename)|(orbit_lite\._base\.)?system\.IS_WINDOWS"
    r"|.*\.add_signal_handler|.*loop(\(\))?\.create_server|asyncio\.start_server"
)
#: The modules whose members differ, so that asking for one is asking for the system.
PROBED = {"errno", "os", "select", "signal", "socket", "subprocess", "time"}
#: It overrides the method, for a loop of its own.
ALLOWED = {("_base/runtime/internals.py", "super().add_signal_handler")}


def differences(nodes):
    """Yield the text of each use."""
    for node in nodes:
        match node:
            case ast.Import(names):
                yield from (alias.name for alias in names if alias.name in MODULES)
            case ast.ImportFrom(str(module), names):
                members = (f"{module}.{alias.name}" for alias in names)
                yield from (member for member in members if module in MODULES or MEMBERS.fullmatch(member))
            case ast.Attribute(ast.Name() | ast.Call() | ast.Attribute(), name) if name in NAMES:
                yield from filter(MEMBERS.fullmatch, [ast.unparse(node)])
            case ast.Call(ast.Name("hasattr" | "getattr"), [ast.Name(module), *_]) if module in PROBED:
                yield ast.unparse(node)


NAMES = set(re.findall(r"\w+", MEMBERS.pattern))  # to look closer at few attributes


def test_no_other_package_knows_the_system(nodes_of):
    uses = {
        (file, text)
        for path in PACKAGE.rglob("*.py")
        if not (file := path.relative_to(PACKAGE).as_posix()).startswith("_base/system/")
        for text in differences(nodes_of(path))
    }
    assert uses == ALLOWED, (
        "use a function of orbit_lite/_base/system, or add one there; remove from ALLOWED what is gone"
    )


@pytest.mark.parametrize(
    "source",
    [
        "sys.platform == 'win32'",
        "os.name",
        "import fcntl",
        "from shlex import quote",
        "from orbit_lite._base.system import IS_WINDOWS",
        "hasattr(os, 'fork')",
        "getattr(socket, 'AF_UNIX', None)",
        "os.fsync(1)",
        "asyncio.get_running_loop().create_server(make)",
        "self._loop.add_signal_handler(2, stop)",
    ],
)
def test_the_scan_sees_each_way(source):
    assert list(differences(ast.walk(ast.parse(source))))

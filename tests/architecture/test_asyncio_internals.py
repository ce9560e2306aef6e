"""Only `_base/runtime/internals.py` uses private names of asyncio, so a new Python means one file to check."""

import ast
import re
from pathlib import Path

import pytest

pytestmark = pytest.mark.repeated(by="oldest")

PACKAGE = Path(__file__).parents[2] / "orbit_lite"

#: Names that only asyncio has. They count wherever they stand, also in strings and as names of methods.
DISTINCTIVE = re.compile(
    r"_(asyncio\w*|AsCompleted\w*|(enter|leave|register|unregister|swap_current)_task|[gs]et_running_loop|fut_waiter"
    r"|must_cancel|log_destroy_pending|log_traceback|run_once|thread_id|timer_handle_cancelled|process_events"
    r"|write_to_self|ssl_protocol|default_executor)"
)
#: Names that our classes have, too, such as `_loop`, count on what is named like an object of asyncio.
OWNER = re.compile(r"asyncio\b.*|(.*[._])?(loop|task|future|handle|timer|transport)(\(\))?")
#: These count on `self` in a subclass of a class of asyncio.
INHERITED = {"_callbacks", "_clock_resolution", "_ready", "_scheduled", "_selector", "_stopping"}


def is_private(name):
    return isinstance(name, str) and re.fullmatch(r"_[A-Za-z]\w*", name) is not None


def private_uses(nodes):
    """Yield the line and the name of each use."""
    for node in nodes:
        match node:
            case ast.Attribute(attr=name) | ast.Constant(str(name)) | ast.FunctionDef(name) | ast.alias(name) if (
                DISTINCTIVE.fullmatch(name)
            ):
                yield node.lineno, name
            case ast.Attribute(owner, name) | ast.Call(args=[owner, ast.Constant(name), *_]):
                if is_private(name) and OWNER.fullmatch(ast.unparse(owner)):
                    yield node.lineno, name
            case ast.ImportFrom(str(module), names) if module.partition(".")[0] in ("asyncio", "_asyncio"):
                yield from ((node.lineno, one.name) for one in names if is_private(one.name) or is_private(module))
            case ast.ClassDef(bases=bases) if any(ast.unparse(base).startswith("asyncio.") for base in bases):
                yield from ((one.lineno, one.attr) for one in ast.walk(node) if getattr(one, "attr", "") in INHERITED)


def test_no_other_module_uses_a_private_name_of_asyncio(nodes_of):
    found = [
        f"{file}:{line} {name}"
        for path in sorted(PACKAGE.rglob("*.py"))
        if (file := path.relative_to(PACKAGE).as_posix()) != "_base/runtime/internals.py"
        for line, name in private_uses(nodes_of(path))
    ]
    assert found == [], "move these uses into a function of orbit_lite/_base/runtime/internals.py"


@pytest.mark.parametrize(
    "source",
    [
        "from asyncio.tasks import _current_tasks",
        "import _asyncio",
        "asyncio.Handle._run",
        "handle._run()",
        "self._transport._sock",
        "getattr(self.loop, '_ready', ())",
        "getattr(anything, '_fut_waiter')",
        "__slots__ = ('_asyncio_future_blocking',)",
        "def _timer_handle_cancelled(self): ...",
        "class Loop(asyncio.BaseEventLoop):\n def peek(self): return self._scheduled",
    ],
)
def test_the_scan_finds_each_form_of_use(source):
    assert list(private_uses(ast.walk(ast.parse(source))))


def test_the_scan_leaves_our_own_names_alone():
    assert not list(private_uses(ast.walk(ast.parse("self._loop.call_soon(self._run); system._loop; task.__class__"))))

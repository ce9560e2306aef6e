"""A server sends the `executed=` that a handler passes. So the library's own errors must not look as if one had."""

import ast
from pathlib import Path

import orbit_lite

ROOT = Path(orbit_lite.__file__).parent
#: A client gives each of its errors a `peer`, `RaftConsensus` marks its own, and the command line has no handlers.
NOT_CHECKED = "rpc/client/", "rpc/link/", "rpc/wire/errors.py", "raft/", "cli/"


def may_say_no(call: ast.Call) -> bool:
    given = {keyword.arg: ast.unparse(keyword.value) for keyword in call.keywords}
    return "peer" not in given and given.get("executed") not in (None, "Executed.MAYBE", "Executed.YES")


def test_an_error_without_a_peer_says_no_only_by_the_private_argument() -> None:
    """If this fails, pass `_executed=` instead. Otherwise a handler that lets the error pass may run twice."""
    found = []
    for path in ROOT.rglob("*.py"):
        name = path.relative_to(ROOT).as_posix()
        text = path.read_text(encoding="utf-8")
        if "executed=" in text and not name.startswith(NOT_CHECKED):
            calls = [node for node in ast.walk(ast.parse(text)) if isinstance(node, ast.Call)]
            flagged = [call.args[0] for call in calls if ast.unparse(call.func) == "_as_passed"]
            found += [f"{name}:{call.lineno}" for call in calls if may_say_no(call) and call not in flagged]
    assert not found

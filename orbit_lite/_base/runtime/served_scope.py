"""The context variable of the call that is being served. `rpc` and `raft` both need it, and never import each other."""

from __future__ import annotations

from contextvars import ContextVar
from typing import Any

#: The innermost `Scope` of `orbit_lite.rpc.context`. One variable holds both deadline and call, since setting two would
#: cost every call twice as much.
served_scope: ContextVar[Any] = ContextVar("orbit_lite.scope", default=None)

"""Wait during a clean-up in a program that uses AnyIO, as Starlette does. This module never imports AnyIO."""

import sys
from contextlib import AbstractContextManager, nullcontext


def shielded_from_anyio() -> AbstractContextManager[object]:
    """Return a block that AnyIO does not cancel. Outside it, a cancelled scope cancels its tasks in each loop turn."""
    cancel_scope = getattr(sys.modules.get("anyio"), "CancelScope", None)
    return nullcontext() if cancel_scope is None else cancel_scope(shield=True)

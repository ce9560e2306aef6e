"""Adds the advice to use a step when a run fails with what may be an I/O error in the workflow's own code.

The workflow's loop refuses new connections, and says why, but a library may wrap that refusal. And a client with a pool
needs no new connection: it writes to a connection of the node's loop, and then fails in its own way. For that case, the
advice depends on where the exception was raised. It changes only the text of a failure.
"""

from __future__ import annotations

import traceback
from collections.abc import Container
from pathlib import PurePath
from typing import Final

from orbit_lite._base.runtime.program import is_own_file
from orbit_lite.actors.turns.declared import Misuse
from orbit_lite.actors.workflows.replay.tasks.onsets import chain_of
from orbit_lite.errors import quote

_ADVICE: Final = (
    "; it was raised outside a step, where a workflow must do no I/O: put each use of the network or a database into "
    "`await self.context.step(name, function, *arguments)`"
)
#: The most characters of a wrapped refusal that a run's `problem` repeats.
_MAX_REFUSAL: Final = 500
#: The exceptions that libraries raise about values, timeouts and other tasks, and not about I/O.
_NO_IO: Final = (ValueError, LookupError, ArithmeticError, StopIteration, TimeoutError, ExceptionGroup)


def advice_for(error: BaseException, module: str, of_steps: Container[int]) -> str:
    """Return advice to append to a failed run's message if its error may come from I/O outside a step, or else "".

    Args:
        error: the exception that the workflow's code has raised.
        module: the name of the workflow's module. Its package does not count as a library, even if it is installed.
        of_steps: the ids of the exceptions that the code has got from steps.
    """
    package = module.partition(".")[0]
    links = [link for link in chain_of(error) if id(link) not in of_steps]
    refusals = [link for link in links if isinstance(link, Misuse)]
    if refusals and not isinstance(error, Misuse):  # else the problem has its text already
        return f"; {quote(str(refusals[0]), _MAX_REFUSAL)}"
    return _ADVICE if any(_may_be_from_io(link, package) for link in links) else ""


def _may_be_from_io(error: BaseException, package: str) -> bool:
    """Return whether an error may come from I/O: the operating system or a library outside `package` raised it."""
    frames = traceback.extract_tb(error.__traceback__)
    if not frames or not isinstance(error, Exception) or isinstance(error, _NO_IO):
        return False
    if isinstance(error, OSError):
        return True
    file = PurePath(frames[-1].filename)
    return not is_own_file(str(file)) and {package, "orbit_lite"}.isdisjoint([*file.parent.parts, file.stem])

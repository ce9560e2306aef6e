"""Know whether a task may run its event loop again, as nest_asyncio allows in notebooks.

The law: on such a loop, each step of a task is a callback of its own. No task runs inside one of our callbacks.

A nested run goes on while the callback around it is suspended. asyncio cannot enter that callback again, so its socket
is not read. The tasks that the callback has yet to wake do not run either. A nested run that needs one of them hangs.

`wakeup` and `eager` are the only modules that run tasks inside callbacks, and both ask `may_nest` each time. Any code
that assumes that nothing else runs during a function without `await` must ask `may_nest`, too.

A loop of an unknown class is treated in the same way. It may set up each step of a task, as trio-asyncio's loop does.
"""

from __future__ import annotations

from asyncio import AbstractEventLoop, BaseEventLoop
from sys import modules

from orbit_lite._base.runtime.internals import NEST_ATTRIBUTE

_KNOWN_PACKAGES = ("asyncio", "uvloop", "orbit_lite")
#: For speed: the classes for which `is_known` has held.
_known_classes: set[type] = set()


def is_known(loop: AbstractEventLoop) -> bool:
    """Return whether the loop's class is defined by asyncio, uvloop or orbit-lite.

    A subclass that is defined elsewhere does not count.
    """
    if type(loop).__module__.partition(".")[0] not in _KNOWN_PACKAGES:
        return False
    _known_classes.add(type(loop))
    return True


def may_nest(loop: AbstractEventLoop) -> bool:
    """Return whether code on this loop may run the same loop recursively, as nest_asyncio allows.

    To be safe, also return True for a loop of an unknown class.
    """
    if type(loop) not in _known_classes and not is_known(loop):
        return True
    # The import counts, too: a task may call `apply` and run the loop in one step, when it is too late to ask.
    if "nest_asyncio" in modules:
        return isinstance(loop, BaseEventLoop)  # it refuses other loops, such as uvloop
    return hasattr(loop, NEST_ATTRIBUTE)  # copies of nest_asyncio under other names set it, too

"""Share the GIL between event loops and threads that compute, and name a thread that keeps it."""

from __future__ import annotations

import sys
import threading
import time
from weakref import WeakKeyDictionary

#: Seconds for which a thread may keep the GIL while `share_gil` asks for it. Python's default is 5 ms.
_SHORT_INTERVAL = 0.0002
_sharing: WeakKeyDictionary[object, float] = WeakKeyDictionary()  # each with the interval from before
_sharing_lock = threading.RLock()
#: Seconds for which `gil_problem` blames a thread.
_BLAME = 10.0
#: Who has last kept an event loop from the GIL, and when.
_gil_holder: list[tuple[str, float]] = []


def share_gil(owner: object, *, is_needed: bool) -> None:
    """Record whether `owner` needs a short thread switch interval. Python's interval stays short while any owner does.

    This keeps an event loop responsive beside CPU-bound threads. The loop releases the GIL at each system call. To get
    the GIL back, it must wait a whole switch interval for each such thread.
    """
    with _sharing_lock:
        if is_needed:
            _sharing.setdefault(owner, usual := next(iter(_sharing.values()), sys.getswitchinterval()))
            sys.setswitchinterval(min(usual, _SHORT_INTERVAL))
        elif (before := _sharing.pop(owner, None)) is not None and not _sharing:
            sys.setswitchinterval(before)


def note_gil_holder(name: str) -> None:
    """Record that a thread has just stalled an event loop by holding the GIL. `name` describes the thread's work."""
    _gil_holder[:] = [(name, time.monotonic())]


def gil_problem() -> str:
    """Return a message if a thread has recently kept the GIL and made this process answer late; otherwise "".

    Callers use it so that they do not blame other nodes for the delay.
    """
    for name, when in _gil_holder:
        if time.monotonic() - when < _BLAME:
            return f"{name} computes on a thread, and keeps this node from answering: use `in_subprocess`"
    return ""

"""Tells whether this process is being debugged, by the two hooks that Python offers to debuggers."""

from __future__ import annotations

import sys
import traceback

from orbit_lite._base.runtime.stacks import innermost_frames


def is_debugged() -> bool:
    """Return whether a debugger is attached: it has registered with `sys.monitoring`, or it traces some thread.

    A coverage tool that traces a thread also counts as a debugger. On PyPy, only the calling thread is examined.
    """
    monitoring = getattr(sys, "monitoring", None)
    if monitoring is not None and monitoring.get_tool(monitoring.DEBUGGER_ID) is not None:
        return True
    for innermost in innermost_frames().values():  # `sys.gettrace` knows only the calling thread
        frames = [frame for frame, _ in traceback.walk_stack(innermost)]
        if any(frame.f_trace is not None for frame in frames[:-1]):  # pdb never clears the outermost frame
            return True
    return False

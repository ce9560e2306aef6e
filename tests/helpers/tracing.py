"""Watch Python's function calls and lines, for the tests that measure a cost without a clock."""

import gc
import itertools
import sys
from contextlib import contextmanager


@contextmanager
def on_each_call(note):
    """Pass `note` the code object of each function that this thread calls or resumes in the block.

    This uses no profiler, because `sys.setprofile` can crash the JIT of PyPy 7.3.19 in coroutines.
    """

    def trace(frame, event, argument):
        note(frame.f_code)  # it returns None, so no event but "call" arrives

    earlier = sys.gettrace()
    sys.settrace(trace)
    try:
        yield
    finally:
        sys.settrace(earlier)


@contextmanager
def counted_lines(counts):
    """Append how many lines the block runs in this thread."""
    counter, earlier = itertools.count(), sys.gettrace()

    def trace(*_):
        next(counter)
        return trace

    gc.disable()  # else the finalizers of earlier tests' garbage count, too
    sys.settrace(trace)
    try:
        yield
    finally:
        sys.settrace(earlier)
        gc.enable()
    counts.append(next(counter))

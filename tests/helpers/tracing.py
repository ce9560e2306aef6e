"""Watch Python's function calls and lines, for the tests that measure a cost without a clock."""

import asyncio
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


@contextmanager
def counted_calls():
    """Yield a list whose only item becomes the number of function calls in the block."""
    count = [0]

    def note(code):
        count[0] += 1

    gc.disable()
    try:
        with on_each_call(note):
            yield count
    finally:
        gc.enable()


class ComparedFuture(asyncio.Future):
    """Makes a search of a queue count, which otherwise calls no Python function."""

    __hash__ = asyncio.Future.__hash__

    def __eq__(self, other):
        return self is other

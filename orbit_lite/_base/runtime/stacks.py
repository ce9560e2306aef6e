"""Reads where a coroutine or a thread stands, for reports. Each list of frames begins with the outermost."""

from __future__ import annotations

import gc
import os
import sys
import threading
from collections.abc import Sequence
from pathlib import PurePath
from types import AsyncGeneratorType, CodeType, CoroutineType, FrameType, GeneratorType
from typing import Final

#: Whether a thread may read the frames of another. That can crash PyPy 7.3.19 while the other runs compiled code.
READS_OTHER_THREADS: Final = sys.implementation.name != "pypy"
_LIBRARY = str(PurePath(__file__).parents[2]) + os.sep
#: Frames that a report has of each end of a deep stack.
_FRAMES = 5
_RESUMABLE = CoroutineType, AsyncGeneratorType, GeneratorType
#: What `__await__` and `__anext__` return. These types have no attribute for the coroutine or generator behind them.
_WRAPPERS = "coroutine_wrapper", "async_generator_asend", "async_generator_athrow", "anext_awaitable"


def awaiting_frames(awaited: object) -> list[FrameType]:
    """Return the frames of a suspended coroutine or generator, and of all that it awaits in turn."""
    frames: list[FrameType] = []
    while True:
        if isinstance(awaited, CoroutineType):
            frame, awaited = awaited.cr_frame, awaited.cr_await
        elif isinstance(awaited, AsyncGeneratorType):
            frame, awaited = awaited.ag_frame, awaited.ag_await
        elif isinstance(awaited, GeneratorType):
            frame, awaited = awaited.gi_frame, awaited.gi_yieldfrom
        elif type(awaited).__name__ in _WRAPPERS:
            frame, awaited = None, next(filter(_is_followed, gc.get_referents(awaited)), None)
        else:
            return frames
        if frame is not None:
            frames.append(frame)


def _is_followed(part: object) -> bool:
    return type(part) in _RESUMABLE or type(part).__name__ in _WRAPPERS


def innermost_frames() -> dict[int, FrameType]:
    """Return the innermost frame of each thread that this thread may read, by the thread's id."""
    return sys._current_frames() if READS_OTHER_THREADS else {threading.get_ident(): sys._getframe(1)}


def thread_frames(thread: int, base: CodeType | None) -> list[FrameType]:
    """Return the frames that a thread has entered from the code `base`.

    The list is empty if the thread does not run that code, or may not be read.
    """
    frames: list[FrameType] = []
    frame = innermost_frames().get(thread)
    while frame is not None:
        if frame.f_code is base:
            return frames[::-1]
        frames.append(frame)
        frame = frame.f_back
    return []


def describe_frames(frames: Sequence[FrameType], *, with_callee: bool = False) -> str:
    """Return a text such as `shop.py:12 get > store.py:40 read`. It has our own frames only if there are no others.

    Args:
        with_callee: also show the function of ours that the innermost other frame has called.
    """
    if not frames:
        return "an unknown line"
    theirs = [index for index, frame in enumerate(frames) if not frame.f_code.co_filename.startswith(_LIBRARY)]
    shown = [frames[index] for index in theirs] or list(frames)
    if theirs and with_callee:
        shown += frames[theirs[-1] + 1 :][:1]
    stack = [f"{PurePath(frame.f_code.co_filename).name}:{frame.f_lineno} {frame.f_code.co_name}" for frame in shown]
    if len(stack) > 2 * _FRAMES:
        stack[_FRAMES:-_FRAMES] = ["…"]
    return " > ".join(stack)

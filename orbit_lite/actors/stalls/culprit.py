"""Finds the actor call that an event loop is running, from another thread: by its stack, or on PyPy by its task."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from types import CodeType, FrameType
from typing import NamedTuple, TypeVar

from orbit_lite._base.runtime.internals import context_of_callback, context_of_task, run_handle
from orbit_lite._base.runtime.wakeup import Wakeup
from orbit_lite.actors.call import ActorCall, current_call, step_runners
from orbit_lite.actors.calls.at_once import AtOnce
from orbit_lite.actors.calls.cell import Cell
from orbit_lite.actors.calls.lifecycle import Lifecycle
from orbit_lite.actors.calls.serving import run_turn

_T = TypeVar("_T")

_HOOKS = tuple(runner.__code__ for runner in Lifecycle.HOOK_RUNNERS)
#: It lets a task go on inside another callback. The frames beyond it belong to that callback, which is not to blame.
_RESUME = Wakeup.fire.__code__


class Culprit(NamedTuple):
    """The code that an event loop is running at one moment.

    Attributes:
        call: the actor call, or None if the code belongs to no actor.
        frames: the stack frames of the call or callback, the outermost first. Empty if they may not be read.
        work: an object that stays the same while this call or callback runs.
    """

    call: ActorCall | None
    frames: list[FrameType]
    work: object


def culprit_of(frame: FrameType | None, base: CodeType | None) -> Culprit | None:
    """Return the call or callback that an event loop's thread is running, or None if it runs no callback.

    Args:
        frame: the innermost frame of the thread.
        base: the code from which the loop calls its callbacks.
    """
    frames: list[FrameType] = []
    while frame is not None:
        if (call := _call_of(frame)) is not None or frame.f_code is base or frame.f_code is _RESUME:
            return Culprit(call, frames[::-1], frames[-1]) if frames else None
        frames.append(frame)
        frame = frame.f_back
    return None


def culprit_without_frames(loop: asyncio.AbstractEventLoop, at_once: AtOnce) -> Culprit:
    """Return the call or task that an event loop is running. Everything else counts as one piece of work."""
    if (running := at_once.running) is not None:
        cell, method = running
        return Culprit(ActorCall(cell.shared.caller, cell.reference, method), [], running)
    task = asyncio.current_task(loop)
    call = None if task is None else context_of_task(task).get(current_call)
    return Culprit(call if call is not None and call.method else None, [], task)


def _call_of(frame: FrameType) -> ActorCall | None:
    """Return the actor call that a stack frame of the library runs, or None.

    The frame belongs to another thread, so it may end at any time, and lose its variables.
    """
    code = frame.f_code
    call: ActorCall | None = None
    if code is run_turn.__code__ or code in _HOOKS or code in step_runners:
        call = _first(frame, ActorCall, code.co_argcount if code in _HOOKS else 0)  # a hook makes its own call
    elif code is run_handle.__code__:  # a task that a method has started; uvloop has no such frame
        with suppress(KeyError, AttributeError):
            call = context_of_callback(frame).get(current_call)
    elif code is _RESUME:
        wakeup = _first(frame, Wakeup)
        context = None if wakeup is None else wakeup._context  # noqa: SLF001
        call = None if context is None else context.get(current_call)
    elif code is AtOnce.run.__code__ and (cell := _first(frame, Cell)) is not None:
        call = ActorCall(cell.shared.caller, cell.reference, _first(frame, str) or "")
    return call if call is not None and call.method else None  # all calls of `AtOnce` share one without a name


def _first(frame: FrameType, cls: type[_T], skipped: int = 0) -> _T | None:
    """Return a frame's first argument or local variable of this class, ignoring the first `skipped` variables."""
    values = map(frame.f_locals.get, frame.f_code.co_varnames[skipped:] + frame.f_code.co_cellvars)
    return next((value for value in values if issubclass(type(value), cls)), None)

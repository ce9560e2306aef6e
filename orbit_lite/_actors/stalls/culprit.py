"""Finds the call that an event loop is running, from another thread. It reads the stack, so calls pay nothing."""

from __future__ import annotations

from types import CodeType, FrameType
from typing import NamedTuple

from orbit_lite._actors.call import ActorCall, current_call
from orbit_lite._actors.calls.at_once import AtOnce
from orbit_lite._actors.calls.cell import Cell
from orbit_lite._runtime.internals import context_of_callback, run_handle

_HOOKS = (Cell._activate.__code__, Cell._deactivate.__code__)


class Culprit(NamedTuple):
    """call: None if the code belongs to no actor. frames: those of the call or callback, the outermost first."""

    call: ActorCall | None
    frames: list[FrameType]


def culprit_of(frame: FrameType | None, base: CodeType | None) -> Culprit | None:
    """Return what a thread with this stack runs; None: no callback. base: the code from which its loop calls them."""
    frames: list[FrameType] = []
    while frame is not None:
        if (call := _call_of(frame)) is not None or frame.f_code is base:
            return Culprit(call, frames[::-1]) if frames else None
        frames.append(frame)
        frame = frame.f_back
    return None


def _call_of(frame: FrameType) -> ActorCall | None:
    """Return the call that a frame of the library runs. The frame may end at any time, and lose its variables."""
    code = frame.f_code
    try:
        if code is Cell.run_turn.__code__ or code in _HOOKS:
            call: ActorCall | None = frame.f_locals["hook" if code in _HOOKS else "call"]
        elif code is run_handle.__code__:  # a task that a method has started; uvloop has no such frame
            call = context_of_callback(frame).get(current_call)
        elif code is AtOnce.run.__code__:
            cell = frame.f_locals["cell"]
            call = ActorCall(cell.around.caller, cell.reference, frame.f_locals["name"])
        else:
            return None
    except KeyError:
        return None
    return call if call is not None and call.method else None  # all calls of `AtOnce` share one without a name

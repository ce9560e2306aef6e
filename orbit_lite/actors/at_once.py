"""Fast path: run a call in one step, if its actor is idle here and its method waits for nothing.

Nothing else happens on this node during such a step, so the call needs no in-flight slot, no turn in the mailbox and no
timer. If the method does suspend, the call gets all three, and `Cell.go_on` runs the rest. `ActorSystem.handle` takes
every unusual call from the start. tests/actors/test_at_once.py compares both paths.
"""

from __future__ import annotations

import types
from asyncio import Future
from collections.abc import Awaitable, Coroutine, Generator
from contextvars import Token
from typing import Any

from orbit_lite.actors.arguments import render_json
from orbit_lite.actors.calls import ActorCall, Stage, current_call
from orbit_lite.actors.cell import Cell
from orbit_lite.actors.mailbox import IDLE
from orbit_lite.fast import FAST
from orbit_lite.model import JsonText
from orbit_lite.model.json import parse_strictly

__all__ = ["Begun", "run_at_once"]

#: Maximum bytes of arguments. Parsed, they take so little memory that it need not be counted.
_SHORT = 256
#: Integers with up to this many bits are written without further checks.
_BITS = 64
#: For speed: see `mailbox.IDLE`.
_RUNNING = Stage.RUNNING


class Begun:
    """A call that has taken its first step and continues in the same task: await `Cell.go_on` before anything else.

    work: what is left of its method. token: resets `current_call` at the end. Until then, `current_call` is this call
    or one it awaits.
    """

    __slots__ = ("call", "cell", "token", "work")

    def __init__(self, call: ActorCall, cell: Cell, work: Awaitable[Any], token: Token[ActorCall | None]) -> None:
        self.call = call
        self.cell = cell
        self.work = work
        self.token = token


def run_at_once(cell: Cell, name: str, text: JsonText, call_id: str, timeout: float | None) -> str | Begun | None:
    """Run a call from a non-actor, and return its result as JSON text, or a `Begun` if one step was not enough.

    Return None, with no side effects, if the fast path does not apply. name, text: the method's name, and its
    arguments. timeout: seconds; None = the actor's own limit.
    """
    mailbox, method = cell.mailbox, cell.actor_type.methods.get(name)
    if (
        mailbox.state is not IDLE
        or cell.keeps_state
        or method is None
        or method.gives_many
        or len(text) > _SHORT
        or (timeout is not None and timeout <= 0.0)
        or current_call.get() is not None
        or not FAST
        or not cell.may_run()
    ):
        return None
    try:
        arguments = parse_strictly(text)
    except (ValueError, RecursionError):
        return None
    if type(arguments) is not list:
        return None
    kinds: tuple[type, ...] = ()
    for argument in arguments:  # faster than `map` for the few arguments that most methods take
        kinds += (type(argument),)
    if kinds not in method.fitting or dict in kinds:
        return None
    loop = cell.loop
    now = loop.time()
    call = ActorCall(cell.around.caller, cell.reference, name, None, len(text))
    call.id, call.loop = call_id, loop
    call.deadline = now + (cell.time_limit if timeout is None else timeout)
    call.is_reading = method.is_read_only
    mailbox.admit(call)
    cell.around.places.idle.pop(cell, None)
    token = current_call.set(call)
    try:
        call.enter(_RUNNING)
        work = method.function(cell.instance, *arguments)
        if type(work) is not types.CoroutineType:
            return Begun(call, cell, work, token)
        try:
            waits_for = work.send(None)
        except StopIteration as done:
            result = done.value
        else:
            return Begun(call, cell, _rest(work, waits_for), token)
    except BaseException as error:  # noqa: BLE001  # `Cell.go_on` decides whose error it is
        return Begun(call, cell, _raise(error), token)
    if cell.epoch and not cell.may_run():
        return Begun(call, cell, _return(result), token)
    if type(result) is int and result.bit_length() <= _BITS and method.result is None:
        given = repr(result)
    else:
        try:
            form = method.result
            given = render_json(result if form is None else form.dump(result, "the result"), "the result")
        except Exception:  # noqa: BLE001  # `Cell.go_on` meets it again
            return Begun(call, cell, _return(result), token)
    current_call.reset(token)
    cell.calls += 1
    call.end()
    cell.pass_on(call)
    return given


async def _return(result: object) -> object:
    return result


async def _raise(error: BaseException) -> None:
    try:
        raise error
    finally:
        del error  # its traceback refers to this frame


@types.coroutine
def _rest(work: Coroutine[Any, Any, Any], waits_for: Future[Any] | None) -> Generator[Any, Any, Any]:
    """Run all steps of a coroutine but the first. waits_for: what it waits for now."""
    while True:
        try:
            yield waits_for
        except GeneratorExit:
            work.close()
            raise
        except BaseException as error:  # noqa: BLE001  # such as a cancellation: it belongs to the coroutine
            try:
                waits_for = work.throw(error)
            except StopIteration as done:
                return done.value
        else:
            return (yield from work)

"""Fast path: run a call in one step, if its actor is idle here and its method has no `await`.

Nothing else happens on this node during such a step. So all such calls share one `ActorCall`, and none needs an
in-flight slot or a timer. `ActorSystem.handle` takes all other calls.

tests/actors/calls/test_at_once.py compares both paths.
"""

from __future__ import annotations

import types
from collections.abc import Generator
from time import monotonic
from typing import Any

from orbit_lite._base.fast import FAST
from orbit_lite._base.runtime.nesting import may_nest
from orbit_lite.actors.call import ActorCall, current_call
from orbit_lite.actors.calls.cell import Cell
from orbit_lite.actors.calls.failures import failure_kind, lease_over, method_failed
from orbit_lite.actors.mailbox import IDLE
from orbit_lite.actors.model.json_values import render_json
from orbit_lite.actors.values.arguments import unwrap_arguments
from orbit_lite.errors import Executed, InternalError, SerializationError
from orbit_lite.model import AddressableReference, JsonText
from orbit_lite.model.json import parse_strictly
from orbit_lite.telemetry import CallStats

#: Maximum bytes of arguments. Parsed, they take so little memory that it need not be counted.
_SHORT = 256 if FAST else 0
#: For speed: Python 3.11 binds the method of an imported name anew for each call.
_get_call, _set_call, _reset_call = current_call.get, current_call.set, current_call.reset


class AtOnce:
    """The fast path for calls of an idle, stateless actor whose method has no `await`.

    Args:
        owner: the actor system.
        stats: counts the calls.

    Attributes:
        running: the actor and the name of the method that runs now, for the watchdog's thread.
    """

    __slots__ = ("_call", "_stats", "running")

    def __init__(self, owner: object, stats: CallStats) -> None:
        self._stats = stats
        # Stands for each call in the mailbox. It is marked as ended, so tasks that a method starts belong to no call.
        self._call = ActorCall(owner, AddressableReference.of("at once"), "")
        self._call.end()
        self.running: tuple[Cell, str] | None = None

    def run(self, cell: Cell, name: str, text: JsonText) -> str | None:
        """Run a method of a stateless actor synchronously, if the fast path applies. Raises as `serving.run` does.

        Args:
            cell: the actor.
            name: the method's name.
            text: its arguments, as JSON.

        Returns:
            The result as JSON text, or None, with no side effects, if the fast path does not apply.
        """
        mailbox, method = cell.mailbox, cell.actor_type.methods.get(name)
        if (
            method is None
            or method.may_wait
            or mailbox.state is not IDLE
            or len(text) > _SHORT
            or _get_call() is not None
            or not cell.may_run()
            or may_nest(cell.loop)  # a method could then wait without `await`
        ):
            return None
        began = monotonic()
        try:
            arguments = parse_strictly(text)
        except (ValueError, RecursionError):
            return None
        if type(arguments) is not list:
            return None
        kinds: tuple[type, ...] = ()
        for argument in arguments:  # faster than `map` for the few arguments that most methods take
            kinds += (type(argument),)
        if dict in kinds:  # Orbit-RS wraps each argument
            try:
                arguments = unwrap_arguments(arguments)
            except SerializationError:
                return None
            if type(arguments) is not list:  # they have names, which decide their order
                return None
            kinds = tuple(map(type, arguments))
        if kinds not in method.fitting or dict in kinds:
            return None
        call, stats = self._call, self._stats.method(method.label)
        mailbox.admit(call)
        cell.shared.places.idle.pop(cell, None)
        results: list[object] = []
        token = _set_call(call)
        self.running = cell, name
        try:
            try:
                next(_run(method.function(cell.instance, *arguments), results), None)
            except (KeyboardInterrupt, GeneratorExit):
                raise
            except BaseException as error:
                raise method_failed(cell.actor_type, cell.reference, name, error) from error
            if not results:
                raise InternalError(f"{method.label} waits, although its code has no `await`")
            if cell.epoch and not cell.may_run():
                raise lease_over(cell.shared.node_id, cell.reference, name, Executed.MAYBE)
            if "state" in getattr(cell.instance, "__dict__", ()) or cell.actor_type.has_state_slot:
                cell.refuse_undeclared_state(name)
            value = method.write_result(results[0], render_json, cell.shared)
        except BaseException as error:
            stats.failed(failure_kind(error), monotonic() - began)
            raise
        finally:
            self.running = None
            _reset_call(token)
            cell.calls += 1
            cell.end_turn(call)
        stats.latency.record(monotonic() - began)
        return value


@types.coroutine
def _run(method: Any, results: list[object]) -> Generator[Any, Any, None]:
    """Wrap the coroutine `method` in a generator that runs it, and appends its result to `results`.

    Getting the result in this way is faster than catching the coroutine's StopIteration.
    """
    results.append((yield from method))

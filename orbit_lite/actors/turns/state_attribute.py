"""The attribute `state` of a durable actor's class, which tells the actor's `Turns` who uses the state."""

from __future__ import annotations

from typing import Any

from orbit_lite.actors.turns.frozen import refuse_change
from orbit_lite.actors.turns.scope import current_scope
from orbit_lite.actors.turns.state_slot import ABSENT, StateSlot
from orbit_lite.actors.turns.writers import Turns, current_turn

#: For speed: Python 3.11 binds the method of an imported name anew for each call.
_get_turn = current_turn.get
_get_scope = current_scope.get


class StateAttribute(StateSlot):
    """The descriptor that replaces `state` in an actor's class, and checks that the running code may change the state.

    On an instance that no node hosts, it acts as a plain attribute. `get` and `set` bypass the checks.
    """

    __slots__ = ()

    @classmethod
    def of(cls, actor: type) -> StateAttribute:
        """Return the descriptor for `state` in an actor class. Install it first if the class has none yet."""
        attribute = next((vars(base)["state"] for base in actor.__mro__ if "state" in vars(base)), ABSENT)
        if not isinstance(attribute, cls):
            actor.state = attribute = cls(attribute)  # type: ignore[attr-defined]  # the class is the user's
        return attribute

    def __get__(self, instance: Any, owner: type | None = None) -> Any:
        turn = _get_turn()
        if (
            turn is None
            or turn.instance is not instance
            or turn.scope is not _get_scope()
            or turn.turns.enlistment
            or turn.turns.background.is_touched
        ):
            if instance is None:
                return self._default(None, owner)
            turns = turns_of(instance)
            if turns is not None and not turns.admit():
                return turns.background.frozen()
        return self.get(instance)

    def __set__(self, instance: Any, state: Any) -> None:
        turns = turns_of(instance)
        if turns is not None and not turns.admit():
            refuse_change()
        self.set(instance, state)

    def __delete__(self, instance: Any) -> None:
        turns = turns_of(instance)
        if turns is not None and not turns.admit(is_deleting=True):
            refuse_change()
        if turns is not None:
            turns.guards.before_deletion(turns)
        if not self._is_in_dict:
            self._inner.__delete__(instance)
        elif vars(instance).pop("state", ABSENT) is ABSENT:
            self._default(instance, None)
        if turns is not None:
            turns.state.delete_rows()


def turns_of(instance: Any) -> Turns | None:
    """Return the `Turns` of an actor instance, or None if no node hosts the instance."""
    try:
        recorder = object.__getattribute__(instance, "context").recorder  # its `__getattr__` may ask for the state
    except AttributeError:
        return None
    return recorder if isinstance(recorder, Turns) else None

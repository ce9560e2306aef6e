"""The attribute `state` of a durable actor's class, which tells the actor's `Turns` who uses the state."""

from __future__ import annotations

from typing import Any

from orbit_lite._actors.turns.declared import Misuse
from orbit_lite._actors.turns.frozen import refuse_change
from orbit_lite._actors.turns.scope import current_scope
from orbit_lite._actors.turns.writers import Turns, current_turn, open_runs

_ABSENT: Any = object()
#: For speed: Python 3.11 binds the method of an imported name anew for each call.
_get_turn, _get_scope = current_turn.get, current_scope.get


class StateAttribute:
    """Acts as a plain attribute on instances that no node hosts. `get` and `set` bypass the checks.

    inner: what the class had under this name: a default, a slot or a property.
    """

    __slots__ = ("_inner", "_is_in_dict")

    def __init__(self, inner: Any) -> None:
        self._inner = inner
        self._is_in_dict = not hasattr(type(inner), "__set__")

    @classmethod
    def of(cls, actor: type) -> StateAttribute:
        """Return the attribute of an actor class, and install it if the class has none yet."""
        found = next((vars(base)["state"] for base in actor.__mro__ if "state" in vars(base)), _ABSENT)
        if not isinstance(found, cls):
            actor.state = found = cls(found)  # type: ignore[attr-defined]
        return found

    def __get__(self, instance: Any, owner: type | None = None) -> Any:
        turn = _get_turn()
        if (
            turn is None
            or turn.instance is not instance
            or turn.scope is not _get_scope()
            or turn.turns.enlistment
            or turn.turns.strays.is_touched
        ):
            if instance is None:
                return self._default(None, owner)
            if (turns := turns_of(instance)) is not None and not turns.admit():
                return turns.strays.frozen()
        return self.get(instance)

    def __set__(self, instance: Any, state: Any) -> None:
        if (turns := turns_of(instance)) is not None and not turns.admit():
            refuse_change()
        self.set(instance, state)

    def __delete__(self, instance: Any) -> None:
        if (turns := turns_of(instance)) is not None and not turns.admit(is_deleting=True):
            refuse_change()
        if turns is not None and (count := open_runs(turns)):
            raise Misuse(f"`del self.state` would delete the actor's open runs of workflows ({count}): end them first")
        if not self._is_in_dict:
            self._inner.__delete__(instance)
        elif vars(instance).pop("state", _ABSENT) is _ABSENT:
            self._default(instance, None)
        if turns is not None:
            turns.state.delete_rows()

    def get(self, instance: Any, default: object = _ABSENT) -> Any:
        """Return the instance's state, or else the default. Raises AttributeError if there is neither."""
        if self._is_in_dict:
            try:
                return instance.__dict__["state"]
            except KeyError:
                pass
        try:
            return self._default(instance, type(instance))
        except AttributeError:
            if default is _ABSENT:
                raise
            return default

    def set(self, instance: Any, state: Any) -> None:
        """Give the instance a state."""
        if self._is_in_dict:
            instance.__dict__["state"] = state
        else:
            self._inner.__set__(instance, state)

    def _default(self, instance: Any, owner: type | None) -> Any:
        if self._inner is _ABSENT:
            raise AttributeError("the actor has no attribute 'state'", name="state", obj=instance)
        return self._inner.__get__(instance, owner) if hasattr(type(self._inner), "__get__") else self._inner


def turns_of(instance: Any) -> Turns | None:
    """Return the turns of an instance, or None if no node hosts it."""
    try:
        recorder = object.__getattribute__(instance, "context").recorder  # its `__getattr__` may ask for the state
    except AttributeError:
        return None
    return recorder if isinstance(recorder, Turns) else None

"""Where an instance keeps its `state`: in its `__dict__`, or behind a slot or a property of its class."""

from __future__ import annotations

from typing import Any

#: Stands for an attribute or a default that does not exist.
ABSENT: Any = object()


class StateSlot:
    """Reads and writes the `state` attribute of a class's instances, without checking who may change it.

    Args:
        inner: what the class defines under the name `state`: a default, a slot, a property, or ABSENT.
    """

    __slots__ = ("_inner", "_is_in_dict")

    def __init__(self, inner: Any) -> None:
        self._inner = inner
        self._is_in_dict = not hasattr(type(inner), "__set__")

    def get(self, instance: Any, default: object = ABSENT) -> Any:
        """Return the instance's state, or else the default. Raises AttributeError if there is neither."""
        if self._is_in_dict:
            try:
                return instance.__dict__["state"]
            except KeyError:
                pass
        try:
            return self._default(instance, type(instance))
        except AttributeError:
            if default is ABSENT:
                raise
            return default

    def set(self, instance: Any, state: Any) -> None:
        """Set the `state` attribute of an actor instance."""
        if self._is_in_dict:
            instance.__dict__["state"] = state
        else:
            self._inner.__set__(instance, state)

    def _default(self, instance: Any, owner: type | None) -> Any:
        if self._inner is ABSENT:
            raise AttributeError("the actor has no attribute 'state'", name="state", obj=instance)
        return self._inner.__get__(instance, owner) if hasattr(type(self._inner), "__get__") else self._inner

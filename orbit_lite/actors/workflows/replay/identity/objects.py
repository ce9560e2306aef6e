"""Looks into records, which are dataclasses, attrs classes and pydantic models, without running their code.

`getattr` may send a query, and `isinstance` may load a lazy proxy. So this package asks only for an object's `type`,
and reads attributes where Python stores them.
"""

from __future__ import annotations

from dataclasses import MISSING, dataclass
from types import MemberDescriptorType
from typing import Any

from orbit_lite._base.caches import lru_cache
from orbit_lite.actors.values.fields import fields_of, is_message, is_record

SCALARS = frozenset({type(None), bool, int, float, str, bytes})

_EMPTY_FACTORIES = (list, tuple, dict, set, frozenset)


@dataclass(frozen=True, slots=True)
class Layout:
    """The fields and the storage of a record class: a dataclass, an attrs class or a pydantic model.

    Attributes:
        defaults: the constant default of each field, or MISSING; sorted by name.
        generated: the fields whose default comes from a factory, such as `uuid4`.
        slots: the descriptors of the attributes that are not in `__dict__`.
        has_dict: whether instances have a `__dict__`.
        has_copy_method: whether the class defines `__copy__`.
        has_finalizer: whether the class defines `__del__`.
        is_message: whether the class is a protobuf message.
    """

    defaults: dict[str, object]
    generated: frozenset[str]
    slots: dict[str, MemberDescriptorType]
    has_dict: bool
    has_copy_method: bool
    has_finalizer: bool
    is_message: bool

    def attributes_of(self, record: object) -> dict[str, Any]:
        """Return all attributes that a record stores, declared or not."""
        attributes = dict(object.__getattribute__(record, "__dict__")) if self.has_dict else {}
        for name, slot in self.slots.items():
            try:
                attributes[name] = slot.__get__(record)
            except AttributeError:  # it has no value
                continue
        return attributes

    def store(self, record: object, name: str, value: object) -> None:
        """Set an attribute of a record, also of a frozen record."""
        if name in self.slots:
            self.slots[name].__set__(record, value)
        else:
            object.__getattribute__(record, "__dict__")[name] = value


def layout_of(value: object) -> Layout | None:
    """Return the layout of an instance of a dataclass, an attrs class or a pydantic model; None for any other value."""
    cls: Any = type(value)
    return _layout_of_class(cls)


@lru_cache(1024)
def _layout_of_class(cls: type) -> Layout | None:
    try:
        if not is_record(cls):
            return None
        fields = fields_of(cls)
    except Exception:  # noqa: BLE001  # a metaclass may answer to any name, or raise anything
        return None

    defaults = {}
    generated = set()
    for field in sorted(fields, key=lambda field: field.name):
        if field.factory is None:
            defaults[field.name] = field.default
        elif field.factory in _EMPTY_FACTORIES:
            defaults[field.name] = field.factory()
        else:
            defaults[field.name] = MISSING
            generated.add(field.name)

    members: dict[str, object] = {}
    for base in reversed(cls.__mro__):
        members.update(vars(base))
    slots = {
        name: member
        for name, member in members.items()
        if type(member) is MemberDescriptorType and not name.startswith("__")
    }
    return Layout(
        defaults,
        frozenset(generated),
        slots,
        "__dict__" in members,
        "__copy__" in members,
        "__del__" in members,
        is_message(cls),
    )

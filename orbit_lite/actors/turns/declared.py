"""A collection as its actor's class declares it: how its keys and values become bytes, and what its header says.

A value is saved like a state with the one field `value`, so it follows the same laws when its class changes. The header
of a collection's space is a JSON array:

    ["list", first, end]            the positions of the oldest item and of the next one. They are its keys, too.
    ["dict", key type, sample]      the annotation of the keys, and their kinds in hex; see `without_key`
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Annotated, Any, get_args, get_origin

from orbit_lite._base.caches import cached_property
from orbit_lite.actors.model.limits import LONGEST_ROW_KEY
from orbit_lite.actors.state import BadState, StateType, as_field
from orbit_lite.actors.store.keys import Keys, has_kinds, keys_of, value_of
from orbit_lite.actors.values.base import refused
from orbit_lite.actors.values.build import conversion_of
from orbit_lite.actors.values.fields import fields_of, hint_of, is_record
from orbit_lite.actors.values.forms import Form, form_of
from orbit_lite.actors.values.hints import prepared
from orbit_lite.actors.values.plain import Misfit, name_of
from orbit_lite.actors.values.record import Upgrade, upgraded
from orbit_lite.errors import ConfigurationError, SerializationError, quote

#: The most bytes of the sample key in a header. Only the first byte of a longer key is saved there.
_LONGEST_SAMPLE = 200


class Misuse(BadState, TypeError):
    """Raised if a program uses a feature of actors wrongly.

    The message says what to write instead. It is also sent to the actor's caller.
    """


def key_of_position(position: int) -> bytes:
    """Return the row key of the list item at this position."""
    return position.to_bytes(8)


def position_of_key(key: bytes) -> int:
    """Return the position of the list item with this row key."""
    return int.from_bytes(key)


def list_header(first: int, end: int) -> bytes:
    """Return the header (the saved metadata) of a durable list whose items are at `range(first, end)`."""
    return b'["list",%d,%d]' % (first, end)


def positions_in(header: bytes) -> range:
    """Return the range of item positions that a durable list's header (its saved metadata) records."""
    return range(*map(int, header[:-1].split(b",")[1:])) if header else range(0)


@dataclass(frozen=True, eq=False)
class Declared:
    """The declaration of one `DurableDict` or `DurableList` in an actor's class.

    Its annotation is read on first use, because it may name classes that are defined later.

    Attributes:
        owner: the actor's class.
        name: the name of the attribute.
        space: the name under which the collection is saved.
        kind: "dict" or "list".
        spaces: the saved names of all collections of the class.
        upgrades: functions that migrate the JSON of older values.
        hint: the collection's type, if the attribute has no annotation.
        slot: the slot that the class had under this name, if any.
    """

    owner: type
    name: str
    space: str
    kind: str
    spaces: Sequence[str]
    upgrades: Sequence[Upgrade] = ()
    hint: Any = None
    slot: Any = None

    @cached_property
    def _arguments(self) -> tuple[Any, Any]:
        return self._key_and_value(hint_of(self.owner, self.name, self.hint))

    @property
    def value_hint(self) -> Any:
        """The annotated type of the collection's values."""
        return self._arguments[1]

    @cached_property
    def _constrained(self) -> tuple[Any, Any]:
        hint = hint_of(self.owner, self.name, self.hint, include_extras=True)
        key, value = self._key_and_value(hint)
        return prepared(key), prepared(value, self.owner.__module__)

    @cached_property
    def _key_form(self) -> Form | None:
        return None if self._constrained[0] == self._arguments[0] else form_of(self._constrained[0])

    def encode_new(self, key: object) -> bytes:
        """Return the bytes of a key that the program is setting in a durable dict.

        Unlike `encode`, this also checks the constraints in the key's type annotation. Raises BadState if the key is
        invalid.
        """
        if self._key_form is not None:
            try:
                self._key_form.dump(key, f"a key of `{self.name}`")
            except SerializationError as error:
                raise BadState(error.message) from error
        return self.encode(key)

    @staticmethod
    def _key_and_value(hint: Any) -> tuple[Any, Any]:
        while get_origin(hint) is Annotated or not isinstance(get_origin(hint) or hint, type):  # Final
            hint = get_args(hint)[0]
        arguments = get_args(hint)
        key, value = (str, *arguments)[-2:] if arguments else (str, Any)
        return key, value

    @cached_property
    def keys(self) -> Keys:
        """The object that converts a dict's keys to bytes and back.

        Raises ConfigurationError if keys of the annotated type cannot be saved.
        """
        return keys_of(self._arguments[0])

    @cached_property
    def values(self) -> StateType:
        """The `StateType` that encodes and decodes the collection's values. Raises ConfigurationError."""
        annotation = self._arguments[1]
        cls = get_origin(annotation) or annotation
        names = [field.name for field in fields_of(cls)] if is_record(cls) else None
        return StateType(
            cls if is_record(cls) else object,
            object,
            as_field("value", conversion_of(self._constrained[1], "item")),
            tuple(self.upgrades),
            name=f"a value of `{self.name}`",
            upgrades_in=f"`{self.name}: … = Durable{self.kind.title()}(upgrades=[…])`",
            upgraded=partial(_upgraded, names),
        )

    def check(self) -> None:
        """Raise ConfigurationError if keys or values of the annotated types cannot be saved."""
        _ = self._arguments
        try:
            _ = self.keys, self.values
        except ConfigurationError as error:
            raise ConfigurationError(f"{self.owner.__name__}.{self.name}: {error.message}") from error

    # ------------------------------------------------------------ keys

    def encode(self, key: object, *, is_prefix: bool = False) -> bytes:
        """Return the bytes of a dict's key. Raises BadState if the key has the wrong type or is too long.

        With `is_prefix`, return the bytes with which all keys of this prefix begin.
        """
        try:
            data = self.keys.prefix(key) if is_prefix else self.keys.encode(key)
            if len(data) > LONGEST_ROW_KEY:
                raise Misfit(f"has {len(data):,} bytes, which is past the limit of {LONGEST_ROW_KEY:,}")
        except Misfit as error:
            raise BadState(refused(f"a key of `{self.name}`", error).message) from error
        return data

    def decode(self, key: bytes) -> Any:
        """Return the dict key or list position that a saved row key stands for. Raises BadState."""
        try:
            return position_of_key(key) if self.kind == "list" else self.keys.decode(key)
        except Misfit as error:
            raise BadState(refused(f"a saved key of `{self.name}`", error).message) from error

    def row_name(self, key: bytes) -> str:
        """Return the expression by which a program names a row, such as `self.orders['a']`, for messages."""
        return f"self.{self.name}[{quote(repr(self.decode(key)), 80)}]"

    # ------------------------------------------------------------ headers

    @cached_property
    def _key_type(self) -> str:
        return name_of(self._arguments[0])[:60]

    def dict_header(self, key: bytes) -> bytes:
        """Return the header (the saved metadata) of a durable dict whose first key is `key`.

        The header names the annotated type of the keys, and contains `key` as a sample. If the annotation changes
        later, `check_header` uses the sample to test whether the saved keys can still be read.
        """
        sample = key if len(key) <= _LONGEST_SAMPLE else key[:1]
        return json.dumps(["dict", self._key_type, sample.hex()], ensure_ascii=False).encode()

    @cached_property
    def _usual_start(self) -> bytes:
        return b'["list",' if self.kind == "list" else self.dict_header(b"").removesuffix(b'""]')

    def check_header(self, header: bytes) -> None:
        """Raise BadState if a saved header shows another kind of collection, or keys that today's type cannot read."""
        if not header or header.startswith(self._usual_start) or header in self._readable:
            return
        kind, key_type, sample = json.loads(header)
        if kind != self.kind:
            raise self._changed(f"as a Durable{kind.title()}")
        key = bytes.fromhex(sample)
        if key[:1] not in self.keys.kinds or (key[1:] and not has_kinds(self._arguments[0], value_of(key))):
            raise self._changed(f"with keys of {key_type}, which {self._key_type} does not read")
        self._readable.append(header)

    @cached_property
    def _readable(self) -> deque[bytes]:
        """A cache of the saved headers whose key type differs from today's, but which `check_header` has accepted."""
        return deque(maxlen=16)

    def _changed(self, how: str) -> BadState:
        return BadState(
            f"`{self.name}` was saved {how}. Give the new collection another name and copy the old one into it, or "
            f"discard the old one with `self.{self.name}.clear()`"
        )


def _upgraded(names: Sequence[str] | None, fields: dict[str, Any], upgrade: Upgrade) -> dict[str, Any]:
    """Migrate a saved value of a collection with the user's upgrade function, and return it as {"value": ...}.

    Args:
        names: the field names of the value's class in the running code, or None if the values have no fields.
        fields: the saved JSON, in the form {"value": ...}.
        upgrade: the user's function. It gets the value without that wrapper.
    """
    value = fields["value"]
    if names is not None and isinstance(value, dict):
        return {"value": upgraded(value, upgrade, names)}

    def replace_value(fields: dict[str, Any]) -> None:
        if (result := upgrade(value)) is not None:
            fields["value"] = result

    replace_value.__name__ = getattr(upgrade, "__name__", "")
    return upgraded(fields, replace_value, ())

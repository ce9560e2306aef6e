"""Saves a message that is an actor's whole state, as protobuf's bytes.

If the actor declares upgrades, the bytes begin with their number, in a field that protobuf allows no schema to use.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from copy import deepcopy
from dataclasses import dataclass
from typing import Any

from orbit_lite.actors.values.base import RESULT, Run
from orbit_lite.actors.values.messages.oneofs import has_oneofs, with_first_members
from orbit_lite.actors.values.messages.protobuf_json import load_message
from orbit_lite.actors.values.messages.schema import fields_by_name, visit
from orbit_lite.actors.values.messages.upgrades import decoded_fields, restore_unknown
from orbit_lite.actors.values.record import Upgrade, upgraded
from orbit_lite.codec.binary import decode, encode
from orbit_lite.codec.plan import is_sent, plan_of, raw_state
from orbit_lite.model.json import parse_strictly

#: The tag of field 19,000 as a `fixed32`.
_UPGRADES_TAG = b"\xc5\xa3\x09"
_COUNT = re.compile(_UPGRADES_TAG + b"(....)", re.DOTALL)


@dataclass(frozen=True, slots=True)
class MessageStates:
    """Encodes and decodes the states of one message class."""

    cls: Any

    def encode(self, message: Any, upgrades: int) -> bytes:
        """Return the record of a message that has had this many upgrades."""
        data = encode(message)
        if not upgrades and message._unknown_fields and data.startswith((_UPGRADES_TAG, b"{")):
            return _UPGRADES_TAG + bytes(4) + data  # or a caller's unknown field would pass for a count, or for JSON
        return self.header(upgrades) + data

    def header(self, upgrades: int) -> bytes:
        """Return the bytes that record a number of upgrades. They are the whole record of an empty message."""
        return _UPGRADES_TAG + upgrades.to_bytes(4, "little") if upgrades else b""

    def upgrades_in(self, record: bytes) -> int | None:
        """Return how many upgrades a record of `encode` has had, or None if the record is JSON."""
        if record.startswith(b"{"):  # as the bytes of a group with the number 15 do
            try:
                parse_strictly(record)
            except ValueError:
                return 0
            return None
        count = _COUNT.match(record)
        return 0 if count is None else int.from_bytes(count[1], "little")

    def decode(self, record: bytes, upgrades: Sequence[Upgrade]) -> Any:
        """Return the message in a record of `encode`, after these upgrades. Raises Misfit or SerializationError."""
        count = _COUNT.match(record)
        data = record if count is None else record[count.end() :]
        message = decode(self.cls, data)
        if has_oneofs(self.cls) and len(encode(message)) != len(data):  # the decoder has dropped something
            message = decode(self.cls, with_first_members(self.cls, data))
        if not upgrades:
            return message
        before = decoded_fields(message)
        after = deepcopy(before)
        for upgrade in upgrades:
            after = upgraded(after, upgrade, fields_by_name(self.cls))
        changed = load_message(self.cls, after, Run(RESULT))
        visit(changed, after, restore_unknown)
        # JSON has no room for the fields that a class lacks, so all that is unchanged comes from the bytes.
        raw_state(changed)["_unknown_fields"] = message._unknown_fields
        for field in plan_of(self.cls).fields:
            value = raw_state(message).get(field.name)
            if is_sent(field, value) and field.name in after and before[field.name] == after[field.name]:
                raw_state(changed)[field.name] = value
        return changed

    def is_in_oneof(self, name: str) -> bool:
        return fields_by_name(self.cls)[name].oneof is not None

    def without(self, saved: dict[str, Any], given: dict[str, Any]) -> dict[str, Any]:
        """Return a message's JSON without the fields that `given` has, under any of their names."""
        fields = fields_by_name(self.cls)
        replaced = [fields[name] for name in given if name in fields]
        return {name: item for name, item in saved.items() if fields.get(name) not in replaced}

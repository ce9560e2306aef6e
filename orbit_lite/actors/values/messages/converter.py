"""The converter of a message class."""

from __future__ import annotations

from typing import Any

from orbit_lite.actors.model.unknown_fields import has_unknown, unknown_of
from orbit_lite.actors.values.base import Converter, Run, misfit
from orbit_lite.actors.values.changes.upgrades import owners_of, upgrading
from orbit_lite.actors.values.messages.protobuf_json import dump_message, load_message
from orbit_lite.actors.values.messages.saved_forms import BuildDataclass, SavedForms
from orbit_lite.actors.values.messages.unknown_bytes import add_unknown_bytes
from orbit_lite.actors.values.messages.upgrades import fields_for_upgrades


def of_message(cls: type, build_dataclass: BuildDataclass, *, is_adapting: bool) -> Converter:
    """Return the converter of a protobuf message.

    Args:
        build_dataclass: Builds the reader of the form that release 0.9.0 has saved.
        is_adapting: Whether loading applies the class's upgrade functions.
    """
    saved = SavedForms(cls, build_dataclass)
    owners = owners_of(cls)

    def load_saved(value: Any, run: Run) -> Any:
        message = saved.load(value, run)
        may_be_upgraded = is_adapting or run.has_generated  # then the notes may have moved
        if unknown_of(value) is not None or (may_be_upgraded and has_unknown(value)):
            add_unknown_bytes(message, value, run)
        return message

    load_upgraded = upgrading(cls, load_saved)

    def dump(value: Any, run: Run) -> Any:
        if not isinstance(value, cls):
            raise misfit(cls, value)
        return dump_message(value, run)

    def load(value: Any, run: Run) -> Any:
        if not run.is_earlier:
            message = load_message(cls, value, run)
            if type(value) is not dict and unknown_of(value) is not None:
                add_unknown_bytes(message, value, run)
            return message
        if is_adapting and owners and value is not run.upgraded:
            return load_upgraded(fields_for_upgrades(cls, value), run)
        return load_saved(value, run)

    return Converter(dump, load, cls)

"""Reads the messages that release 0.9.0 has saved as plain dataclasses.

A process of that release used protobuf's forms only if it had imported the client. So saved JSON has three forms:

    protobuf's    {"holderName": "Ada", "body": {"gift": true}}
    a dataclass   {"holder_name": "Ada", "body": {"fields": {"gift": {"bool_value": true, …}}}}
    both          {"holder_name": "", "body": {"fields": {}, "gift": true}, "holderName": "Ada"}

The third form is the first, read as a dataclass and saved again: a dataclass keeps the names that it does not know.

Only a Struct or a Value can fit two forms with different meanings. The stamp decides, since the stamp of a dataclass
also names the types of its fields.
"""

from __future__ import annotations

from collections.abc import Callable, Set
from contextlib import suppress
from typing import Any

import betterproto.lib.google.protobuf as pb

from orbit_lite._base.caches import cached_property
from orbit_lite.actors.values.base import Load, Run, Trial, placed
from orbit_lite.actors.values.changes.stamps import BLANK, DATACLASS_STRUCT
from orbit_lite.actors.values.changes.unknown import UNKNOWN
from orbit_lite.actors.values.messages.changes import TwoReadings, adapted
from orbit_lite.actors.values.messages.oneofs import with_single_members
from orbit_lite.actors.values.messages.protobuf_json import load_message
from orbit_lite.actors.values.messages.renames import note_unknown, with_todays_names
from orbit_lite.actors.values.messages.schema import fields_by_name, is_well_known, load_exactly
from orbit_lite.actors.values.notes import parts_of
from orbit_lite.actors.values.plain import Misfit
from orbit_lite.codec._json.messages import JsonError
from orbit_lite.codec._json.tables import origin_of
from orbit_lite.codec.binary import encode
from orbit_lite.codec.plan import is_sent, plan_of, raw_state
from orbit_lite.errors import ConfigurationError, quote

#: Builds the reader of a message class as a dataclass. Also returns the words that only its fields give to a stamp.
BuildDataclass = Callable[[Any], tuple[Load, Set[str]]]


class SavedForms:
    """Reads the saved messages of one class, in whichever form they are."""

    def __init__(self, cls: type, build_dataclass: BuildDataclass) -> None:
        self._cls = cls
        self._build_dataclass = build_dataclass

    @cached_property
    def _dataclass(self) -> tuple[Load, Set[str]]:
        try:
            return self._build_dataclass(self._cls)
        except ConfigurationError:  # so release 0.9.0 could not save the class as a dataclass
            return self._load_protobuf, frozenset()

    def _load_protobuf(self, value: Any, run: Run) -> Any:
        value = adapted(self._cls, value, run, lambda cls: self._build_dataclass(cls)[0])
        return load_message(self._cls, value, run)

    def _load_dataclass(self, value: Any, run: Run) -> Any:
        message = self._dataclass[0](value, run)
        encode(message)  # a dataclass took more, such as a time without a zone
        return message

    def load(self, value: Any, run: Run) -> Any:
        """Return the message for saved JSON. Raises Misfit or SerializationError."""
        words = (run.stamp or BLANK).split("-")
        dataclass_words = self._dataclass[1]
        if not dataclass_words.isdisjoint(words):
            if DATACLASS_STRUCT in words or BLANK in words:
                return self._load_dataclass(value, run)
            # The word may also come from a dataclass that had the message's name.
            return _either(self._load_dataclass, self._load_protobuf, value, run)
        if (
            DATACLASS_STRUCT in dataclass_words
            and BLANK in words
            and not run.has_protobuf_json
            and _has_key_of_struct(value)
        ):
            self._refuse_two_readings(value, run)
        with suppress(JsonError):
            return load_exactly(self._cls, value)
        return _either(self._load_protobuf, self._load_dataclass, value, run)

    def _refuse_two_readings(self, value: Any, run: Run) -> None:
        as_protobuf = _try(self._load_protobuf, value, run)
        as_dataclass = _try(self._load_dataclass, value, run)
        if isinstance(as_dataclass.error, TwoReadings):
            raise as_dataclass.error
        if not (as_protobuf.error or as_dataclass.error) and encode(as_protobuf.made) != encode(as_dataclass.made):
            problem = "has a Struct with a key `fields`, or a Struct that release 0.9.0 saved, and no stamp says which"
            raise TwoReadings.because(problem)


def _try(load: Load, value: Any, run: Run) -> Trial:
    """Return a trial that `run` does not cache, since a state's `run` lives as long as its actor is active."""
    Trial.of(load, value, run)
    return run.trials.pop((load, id(value)))


def _either(likely: Load, other: Load, value: Any, run: Run) -> Any:
    """Read JSON in the likely form, or else in the other form. If neither fits, raise the likely form's error."""
    trials = []
    for load in (likely, other):
        trial = _try(load, value, run)
        if trial.error is None or isinstance(trial.error, TwoReadings):
            return trial.accept(run)
        trials.append(trial)
    return trials[0].accept(run)


def _has_key_of_struct(value: Any) -> bool:
    """Return whether JSON has a key that a Struct or a Value always has as a dataclass."""
    return any(path[-1:] in (("fields",), ("null_value",)) for path, _ in parts_of(value))


def with_both_spellings(cls: Any, load_dataclass: Load) -> Load:
    """Wrap the reader of a message as a dataclass, so that it also takes the members that are protobuf's JSON."""

    def load(value: Any, run: Run) -> Any:
        if not isinstance(value, dict):
            return load_message(cls, value, run)
        saved = value
        if not is_well_known(cls):
            saved = _with_python_names(cls, with_todays_names(cls, value))
            value = with_single_members(cls, saved, run, is_dataclass=True)
        own, protobuf = _split(cls, value)
        if not own:
            return load_message(cls, value, run)
        has_generated = run.has_generated
        message = load_dataclass(own, run)
        run.has_generated = has_generated  # a message's defaults are constant
        unknown = raw_state(message).pop(UNKNOWN, None)  # `run` keeps them
        if unknown:
            run.gaps.pop()  # the reader of dataclasses does not know the reserved names
            note_unknown(cls, unknown, saved, run, is_whole=True)
        if protobuf:
            _merge(message, load_message(cls, protobuf, run))
        return message

    return load


def _with_python_names(cls: Any, value: dict[str, Any]) -> dict[str, Any]:
    """Rename the members whose earlier name in Python is now only a `json_name`, as a name of one word is."""
    names = {
        field.json_name: field.name
        for field in plan_of(cls).fields
        if field.name not in value and field.json_name.islower() and field.json_name != field.proto_name
    }
    return {names.get(name, name): item for name, item in value.items()}


def _split(cls: Any, value: dict[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the members of a JSON object that a dataclass wrote, and the members that are protobuf's JSON."""
    names = {field.name for field in plan_of(cls).fields}
    if not is_well_known(cls):
        names = value.keys() - (fields_by_name(cls).keys() - names)
    elif not names <= value.keys() or (origin_of(cls) is pb.Struct and not _has_saved_values(value["fields"])):
        return {}, value
    elif origin_of(cls) is pb.Any and "@type" in value and value["value"] and not value["type_url"]:
        names.remove("value")  # it is a field of the packed message
    own = {name: item for name, item in value.items() if name in names}
    return own, {name: item for name, item in value.items() if name not in names}


def _has_saved_values(fields: Any) -> bool:
    """Return whether a Struct's member `fields` is a map of Values that were saved as dataclasses."""
    kinds = {field.name for field in plan_of(pb.Value).fields}
    if not isinstance(fields, dict) or not all(
        isinstance(item, dict) and item.keys() >= kinds for item in fields.values()
    ):
        return False
    if any(item.keys() > kinds for item in fields.values()):
        raise TwoReadings.because("is a Struct whose key `fields` release 0.9.0 has misread")
    return True


def _merge(message: Any, earlier: Any) -> None:
    """Copy the fields that release 0.9.0 has overlooked into the message that it has saved."""
    plan = plan_of(type(message))
    if origin_of(plan.cls) is pb.Struct:
        for key, value in earlier.fields.items():
            if message.fields.setdefault(key, value) != value:
                raise _conflict(key, value, message.fields[key])
        return
    blank, _ = plan.new()
    for field in plan.fields:
        value = raw_state(earlier).get(field.name)
        if not is_sent(field, value):
            continue
        name = (field.oneof and message._group_current[field.oneof]) or field.name
        later = getattr(message, name, None)
        if later != getattr(blank, name, None) and (name != field.name or later != value):
            raise _conflict(field.oneof or name, value, later)
        setattr(message, field.name, value)


def _conflict(name: str, earlier: object, later: object) -> Misfit:
    values = f"{quote(repr(earlier), 110)}, which release 0.9.0 overlooked, and {quote(repr(later), 110)}"
    return placed(TwoReadings.because(f"has two values: {values}"), f".{name}")

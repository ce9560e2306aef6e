"""Replaces fields of a saved state, for `orbit-lite actors set`. It does no I/O."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from orbit_lite.actors.model.unknown_fields import with_unknown_of
from orbit_lite.actors.state import BadState, StateCodec, StateType
from orbit_lite.actors.values.base import ARGUMENT, STATE, Run, refused
from orbit_lite.actors.values.fields import fields_of
from orbit_lite.actors.values.plain import Misfit
from orbit_lite.actors.values.record import UPGRADES, pack
from orbit_lite.config import suggestion
from orbit_lite.errors import OrbitError, ParseError, quote


def with_fields(states: StateType, record: bytes | None, given: dict[str, Any]) -> bytes:
    """Return an actor's stored state with some fields replaced. Raises OrbitError.

    The old state need not load, because the new fields may repair it.

    Args:
        record: the stored state. None builds the state from `given` alone.
        given: the new JSON values, by the field names of the current class.
    """
    form, message = states.form, states.message
    if message is not None:
        saved = {} if record is None else form.dump(states.load(record), Run(STATE))
        edited = with_unknown_of(saved, message.without(saved, given) | given)
        return states.dump(form.load(edited, Run(ARGUMENT)))
    given, upgrades, old = dict(given), len(states.upgrades), StateCodec(states)
    if given.pop(UPGRADES, upgrades) != upgrades:
        raise ParseError(f"leave out {UPGRADES}, and give the fields as today's class has them")
    saved_codec = StateCodec(states)
    is_current = False
    with suppress(OrbitError):  # its stamp would not hold for the given fields, so bring it up to date first
        record = record and saved_codec.write(saved_codec.begin(record, None)[0], record)
        is_current = True
    try:
        fields = {} if record is None else old._fields(record)
    except Misfit as error:
        raise BadState(f"{refused('the saved state', error).message}: give the whole state, with --replace") from error
    try:
        merged = pack(fields | given, upgrades, old._run)
        new = StateCodec(states)
        new._run.is_checking = True  # only the violations of the saved state may stay
        new._run.has_protobuf_json = is_current
        new._run.violations = saved_codec._run.violations
        state = new._load(form, new._fields(merged))
    except Exception as error:  # the constructors of users' classes may raise anything
        raise BadState(refused("the state", error).message) from error
    if new.has_unknown:  # a class keeps such fields, so a misspelt name would change nothing
        names = [field.name for field in fields_of(states.cls)]
        if wrong := sorted(given.keys() - names - fields.keys()):
            raise ParseError(f"{states.cls.__name__} has no field {quote(wrong[0])!r}{suggestion(wrong[0], names)}")
        if not _may_have_unknown(states, record):
            raise ParseError(f"a value has a field that its class in {states.cls.__name__} lacks: check the names")
    return new.write(state, None)


def _may_have_unknown(states: StateType, record: bytes | None) -> bool:
    if record is None:
        return False
    with suppress(OrbitError):
        (codec := StateCodec(states)).read(record)
        return codec.has_unknown
    return True

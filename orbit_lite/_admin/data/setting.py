"""Makes the state that `actors set` saves. The actor's class checks it, as if a method had written it."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from orbit_lite._actors.state import BadState, StateCodec, StateType
from orbit_lite._values.base import refused
from orbit_lite._values.build import Conversion
from orbit_lite._values.fields import fields_of
from orbit_lite._values.plain import Misfit
from orbit_lite._values.record import UPGRADES, pack
from orbit_lite.config import suggestion
from orbit_lite.errors import OrbitError, ParseError, quote

__all__ = ["with_fields"]


def with_fields(states: StateType, record: bytes | None, given: dict[str, Any]) -> bytes:
    """Return a record with these fields, as today's class names them. record: None to replace all. Raises OrbitError.

    The record itself need not load: the fields may be what repairs it.
    """
    if not isinstance(form := states.form, Conversion):
        saved: Any = {} if record is None else form.to_json(states.load(record))
        return form.encode(form.from_json(states.cls, saved | given))
    given, upgrades, old = dict(given), len(states.upgrades), StateCodec(states)
    if given.pop(UPGRADES, upgrades) != upgrades:
        raise ParseError(f"leave out {UPGRADES}, and give the fields as today's class has them")
    try:
        fields = {} if record is None else old._fields(record)
    except Misfit as error:
        raise BadState(f"{refused('the saved state', error).message}: give the whole state, with --replace") from error
    try:
        merged = pack(fields | given, upgrades, old._run)
        new = StateCodec(states)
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

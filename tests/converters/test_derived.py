"""Derived converters bring every field back, and refuse a dataclass that does not fit its message."""

from __future__ import annotations

import dataclasses
import importlib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import get_args, get_origin, get_type_hints

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import orbit_lite
from orbit_lite import codec
from orbit_lite.actors.queries.query import Condition
from orbit_lite.actors.wire import questions
from orbit_lite.converters import VoteResponseConverter
from orbit_lite.converters.derived import Converter, Field, Pairing
from orbit_lite.converters.forms import quoted
from orbit_lite.errors import ConversionError
from orbit_lite.model import AddressableReference, NodeId, NodeInfo, Resolution, StringKey, VoteResponse
from orbit_lite.model.records import Change
from orbit_lite.model.rows import Question
from orbit_lite.raft import SnapshotMeta
from orbit_lite.telemetry import Sample
from orbit_lite.testing import strategies
from orbit_proto.orbit import lite
from tests.helpers.programs import run_python

WORDS = st.text("abcé", min_size=1, max_size=5)
NUMBERS = st.integers(1, 1 << 20)
ACTORS = st.builds(AddressableReference, st.just("Account"), WORDS.map(StringKey))
#: Values that every form keeps as they are: whole milliseconds, printable texts.
BY_TYPE = {
    str: WORDS,
    int: NUMBERS,
    float: NUMBERS.map(lambda milliseconds: milliseconds / 1000),
    AddressableReference: ACTORS,
    Change: st.builds(Change, ACTORS, NUMBERS, NUMBERS, NUMBERS, st.binary()),
    Condition: st.builds(Condition, WORDS, WORDS, key=st.binary()) | st.builds(Condition, WORDS, json=WORDS),
    NodeId: strategies.node_ids(),
    NodeInfo: strategies.node_infos(),
    Resolution: st.builds(Resolution, st.just("id"), st.booleans(), WORDS, WORDS, NUMBERS),
    Sample: st.builds(Sample, WORDS, NUMBERS, st.dictionaries(WORDS, WORDS, max_size=2)),
    SnapshotMeta: strategies.snapshot_metas(),
}
BY_FIELD = {"id": st.just("id"), "address": st.just("http://node:1")}


def values_of(hint):
    """Draw a value with all its fields, also those that have a default."""
    origin, parts = get_origin(hint), get_args(hint)
    if hint in BY_TYPE:
        return BY_TYPE[hint]
    if dataclasses.is_dataclass(hint):
        hints, names = get_type_hints(hint), [field.name for field in dataclasses.fields(hint)]
        return st.builds(hint, **{name: BY_FIELD.get(name, values_of(hints[name])) for name in names})
    if origin is Mapping:
        return st.dictionaries(*map(values_of, parts), max_size=2)
    if origin is tuple and ... not in parts:
        return st.tuples(*map(values_of, parts))
    if origin in (tuple, frozenset, Sequence):
        return st.lists(values_of(parts[0]), min_size=1, max_size=2).map(list if origin is Sequence else origin)
    return st.one_of(*map(values_of, parts)) if parts else st.from_type(hint)


def own_converters():
    """Yield each converter of an orbit.lite message in the library. test_wire.py has those of Orbit-RS's."""
    root = Path(orbit_lite.__file__).parent
    for path in sorted(root.rglob("*.py")):
        if b"(Converter[" in path.read_bytes():
            importlib.import_module(".".join(path.relative_to(root.parent).with_suffix("").parts))
    for converter in sorted(Converter.__subclasses__(), key=lambda cls: cls.__name__):
        kind, message = get_args(converter.__orig_bases__[0])
        if message.__module__ == lite.__name__:
            yield pytest.param(converter, kind, id=converter.__name__)


def sent(message):
    return codec.decode(type(message), codec.encode(message))


@pytest.mark.parametrize(("converter", "kind"), list(own_converters()))
@settings(max_examples=10)
@given(data=st.data())
def test_a_value_comes_back_with_all_its_fields(converter, kind, data):
    value = data.draw(values_of(kind))
    assert converter.from_proto(sent(converter.to_proto(value))) == value


@given(values_of(Question))
def test_a_question_comes_back_with_all_its_fields(question):
    assert questions.question_from_proto(sent(questions.question_to_proto(question))) == question


@pytest.mark.parametrize(
    ("fields", "rules", "problem"),
    [
        ({"rate": int}, {}, "RebalanceRequest.include has no partner"),
        ({"rate": int, "include": Sequence[str], "more": int}, {}, "Value.more has no partner"),
        ({"rate": int, "include": Sequence[str]}, {"rat": Field()}, "rat has no partner"),
        ({"rate": int, "again": int}, {"again": Field("rate")}, "Value.again has no partner"),
        ({"rate": float}, {}, "nothing converts Value.rate to int"),
        ({"rate": int | None}, {}, "only one of Value.rate and its partner is optional"),
        ({"include": str}, {}, "only one of Value.include and its partner is a list"),
    ],
)
def test_a_dataclass_that_does_not_fit_its_message_is_refused(fields, rules, problem):
    with pytest.raises(TypeError, match=problem):
        Pairing(dataclasses.make_dataclass("Value", fields.items()), lite.RebalanceRequest, rules)


def test_the_limits_and_the_form_of_a_list_apply_to_its_items():
    kind = dataclasses.make_dataclass("Value", [("include", tuple[str, ...])])
    pairing = Pairing(kind, lite.RebalanceRequest, {"include": Field(longest=2)}, unused=["rate"], text=quoted())
    assert pairing.read(lite.RebalanceRequest(include=["a\n"])) == kind(("a\\n",))
    with pytest.raises(ConversionError, match=r"include\[1\]: 3 characters"):
        pairing.read(lite.RebalanceRequest(include=["a", "abc"]))


def test_a_program_may_still_subclass_a_converter():
    class Mine(VoteResponseConverter):
        pass

    vote = VoteResponse(1, True, NodeId("a"))
    assert Mine().from_proto(proto=Mine.to_proto(value=vote)) == vote


@pytest.mark.slow
def test_a_converter_finds_those_of_its_fields_in_a_process_that_has_not_imported_them():
    program = "from orbit_lite.node.admin.status.reports import NodeViewConverter; NodeViewConverter._pairing()"
    run_python("-c", program)

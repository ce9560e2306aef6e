"""JSON has several compiled forms: values and text, for narrow classes and for wide ones. All give the same results."""

import json
import random
import re
from datetime import UTC, datetime, timedelta
from decimal import Decimal

import pytest

from orbit_lite.codec import compile as compiler
from orbit_lite.codec import decode
from orbit_lite.codec._json import source
from orbit_lite.codec._json.messages import known_class
from orbit_lite.codec._json.tables import MOST_FIELDS
from orbit_lite.codec._json.writer import Writer
from orbit_lite.codec.json import JsonError, from_json, to_json
from orbit_lite.codec.plan import plan_of
from orbit_lite.errors import SerializationError
from tests.helpers.tracing import counted_lines

json_format = pytest.importorskip("google.protobuf.json_format", reason="the oracle of these tests")

KINDS = [
    *("string", "bytes", "bool", "int32", "uint32", "sint64", "fixed64", "float", "double", "Colour", "Flat"),
    *(f"google.protobuf.{name}" for name in ("Timestamp", "Duration", "Int64Value", "Value")),
]
FORMS = {"one": "{}", "maybe": "optional {}", "many": "repeated {}", "named": "map<string, {}>"}
HEAD = """
syntax = "proto3";
package forms;
import "google/protobuf/duration.proto";
import "google/protobuf/struct.proto";
import "google/protobuf/timestamp.proto";
import "google/protobuf/wrappers.proto";
enum Colour { COLOUR_NONE = 0; COLOUR_RED = 1; }
message Flat { string text = 1; optional int32 count = 2; Colour colour = 3; float ratio = 4; }
"""
PYTHON_VALUES = [
    *(None, True, False, 0, 1, 77, -1, 2**30, 2**31, 2**63, 0.0, -0.0, 1.5, 1e-60, 1e39, float("nan"), Decimal(2)),
    *(
        "",
        "a",
        "Tromsø",
        '"\\\n',
        "\ud800",
        b"",
        b"a",
        timedelta(0),
        datetime(1970, 1, 1, tzinfo=UTC),
        (),
        (1,),
        [],
        {},
    ),
]
JSON_VALUES = [
    *(None, True, False, 0, 1, 77, -1, 2**31, 1.5, "", "a", "7", "ø", "\ud800", "COLOUR_RED", "1s", "NaN", [], {}),
    *("2024-05-17T08:30:00Z", {"count": 0}, {"other": 1}),
]


def declare(name, kind, padding):
    """Return a message with a field of this kind in each form, and with `padding` further fields."""
    fields = [f"{form.format(kind)} {label}_field = {number};" for number, (label, form) in enumerate(FORMS.items(), 1)]
    fields.append(f"oneof choice {{ {kind} this_one = 5; int32 that_one = 6; }} map<int32, {kind}> numbered = 7;")
    fields += [f"string pad{number} = {100 + number};" for number in range(padding)]
    return f"message {name} {{ {' '.join(fields)} }}"


@pytest.fixture(scope="module")
def made(make, nullable):
    narrow = [declare(f"Narrow{at}", kind, 0) for at, kind in enumerate(KINDS)]
    wide = [declare(f"Wide{at}", kind, MOST_FIELDS) for at, kind in enumerate(KINDS)]
    return make(HEAD + "\n".join([*narrow, *wide, declare("Huge", "string", 600)]), nullable=nullable)


def outcome(function, *arguments, **options):
    try:
        return ascii(function(*arguments, **options))
    except SerializationError as error:
        return type(error).__name__ + re.sub(r"Narrow|Wide|; (it has|did you mean).*", "", str(error))


def as_text(message):
    return json.dumps(to_json(message), ensure_ascii=False, separators=(",", ":")).encode()


def printed(message):
    return Writer(False, known_class, extensions=True).utf8(message)


def in_each_form(value, key):
    single = dict.fromkeys(("one_field", "maybe_field", "many_field", "named_field", "this_one"), value)
    return [*single.items(), ("many_field", [value, value]), ("named_field", {"ø": value}), ("numbered", {key: value})]


@pytest.mark.parametrize("at", range(len(KINDS)), ids=KINDS)
def test_google_agrees_with_narrow_and_wide_classes_and_their_text(made, at):
    for name in f"forms.Narrow{at}", f"forms.Wide{at}":
        for seed in range(3):
            theirs, cls = made.filled(name, seed), made.classes[name]
            message, says = decode(cls, theirs.SerializeToString()), json_format.MessageToDict(theirs)
            assert to_json(message) == says
            assert printed(message) == as_text(message)
            assert theirs.FromString(bytes(from_json(cls, says))) == theirs


@pytest.mark.parametrize("at", range(len(KINDS)), ids=KINDS)
def test_each_form_writes_a_good_or_bad_value_alike(made, at):
    narrow, wide, flat = (made.classes[f"forms.{name}"] for name in (f"Narrow{at}", f"Wide{at}", "Flat"))
    for value in [*PYTHON_VALUES, flat(), flat(text="ø", count=0, colour=77, ratio=1e-60)]:
        for name, given in in_each_form(value, 1):
            expected = outcome(as_text, narrow(**{name: given}))
            assert outcome(printed, narrow(**{name: given})) == expected
            assert outcome(as_text, wide(**{name: given})) == expected


@pytest.mark.parametrize("at", range(len(KINDS)), ids=KINDS)
def test_narrow_and_wide_classes_read_good_and_bad_values_alike(made, at):
    def read(name, tree, ignore_unknown):
        return vars(from_json(made.classes[f"forms.{name}{at}"], tree, ignore_unknown=ignore_unknown))

    draw = random.Random(at)
    others = [{}, {}, {"thatOne": 1}, {"oneField": None}, {"unknown": 1}]
    for value in JSON_VALUES:
        for name, given in in_each_form(value, "1"):
            arguments = draw.choice(others) | {name: given}, draw.random() < 0.3
            assert outcome(read, "Wide", *arguments) == outcome(read, "Narrow", *arguments)


@pytest.mark.parametrize("width", ["Narrow", "Wide"])
def test_an_error_counts_the_ignored_items_before_it(made, width):
    cls = made.classes[f"forms.{width}{KINDS.index('Colour')}"]
    assert from_json(cls, {"manyField": ["BLUE", 77, "COLOUR_RED"]}, ignore_unknown=True).many_field == [77, 1]
    with pytest.raises(JsonError, match=r"^\$\.manyField\[2\]: "):
        from_json(cls, {"manyField": ["BLUE", 1, True]}, ignore_unknown=True)


def test_a_wide_message_shows_its_fields_in_their_order(made):
    message = from_json(made.classes["forms.Huge"], {"pad9": "c", "thatOne": 0, "pad2": "b", "oneField": "a"})
    assert list(to_json(message)) == list(message.to_dict()) == ["oneField", "thatOne", "pad2", "pad9"]


def count_lines(operation):
    counts = []
    operation()
    with counted_lines(counts):
        operation()
    return counts[0]


@pytest.mark.parametrize("convert", [to_json, printed, lambda message: message.to_dict()])
def test_the_cost_of_a_wide_message_follows_what_it_holds(made, convert):
    wide, huge = (made.classes[f"forms.{name}"](this_one="a", pad3="b") for name in ("Wide0", "Huge"))
    assert count_lines(lambda: convert(huge)) == count_lines(lambda: convert(wide))


def test_the_first_use_of_a_wide_class_compiles_no_code_for_each_field(make, monkeypatch):
    cls = make(HEAD + declare("Huge", "string", 600)).classes["forms.Huge"]
    plan_of(cls)
    sources = []

    def compiled(function, text, names):
        sources.append(text)
        return compiler._compiled(function, text, names)

    monkeypatch.setattr(source, "_compiled", compiled)
    tree = {f"pad{number}": "a" for number in range(600)}
    assert to_json(from_json(cls, tree)) == tree
    assert 0 < sum(text.count("\n") for text in sources) < 100

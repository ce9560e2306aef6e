"""`==` and `deepcopy` give the same results in the first uses of a class and in its later ones."""

import copy
import dataclasses
import decimal
import itertools
import warnings
from datetime import UTC, datetime

import betterproto
import pytest

from orbit_lite._base.fast import FAST
from orbit_lite.codec import decode, encode, equality, rows
from orbit_lite.codec.compile import _compiled
from orbit_lite.codec.plan import plan_of
from orbit_lite.codec.well_known import NanoDatetime
from tests import needs
from tests.helpers.tracing import on_each_call

pytestmark = pytest.mark.pypy

SCHEMA = """syntax = "proto3";
import "google/protobuf/timestamp.proto";
import "google/protobuf/wrappers.proto";
enum Color { COLOR_UNSPECIFIED = 0; RED = 1; }
message Leaf { int32 size = 1; }
message Full {
  int64 count = 1; string name = 2; bool on = 3; float ratio = 4; double mean = 5; bytes data = 6; Color color = 7;
  optional int32 limit = 8; optional double level = 9; Leaf leaf = 10; Full next = 11;
  oneof how { string card = 12; Leaf voucher = 13; double cash = 14; }
  repeated int32 ids = 15; repeated double means = 16; repeated Leaf leaves = 17; repeated bytes blobs = 18;
  map<string, int32> totals = 19; map<string, double> scores = 20;
  google.protobuf.Timestamp at = 21; google.protobuf.DoubleValue wrapped = 22;
  string password = 23 [debug_redact = true];
}
message Files { map<string, bytes> files = 1; repeated Files folders = 2; }
message Row {
  int64 count = 1; double mean = 2; Color color = 3; optional int32 limit = 4; Leaf leaf = 5; repeated Leaf leaves = 6;
  map<string, int32> totals = 7; google.protobuf.Timestamp at = 8; oneof how { string card = 9; Leaf voucher = 10; }
}
message Link { Link next = 1; int32 size = 2; map<string, string> labels = 3; }
"""
OLD_SCHEMA = """syntax = "proto2";
message Old { optional int32 count = 1 [default = 3]; required Inner inner = 2; required int32 size = 3; }
message Inner { optional string name = 1; }
"""
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
ODD = [None, betterproto.PLACEHOLDER, 0, 0.0, False, "", (), decimal.Decimal("NaN")]


def compare_often(message):
    twin = copy.deepcopy(message)
    for _ in range(1000):
        assert message == twin


def make_busy(made):
    for name in "Full", "Old":
        message = decode(made.classes[name], made.filled(name, 1).SerializeToString())
        compare_often(message)
        if FAST and "__eq__" not in vars(type(message)):  # the loop is faster, but the results must be the same
            type(message).__eq__ = _compiled("__eq__", *equality._equality_source(plan_of(type(message))))
    compare_often(made.classes["Leaf"](1))
    compare_often(made.classes["Link"](size=1))
    return made


@pytest.fixture(scope="module")
def styles(make):
    """Classes whose messages have been compared often, by the value of `nullable`."""
    return {nullable: make_busy(make(SCHEMA, OLD_SCHEMA, nullable=nullable)) for nullable in (False, True)}


@pytest.fixture
def busy(styles, nullable):
    return styles[nullable]


def outcome(compare, *messages):
    try:
        return compare(*messages)
    except TypeError as error:  # for a number in a repeated field
        return str(error)


def values_of(made):
    """Return values for each field. Each call makes new objects."""
    leaf = made.classes["Leaf"]
    floats = [float("nan"), -0.0, float("0"), float("1.5"), 1e-50, 2e-50]
    leaves = [leaf(), leaf(0), leaf(1), decode(leaf, b"\xf8\x7f\x01")]
    lists = [[], [1], (1,), [1, 2]]
    return {
        **dict.fromkeys(["count", "color", "limit", "on", "size"], (1, 1.0, True, 3, 7000)),
        **dict.fromkeys(["name", "card", "password"], ("a", "b", b"")),
        **dict.fromkeys(["ratio", "mean", "level", "cash", "wrapped"], floats),
        **dict.fromkeys(["leaf", "voucher"], leaves),
        "inner": [made.classes["Inner"](), made.classes["Inner"]("")],
        "data": [b"", b"ab", bytearray(b"ab"), memoryview(b"ab").cast("H")],
        "ids": lists,
        "means": [*lists, *([value] for value in floats)],
        "leaves": [[], *([value] for value in leaves)],
        "blobs": [[], [b"ab"], [memoryview(b"ab").cast("H")]],
        "totals": [{}, {"a": 0}, {"a": 1}, {"b": 1}],
        "scores": [{}, *({"a": value} for value in floats)],
        "at": [EPOCH, EPOCH.replace(year=2030), NanoDatetime.from_nanoseconds(1)],
    }


def messages_with(made, cls, name):
    """Return a message for each value of one field, and those in which the field is unset, or was only read."""
    messages = [cls(), cls()]
    getattr(messages[1], name, None)
    for value in [*values_of(made)[name], *ODD]:
        messages.append(cls())
        setattr(messages[-1], name, value)
    return messages


@needs.fast_paths
def test_a_class_that_is_compared_often_gets_its_own_function(busy):
    assert "__eq__" in vars(busy.classes["Link"])
    assert "__eq__" not in vars(busy.classes["Files"])


@pytest.mark.parametrize("class_name", ["Full", "Old"])
def test_later_comparisons_agree_with_the_first_ones_and_change_nothing(busy, class_name):
    cls = busy.classes[class_name]
    for name in cls._orbit_fields.keys() & values_of(busy).keys():
        ours = messages_with(busy, cls, name)
        stored = [list(vars(message)) for message in ours]
        for message, other in itertools.product(ours, ours + messages_with(busy, cls, name)):
            assert outcome(cls.__eq__, message, other) == outcome(cls.__base__.__eq__, message, other), name
        assert [list(vars(message)) for message in ours] == stored


def test_members_of_a_oneof_differ_even_if_both_are_empty(busy):
    cls = busy.classes["Full"]
    messages = [cls(), cls(card=""), cls(cash=0.0), cls(voucher=busy.classes["Leaf"]())]
    for message, other in itertools.product(messages, repeat=2):
        assert (message == copy.copy(other)) is (message is other)


def test_the_default_style_compares_as_betterproto_does(styles):
    made = styles[False]
    cls = made.classes["Full"]
    for name in values_of(made).keys() - {"card", "voucher", "cash", "data", "blobs", "at", "size", "inner"}:
        messages = messages_with(made, cls, name)
        for message, other in itertools.product(messages, messages_with(made, cls, name)):
            if vars(message).get(name, 0) is not ODD[-1]:  # the same NaN is equal to itself here
                assert (message == other) is betterproto.Message.__eq__(message, other), (name, message, other)


def test_the_other_style_compares_as_google_protobuf_does(styles):
    made = styles[True]
    for seed, field in itertools.product(range(5), made.theirs("Full").DESCRIPTOR.fields):
        theirs = made.filled("Full", seed)
        other = copy.deepcopy(theirs)
        other.ClearField(field.name)
        ours = [decode(made.classes["Full"], one.SerializeToString()) for one in (theirs, other)]
        assert (ours[0] == ours[1]) is (ours[1] == ours[0]) is (theirs == other), field.name


def test_a_late_subclass_compares_its_own_fields_and_asks_its_mixins(busy):
    link = busy.classes["Link"]

    class Tolerant(link.__base__):
        def __eq__(self, other):
            return True

        __hash__ = None

    @dataclasses.dataclass(eq=False, repr=False)
    class Named(link):
        name: str = betterproto.string_field(9)

    mixed = type("Mixed", (link, Tolerant), {})
    compare_often(Named(name="a"))
    assert Named(name="a") != Named(name="b")
    assert Named() != link() != 5
    assert mixed(size=1) == mixed(size=2)


def test_the_method_of_a_sub_message_never_gets_none(busy):
    link = busy.classes["Link"]

    class BySize(link):
        def __eq__(self, other):
            return self.size == other.size

        __hash__ = None

    assert link(next=BySize(size=1)) != link() != link(next=BySize(size=1))


def test_a_comparison_takes_one_call_for_each_level(busy):
    link = busy.classes["Link"]
    message = other = None
    for _ in range(50):
        message = link(message, 1)
        other = link(other, 1)
    calls = []
    with on_each_call(calls.append):
        assert message == other
    assert len(calls) < 60


def test_a_message_within_itself_is_copied_but_not_compared(busy):
    message = busy.classes["Link"](size=1)
    message.next = message
    copied = copy.deepcopy(message)
    assert copied.next is copied is not message
    with pytest.raises(RecursionError):
        assert message == copied


@pytest.mark.parametrize("name", ["labels", "next"])
def test_a_field_that_was_only_read_is_compared_without_the_filters_of_warnings(busy, name, monkeypatch):
    message = busy.classes["Link"]()
    getattr(message, name)
    with monkeypatch.context() as patch:
        patch.delattr(warnings, "catch_warnings")  # it is slow, and not safe in threads
        assert message == type(message)() == message


def test_a_deep_copy_keeps_the_buffers_of_its_sub_messages_apart(busy):
    cls = busy.classes["Files"]
    message = cls(folders=[cls(files={"a": memoryview(bytes([number]))}) for number in range(5)])
    assert encode(copy.deepcopy(message)) == encode(message)


def shape(value, originals):
    """Return all that a copy holds, and which of its objects the original has, too."""
    is_shared = id(value) in originals
    originals.add(id(value))
    if isinstance(value, betterproto.Message):
        return type(value), is_shared, {name: shape(item, originals) for name, item in sorted(vars(value).items())}
    if isinstance(value, list):
        return is_shared, [shape(item, originals) for item in value]
    return type(value), is_shared, repr(value)


@pytest.mark.skipif(not rows.ENABLED, reason="only CPython with fast paths has copiers")
@pytest.mark.parametrize("class_name", ["Row", "Leaf"])
def test_later_deep_copies_agree_with_the_first_ones(busy, class_name):
    cls = busy.classes[class_name]
    copy.deepcopy([cls(), busy.classes["Row"](leaves=[cls() for _ in range(1000)])])
    assert cls._orbit_copier(cls(), {}) == cls()
    messages = [message for name in cls._orbit_fields for message in messages_with(busy, cls, name)]
    messages += [decode(cls, b"\xf8\x7f\x01"), cls([1]), cls(), type("Subclass", (cls,), {})(7)]
    messages[-2].note = ["no field"]
    for message in messages:
        originals = set()
        shape(message, originals)
        first = copy.deepcopy(message)  # the outermost message always takes the loop
        later, again = copy.deepcopy(busy.classes["Row"](leaves=[message, message])).leaves
        assert later is again
        assert shape(later, set(originals)) == shape(first, set(originals))

"""A value that a program gives is sent as google.protobuf sends it, every time, or is refused."""

import array
import copy
import dataclasses
import decimal
import pickle
import types
from datetime import UTC, datetime, timedelta

import betterproto
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from orbit_lite.codec import EncodeError, decode, encode
from orbit_lite.codec.json import to_json
from orbit_lite.codec.well_known import NanoDatetime, NanoTimedelta

numpy = pytest.importorskip("numpy")

FIELDS = """
  int32 count = 1; sint64 delta = 2; fixed32 mask = 3; bool on = 4; float ratio = 5; double mean = 6;
  string name = 7; bytes data = 8;
"""
SCHEMA = f"""syntax = "proto3";
import "google/protobuf/duration.proto";
import "google/protobuf/timestamp.proto";
import "google/protobuf/wrappers.proto";
enum Color {{ COLOR_UNSPECIFIED = 0; COLOR_RED = 1; }}
message Flat {{ {FIELDS} Color color = 9; optional uint64 limit = 10; }}
message Table {{ repeated Flat rows = 1; }}
message Lists {{ repeated int64 ids = 1; Flat flat = 2; }}
message Full {{
  {FIELDS}
  Color color = 9; optional uint64 limit = 10; Flat flat = 11; Lists lists = 12;
  oneof how {{ string card = 13; int32 cash = 14; Flat voucher = 15; }}
  repeated int64 ids = 16; repeated sint32 deltas = 17; repeated float ratios = 18; repeated bool flags = 19;
  repeated string names = 20; repeated Flat rows = 21; map<string, int32> totals = 22;
  google.protobuf.Timestamp at = 23; google.protobuf.Duration span = 24; google.protobuf.Int32Value wrapped = 25;
  oneof wide {{ int32 a = 31; int32 b = 32; int32 c = 33; int32 d = 34; int32 e = 35; int32 f = 36; string g = 200; }}
}}
"""
OLD_SCHEMA = """syntax = "proto2";
message Spec { optional string name = 1; optional int32 count = 2 [default = 3]; repeated int64 ids = 3; }
"""
UNKNOWN_FIELD = b"\xf8\x7f\x01"


@pytest.fixture(scope="module")
def made(make, nullable):
    return make(SCHEMA, OLD_SCHEMA, nullable=nullable)


# ---------------------------------------------------------------- one value


def odd_values():
    """Return new values, many of which are false, or of a wrong type, or both."""
    scalars = [None, 0, 1, 300, -1, 2**40, 0.0, -0.0, 1.0, 1e-50, "", "a", b"", b"a", decimal.Decimal(0), 1j]
    scalars += [numpy.int64(0), numpy.int64(-1), numpy.uint8(200), numpy.int8(100), numpy.uint64(2**63 - 1)]
    scalars += [numpy.float32(0), numpy.float32(1.5), numpy.float64(2), numpy.True_, numpy.False_, numpy.str_("a")]
    collections = [[], (), {}, (0,), (1, 300), range(3), {7}, ["a"], [None], [1.0], [numpy.int8(-100)], {"a": 0}]
    collections += [array.array("i", [0, 1]), types.MappingProxyType({"a": numpy.int64(-1)}), iter([0, 1]), iter([])]
    arrays = [[], [0], [1], [0, 200, -5], [0.0], [0.5, 1], ["a", ""], [[1, 2]], 0, [numpy.datetime64(1, "ns")]]
    return [*scalars, *collections, *map(numpy.array, arrays)]


def bytes_of_google(cls, name, value):
    if name == "data" and isinstance(value, array.array | numpy.ndarray):  # it takes no buffers
        value = value.tobytes()
    if isinstance(value, numpy.ndarray) and value.ndim == 0:  # it takes such a number for integers only
        value = value.item()
    if name == "wrapped" and value is not None:
        value = {"value": value}
    try:
        return cls(**{name: value}).SerializeToString()
    except (TypeError, ValueError, AttributeError):
        return None


def bytes_each_time(message):
    """Return the bytes of a message, or None if it is refused. A second attempt must end as the first did."""
    outcomes = []
    for _ in range(2):
        try:
            outcomes.append(encode(message))
        except EncodeError:
            outcomes.append(None)
    assert outcomes[0] == outcomes[1]
    return outcomes[0]


def assigned(cls, name, value):
    message = cls()
    setattr(message, name, value)
    return message


@pytest.mark.parametrize("class_name", ["Flat", "Lists", "Full", "Spec"])
def test_any_value_in_any_field_is_sent_as_by_google_protobuf_or_refused(made, class_name):
    from google.protobuf.internal import api_implementation

    if api_implementation.Type() != "upb":
        pytest.skip("the pure backend of google.protobuf refuses other values")
    ours, theirs = made.classes[class_name], made.theirs(class_name)
    for field in dataclasses.fields(ours):
        for for_google, for_constructor, for_assignment in zip(odd_values(), odd_values(), odd_values(), strict=True):
            expected = bytes_of_google(theirs, field.name, for_google)
            constructed = ours(**{field.name: for_constructor})
            for message in (constructed, assigned(ours, field.name, for_assignment)):
                assert bytes_each_time(message) in (expected, None), (field.name, for_google)


def test_a_long_list_sends_and_refuses_the_same_values_as_a_short_one(made):
    ours = made.module()
    for field in dataclasses.fields(ours.Flat):
        for value in odd_values():
            row = assigned(ours.Flat, field.name, value)
            one = bytes_each_time(ours.Table([row]))
            assert bytes_each_time(ours.Table([row] * 9)) == (one and one * 9), (field.name, value)


def test_an_iterator_in_a_class_of_betterproto_is_sent_every_time():
    @dataclasses.dataclass(eq=False, repr=False)
    class Plain(betterproto.Message):
        ids: list[int] = betterproto.int32_field(1)  # noqa: RUF009

    assert bytes_each_time(Plain(ids=iter([0, 1]))) == b"\x0a\x02\x00\x01"
    assert bytes_each_time(Plain(ids=numpy.array([0]))) == b"\x0a\x01\x00"


def test_only_the_default_style_takes_an_iterator_by_assignment(made, nullable):
    message = assigned(made.module().Lists, "ids", iter([1]))
    if nullable:
        with pytest.raises(EncodeError, match=r"Lists\.ids: expected a list, found list_iterator"):
            encode(message)
    else:
        assert message.ids == [1]


def test_bytes_are_merged_into_whatever_a_repeated_field_was_given(made):
    for value, expected in ((None, [5]), ((1,), [1, 5]), (numpy.array([1]), [1, 5])):
        assert assigned(made.module().Lists, "ids", value).parse(b"\x08\x05").ids == expected


# ---------------------------------------------------------------- sequences


@dataclasses.dataclass(frozen=True)
class Given:
    """A value as google.protobuf gets it, and a function from the generated module to the value that ours gets."""

    theirs: object
    ours: object
    is_iterator: bool = False


def scalars(values, *numpy_types):
    def dress(value, convert):
        return Given(value, lambda _: convert(value))

    return st.builds(dress, values, st.sampled_from([lambda value: value, *numpy_types]))


def lists(items, dtype):
    def dress(values, convert):
        return Given(values, lambda _: convert(values), is_iterator=convert is iter)

    forms = [list, tuple, iter, lambda values: numpy.array(values, dtype), lambda values: list(map(dtype, values))]
    return st.builds(dress, st.lists(items, max_size=10), st.sampled_from(forms))


def timestamp(nanoseconds):
    seconds, nanos = divmod(nanoseconds, 10**9)
    plain = datetime(1970, 1, 1, tzinfo=UTC) + timedelta(microseconds=nanoseconds // 1000)
    ours = NanoDatetime.from_nanoseconds(nanoseconds) if nanos % 1000 else plain
    return Given({"seconds": seconds, "nanos": nanos}, lambda _: ours)


def duration(nanoseconds):
    sign = -1 if nanoseconds < 0 else 1
    seconds, nanos = divmod(abs(nanoseconds), 10**9)
    ours = NanoTimedelta.from_nanoseconds(nanoseconds)
    return Given({"seconds": sign * seconds, "nanos": sign * nanos}, lambda _: ours)


def arguments(fields, module):
    return {name: value.ours(module) for name, value in fields.items()}


def sub_message(fields):
    return Given(
        {name: value.theirs for name, value in fields.items()}, lambda made: made.Flat(**arguments(fields, made))
    )


NOTHING = st.just(Given(None, lambda _: None))
SMALL = st.sampled_from([0, 1, -1, 100, -100])
TEXT = st.sampled_from(["", "a", "é" * 70])
RATIO = st.sampled_from([0.0, -0.0, 1.5])
NANOSECONDS = st.sampled_from([0, 1, -1, 1000, -1001, 1_700_000_000_123_456_789])
INTEGERS = scalars(SMALL, numpy.int8, numpy.int64)
FLAT_VALUES = {
    "count": INTEGERS,
    "delta": INTEGERS | scalars(st.integers(-(2**63), 2**63 - 1), numpy.int64),
    "on": scalars(st.booleans(), numpy.bool_),
    "ratio": scalars(RATIO, numpy.float32),
    "mean": scalars(RATIO, numpy.float64),
    "name": scalars(TEXT, numpy.str_),
    "color": INTEGERS,
    "limit": scalars(st.sampled_from([0, 200, 2**64 - 1]), numpy.uint64),
}
FLATS = st.fixed_dictionaries({}, optional={name: FLAT_VALUES[name] for name in ("count", "limit")}).map(sub_message)
VALUES = FLAT_VALUES | {
    "flat": FLATS,
    "card": scalars(TEXT),
    "cash": INTEGERS,
    "voucher": FLATS,
    "ids": lists(SMALL | st.integers(-(2**63), 2**63 - 1), numpy.int64),
    "deltas": lists(SMALL | st.sampled_from([8191, 8192, -8192, -8193]), numpy.int16),
    "ratios": lists(RATIO, numpy.float32),
    "flags": lists(st.booleans(), numpy.bool_),
    "names": lists(TEXT, numpy.str_),
    "totals": SMALL.map(lambda total: Given({"a": total}, lambda _: {"a": numpy.int64(total)})),
    "at": NANOSECONDS.map(timestamp),
    "span": NANOSECONDS.map(duration),
    "wrapped": SMALL.map(lambda number: Given({"value": number}, lambda _: number)),
    "a": INTEGERS,
    "f": INTEGERS,
    "g": scalars(TEXT),
}
ONEOFS = {"card": "how", "cash": "how", "voucher": "how", "a": "wide", "f": "wide", "g": "wide"}
ASSIGNMENTS = st.one_of(st.tuples(st.just(name), values | NOTHING) for name, values in VALUES.items())
CONSTRUCTIONS = st.lists(ASSIGNMENTS, max_size=6, unique_by=lambda pair: ONEOFS.get(pair[0], pair[0])).map(dict)
COPIES = {
    "copy": copy.copy,
    "deepcopy": copy.deepcopy,
    "pickle": lambda message: pickle.loads(pickle.dumps(message)),  # noqa: S301  # what this process has written
    "decode": lambda message: decode(type(message), encode(message)),
}
STEPS = st.one_of(
    st.tuples(st.sampled_from(["assign", "copy.replace", "dataclasses.replace"]), ASSIGNMENTS),
    st.tuples(st.sampled_from(["merge", "construct"]), CONSTRUCTIONS),
    st.tuples(st.just("assign inside"), INTEGERS),
    st.tuples(st.sampled_from([*COPIES, "read", "receive an unknown field"]), st.none()),
)


class Twins:
    """One of our messages, and google.protobuf's that has been through the same steps."""

    def __init__(self, made, nullable):
        self.module = made.module()
        self.google_class = made.theirs("Full")
        self.nullable = nullable
        self.ours = self.module.Full()
        self.theirs = self.google_class()

    def of_google(self, fields):
        return self.google_class(**{name: value.theirs for name, value in fields.items()})

    def take(self, step, argument):
        if step in COPIES:
            original, self.ours = self.ours, COPIES[step](self.ours)
            assert self.ours == original
        elif step == "construct":
            self.ours = self.module.Full(**arguments(argument, self.module))
            self.theirs = self.of_google(argument)
        elif step == "merge":
            self.merge(self.of_google(argument).SerializeToString())
        elif step == "receive an unknown field":
            self.merge(UNKNOWN_FIELD)
        elif step == "read":
            values = [getattr(self.ours, field.name, None) for field in dataclasses.fields(self.ours)]
            assert not any(value is betterproto.PLACEHOLDER for value in values)
        elif step == "assign inside":
            if self.ours.flat is None:
                self.ours.flat = self.module.Flat()
            self.ours.flat.count = argument.ours(self.module)
            self.theirs.flat.count = argument.theirs
        else:
            self.change(step, *argument)

    def merge(self, data):
        self.ours.parse(data)
        self.theirs.MergeFromString(data)

    def change(self, step, name, given):
        value = given.ours(self.module)
        if step == "assign":
            setattr(self.ours, name, list(value) if given.is_iterator and self.nullable else value)
        elif step == "dataclasses.replace" and self.nullable:
            others = [other for other in ONEOFS if ONEOFS[other] == ONEOFS.get(name) and value is not None]
            self.ours = dataclasses.replace(self.ours, **(dict.fromkeys(others) | {name: value}))
        else:
            self.ours = self.ours.__replace__(**{name: value})  # what `copy.replace` calls, from Python 3.13 on
        self.theirs.ClearField(name)
        self.theirs.MergeFrom(self.of_google({name: given}))


@pytest.mark.slow
@settings(max_examples=4 * settings().max_examples)
@given(fields=CONSTRUCTIONS, steps=st.lists(STEPS, max_size=8))
def test_constructions_assignments_copies_and_pickles_give_the_bytes_of_google_protobuf(made, nullable, fields, steps):
    twins = Twins(made, nullable)
    for step, argument in [("construct", fields), *steps]:
        twins.take(step, argument)
        assert bytes_each_time(twins.ours) == twins.theirs.SerializeToString()
        for oneof in ("how", "wide"):
            assert betterproto.which_one_of(twins.ours, oneof)[0] == (twins.theirs.WhichOneof(oneof) or "")
    assert twins.ours.to_json() == decode(twins.module.Full, encode(twins.ours)).to_json()


@pytest.mark.parametrize(("score", "expected"), [(1e-50, {}), (-1e-50, {"score": -0.0})])
def test_a_float_that_32_bits_round_to_zero_has_the_json_of_its_decoded_copy(make, nullable, score, expected):
    cls = make('syntax = "proto3"; message Guess { float score = 1; }', nullable=nullable).module().Guess
    guess = cls(score=score)
    assert to_json(guess) == to_json(decode(cls, encode(guess))) == expected

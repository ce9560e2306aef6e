"""Packed numbers, entries of maps and lists of strings are sent and read as by google.protobuf, at every length."""

import itertools
import random
import sys

import pytest

from orbit_lite.codec import DecodeError, EncodeError, decode, encode
from orbit_lite.codec.scalars import SCALARS
from orbit_lite.codec.wire import varint
from tests.helpers.tracing import on_each_call

pytestmark = pytest.mark.pypy

KINDS = ["int32", "int64", "uint32", "uint64", "sint32", "sint64"]
LISTS = "".join(f"repeated {kind} {kind} = {number};" for number, kind in enumerate(KINDS, 1))
BY_NAME = "".join(f"map<string, {kind}> {kind} = {number};" for number, kind in enumerate(KINDS, 1))
BY_NUMBER = "".join(f"map<{kind}, {kind}> {kind} = {number};" for number, kind in enumerate(KINDS, 1))
SCHEMA = f"""syntax = "proto3";
enum Color {{ COLOR_UNSPECIFIED = 0; RED = 1; }}
message Lists {{ {LISTS} }}
message ByName {{ {BY_NAME} }}
message ByNumber {{ {BY_NUMBER} }}
message Others {{
  map<string, double> means = 1; map<string, bytes> blobs = 2; map<string, Color> colors = 3; map<bool, bool> flags = 4;
  map<string, Others> inner = 5; map<int32, string> names = 6; repeated string words = 7;
  map<string, int32> far = 20; repeated string far_words = 21; map<string, int32> farther = 200;
}}
"""
EDGES = sorted({sign * 2**bits + step for bits in range(65) for sign in (1, -1) for step in (-1, 0, 1)})
TEXTS = ["", "a", "é", *("x" * size for size in (*range(110, 130), 16_384)), "é" * 64]


@pytest.fixture(scope="module")
def made(make, nullable):
    return make(SCHEMA, nullable=nullable)


def assert_as_by_google(made, name, **fields):
    ours = made.classes[name]
    try:
        expected = made.theirs(name)(**fields).SerializeToString()
    except ValueError:
        with pytest.raises(EncodeError, match="outside the range"):
            encode(ours(**fields))
    else:
        assert encode(ours(**fields)) == expected, fields
        assert decode(ours, expected) == ours(**fields)


@pytest.mark.parametrize("kind", KINDS)
def test_packed_numbers_of_each_length(made, kind):
    for number in EDGES:
        assert_as_by_google(made, "Lists", **{kind: [300, number, 1]})


@pytest.mark.parametrize("kind", KINDS)
def test_entries_with_numbers_of_each_length(made, kind):
    for number in EDGES[::2]:
        assert_as_by_google(made, "ByName", **{kind: {"key": number}})
        assert_as_by_google(made, "ByNumber", **{kind: {number: 1}})


def test_entries_and_lists_with_texts_of_each_length(made):
    for text in TEXTS:
        maps = {"means": {text: -0.0}, "blobs": {"k": text.encode()}, "colors": {text: 7}, "names": {-1: text}}
        maps |= {"flags": {False: True}, "far": {text: 300}, "farther": {text: -1}}
        assert_as_by_google(made, "Others", **maps)
        for words in [text], ["a"] * 20 + [text, "b"], [text] * 20:
            assert_as_by_google(made, "Others", words=words, far_words=words)
        theirs = made.theirs("Others")(inner={text: {"words": [text]}})
        assert encode(decode(made.classes["Others"], theirs.SerializeToString())) == theirs.SerializeToString()


@pytest.mark.parametrize("dtype", ["int8", "uint8", "int16", "int32", "uint32", "int64", "uint64"])
def test_integers_of_numpy_are_sent_as_their_values(made, dtype):
    numpy = pytest.importorskip("numpy")
    limits = numpy.iinfo(dtype)
    numbers = [number for number in EDGES if limits.min <= number <= min(limits.max, 2**63 - 1)]
    given = list(numpy.array(numbers, dtype))
    lists, by_number = made.classes["Lists"], made.classes["ByNumber"]
    assert encode(lists(int64=given)) == encode(lists(int64=numbers))
    assert encode(by_number(int64={n: n for n in given})) == encode(by_number(int64={n: n for n in numbers}))


@pytest.mark.parametrize("wrong", [1.0, -1.0, 1e6, -1e6, 1e12, 1e18, float("nan"), "1", b"1", None])
def test_a_value_of_a_wrong_type_is_named(made, wrong):
    with pytest.raises(EncodeError, match=r"Lists\.int64\[1\]"):
        encode(made.classes["Lists"](int64=[-1, wrong]))
    with pytest.raises(EncodeError, match=r"ByName\.int64\['b'\]"):
        encode(made.classes["ByName"](int64={"a": 1, "b": wrong}))
    with pytest.raises(EncodeError, match=r"ByNumber\.int64"):
        encode(made.classes["ByNumber"](int64={wrong: 1}))
    if wrong != "1":
        with pytest.raises(EncodeError, match=r"Others\.words\[20\]"):
            encode(made.classes["Others"](words=["a"] * 20 + [wrong]))


def odd_varints():
    """Yield varints of 1 to 11 bytes, also ones that are longer than necessary, out of range or cut off."""
    draw = random.Random(0)
    for size, last in itertools.product(range(11), (0, 1, 2, 7, 8, 15, 16, 127, 128)):
        yield bytes([255] * size + [last])
        yield bytes([128] * size + [last])
        yield bytes([*draw.choices([128, 129, 247, 248, 254, 255], k=size), last])


@pytest.mark.parametrize("kind", KINDS)
def test_a_packed_varint_is_read_or_refused_as_a_single_one(made, kind):
    cls = made.classes["Lists"]
    number = KINDS.index(kind) + 1

    def outcome(data):
        try:
            return getattr(decode(cls, data), kind)
        except DecodeError as error:
            return str(error).partition(": ")[2].partition(" (at byte")[0]

    for odd in odd_varints():
        body = b"\xac\x02" + odd
        packed = bytes([number << 3 | 2]) + varint(len(body)) + body
        single = bytes([number << 3]) + b"\xac\x02" + bytes([number << 3]) + odd
        assert outcome(packed) == outcome(single), odd


def test_a_packed_varint_does_not_go_on_behind_its_field(made):
    for size in range(1, 10):
        data = b"\x12" + varint(size) + b"\xff" * size + b"\x08\x01"
        with pytest.raises(DecodeError, match=r"Lists\.int64\[0\].*cut off: it ends 1 bytes past"):
            decode(made.classes["Lists"], data)


@pytest.mark.skipif(sys.implementation.name == "pypy", reason="its JIT compiler inlines calls")
@pytest.mark.parametrize("number", [-1, -(2**31), 1_790_000_000_000, 2**62])
def test_long_packed_numbers_take_no_call_each(number):
    def calls(count):
        found = []
        with on_each_call(lambda *_: found.append(1)):
            body = SCALARS["int64"].pack([number] * count)
            SCALARS["int64"].unpack(body, 0, len(body))
        return len(found)

    calls(1)
    assert calls(100) == calls(20)


def test_the_parts_of_an_entry_may_be_missing_repeated_unknown_or_out_of_order(made):
    parts = [b"\x0a\x01a", b"\x0a\x01b", b"\x10\x07", b"\x10\xac\x02", b"\x8a\x00\x01c", b"\x90\x00\x08"]
    unknown = [b"\x18\x01", b"\xf8\x7f\x01"]
    ours, theirs = made.classes["ByName"], made.theirs("ByName")
    for chosen in (chosen for count in range(4) for chosen in itertools.permutations(parts + unknown, count)):
        known = b"".join(part for part in chosen if part in parts)  # for google.protobuf, others make it all unknown
        entry = b"".join(chosen)
        expected = dict(theirs.FromString(b"\x0a" + varint(len(known)) + known).int32)
        assert decode(ours, b"\x0a" + varint(len(entry)) + entry).int32 == expected, entry

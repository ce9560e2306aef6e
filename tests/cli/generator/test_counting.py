"""The count of an input's sub-messages is that of the message which it becomes, in bytes and in JSON."""

import json
from datetime import datetime, timedelta

import betterproto
import betterproto.lib.google.protobuf as pb
import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.codec import DecodeError, decode
from orbit_lite.codec._json.counting import json_has_too_many
from orbit_lite.codec.counting import harmless_size, has_too_many
from orbit_lite.codec.json import from_json, to_json
from orbit_lite.codec.wire import varint

SCHEMA = """syntax = "proto2";
import "google/protobuf/duration.proto";
import "google/protobuf/timestamp.proto";
import "google/protobuf/struct.proto";
message Leaf { optional string text = 1; optional bytes data = 2; repeated int32 numbers = 3; }
message Node {
  repeated Node nodes = 1; optional Leaf leaf = 2; map<string, Node> named = 3; map<string, string> labels = 4;
  repeated group Row = 5 { repeated Leaf cells = 1; }
  repeated google.protobuf.Timestamp times = 6; map<int32, google.protobuf.Duration> waits = 7;
  oneof kind { Leaf first = 8; string second = 9; }
  repeated Leaf far_leaves = 3000 [json_name = "far"];
}
message Free { optional google.protobuf.Value value = 1; }
"""
OPEN = 'syntax = "proto3"; enum Size { NONE = 0; HUGE = 1000; } message Sizes { repeated Size sizes = 1; }'


@pytest.fixture(scope="module")
def made(make, nullable):
    return make(SCHEMA, OPEN, nullable=nullable)


def messages_in(value):
    """Count the decoded messages and times in a value, itself included."""
    if isinstance(value, betterproto.Message):
        return 1 + messages_in(vars(value))
    if isinstance(value, dict | list):
        return sum(map(messages_in, value.values() if isinstance(value, dict) else value))
    return isinstance(value, datetime | timedelta)


def assert_count(cls, data, count):
    assert not has_too_many(cls, data, count)
    assert count == 0 or has_too_many(cls, data, count - 1)


def assert_json_count(cls, value, count):
    text = json.dumps(value).encode()
    assert not json_has_too_many(cls, text, value, count)
    assert count == 0 or json_has_too_many(cls, text, value, count - 1)


def field(tag, body):
    return tag + varint(len(body)) + body


@pytest.mark.parametrize("seed", range(10))
def test_the_count_is_that_of_the_decoded_message(made, seed):
    cls = made.classes["Node"]
    node = made.filled("Node", seed).SerializeToString()
    for data in node, field(b"\x0a", node) * 300:
        message = decode(cls, data)
        assert_count(cls, data, messages_in(message) - 1)
        assert_json_count(cls, to_json(message), messages_in(message) - 1)


@pytest.mark.parametrize(
    "item",
    [b"\x0a\x00", b"\x8a\x80\x00\x80\x00", b"\x2b\x2c", b"\x32\x00", b"\x7b\x0a\x00\x7c\x0a\x00", b"\xc2\xbb\x01\x00"],
    ids=["empty", "padded tag", "group", "time", "beside an unknown group", "long tag"],
)
def test_each_way_to_write_a_sub_message_counts(made, item):
    cls = made.classes["Node"]
    data = field(b"\x0a", item * 3000)
    assert messages_in(decode(cls, data)) == 3002
    assert_count(cls, data, 3001)


def test_an_entry_without_its_value_counts(made):
    assert_count(made.classes["Node"], b"".join(field(b"\x1a", field(b"\x0a", b"%d" % n)) for n in range(2000)), 2000)


def test_strings_that_look_like_sub_messages_do_not_count(made):
    cls = made.classes["Node"]
    assert_count(cls, field(b"\x12", field(b"\x12", b"\x0a\x00" * 5000) * 2000), 1)
    assert_json_count(cls, {"leaf": {"text": "{},[" * 5000, "numbers": [0] * 5000}}, 1)


@pytest.mark.parametrize("name", ["far", "far_leaves", "farLeaves"])
def test_each_name_that_json_accepts_for_a_field_counts(made, name):
    cls, value = made.classes["Node"], {name: [{}] * 5}
    assert len(from_json(cls, value).far_leaves) == 5
    assert_json_count(cls, value, 5)


def test_json_of_any_shape_counts_as_its_values(made):
    value = {"value": [0, None, [], {"a": [1, "x"]}]}
    assert_json_count(made.classes["Free"], value, 11)


def test_only_unnamed_enum_numbers_that_are_not_shared_count(made):
    cls = made.classes["Sizes"]
    numbers = [0, 5, 1000, 999, 70_000] * 500
    data = field(b"\x0a", b"".join(map(varint, numbers)))
    assert_count(cls, data, 1000)
    assert_count(cls, b"".join(b"\x08" + varint(number) for number in numbers), 1000)
    assert_json_count(cls, {"sizes": numbers}, 1000)
    sizes = decode(cls, field(b"\x0a", b"".join(map(varint, [*range(128, 1000), 5, 5])))).sizes
    assert sizes[-1] is sizes[-2]
    assert (sizes[-1], sizes[-1].name, sizes[-1].value, type(sizes[-1])) == (5, None, 5, made.module().Size)
    assert len(made.module().Size) == 2


def test_a_message_that_stores_its_unset_fields_counts_as_several():
    data = b"\x0a\x00" * 2000
    assert_count(pb.FileDescriptorSet, data, 4000)
    assert harmless_size(pb.FileDescriptorSet, 3999) < len(data)


@given(
    st.lists(st.sampled_from([b"\x0a\x00", b"\x0a\x02", b"\x2b", b"\x2c", b"\x1a\x02\x12\x00"]) | st.binary(max_size=2))
)
def test_no_bytes_decode_to_more_than_was_counted(made, pieces):
    cls, data = made.classes["Node"], b"".join(pieces)
    try:
        count = messages_in(decode(cls, data)) - 1
    except DecodeError:
        has_too_many(cls, data, 0)  # it leaves the error to the decoder
    else:
        assert count == 0 or has_too_many(cls, data, count - 1)

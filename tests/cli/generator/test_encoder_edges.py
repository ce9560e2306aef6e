"""The compiled encoder writes what google.protobuf writes on both sides of each edge between its code paths."""

from datetime import UTC, datetime, timedelta

import betterproto
import pytest

from orbit_lite.codec import EncodeError, decode, encode

FIELDS = "int32 int32 = 1; int64 int64 = 2; uint32 uint32 = 3; uint64 uint64 = 4; string text = 5;"
SCHEMA = f"""syntax = "proto3";
import "google/protobuf/timestamp.proto";
message Small {{ {FIELDS} }}
message Optional {{ {FIELDS.replace("; ", "; optional ").join(("optional ", ""))} }}
message Mixed {{ {FIELDS} map<string, string> labels = 6; google.protobuf.Timestamp at = 7; repeated int32 ids = 8; }}
"""
CLASSES = ["Small", "Optional", "Mixed"]


@pytest.fixture(scope="module")
def made(make, nullable):
    return make(SCHEMA, nullable=nullable)


@pytest.mark.parametrize("name", CLASSES)
def test_integers_of_each_length(made, name):
    ours, theirs = made.classes[name], made.theirs(name)
    numbers = [sign * 2**bits + step for bits in range(65) for sign in (1, -1) for step in (-1, 0, 1)]
    for field in "int32", "int64", "uint32", "uint64":
        for number in numbers:
            try:
                expected = theirs(**{field: number}).SerializeToString()
            except ValueError:
                with pytest.raises(EncodeError, match="outside the range"):
                    encode(ours(**{field: number}))
            else:
                assert encode(ours(**{field: number})) == expected, (field, number)


@pytest.mark.parametrize("name", CLASSES)
def test_strings_of_each_length(made, name):
    for text in "", "x" * 127, "x" * 128, "é" * 64, "x" * 16_384:
        assert encode(made.classes[name](text=text)) == made.theirs(name)(text=text).SerializeToString()
    with pytest.raises(EncodeError, match=f"{name}.text"):
        encode(made.classes[name](text="\udcff"))


def test_entries_of_strings_of_each_length(made):
    for key in "", "é", "k" * 123, "k" * 124:
        for size in 0, 1, *range(120, 130):
            labels = {key: "v" * size}
            expected = made.theirs("Mixed")(labels=labels).SerializeToString()
            assert encode(made.classes["Mixed"](labels=labels)) == expected


def test_times_of_each_length(made):
    for seconds in -1, 0, 1, 2**28 - 1, 2**28, 2**35 - 1, 2**35:
        for microseconds in 0, 1, 999_999:
            at = datetime(1970, 1, 1, tzinfo=UTC) + timedelta(0, seconds, microseconds)
            assert encode(made.classes["Mixed"](at=at)) == made.theirs("Mixed")(at=at).SerializeToString()


@pytest.mark.parametrize("name", CLASSES)
def test_a_cleared_field_is_not_written_and_an_unknown_field_is(made, name):
    unknown = b"\xf8\x7f\x01"
    message = decode(made.classes[name], b"\x08\x01\x2a\x01x" + unknown)
    message.int32 = message.text = betterproto.PLACEHOLDER
    before = dict(vars(message))
    assert encode(message) == unknown
    assert vars(message) == before

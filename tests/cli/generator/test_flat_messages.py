"""Generated classes of only scalars have no hook for assignments, and long lists of them have a fast path."""

import betterproto
import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.codec import DecodeError, EncodeError, decode, encode
from orbit_lite.codec.plan import plan_of
from orbit_proto.grpc.health.v1 import HealthCheckRequest

SCHEMA = """syntax = "proto3";
enum Kind { NONE = 0; SOME = 200; }
message Row {
  int32 len = 1; optional int64 decode = 2; string self = 3; uint32 d = 4; uint64 e = 5; sint32 f = 6; sint64 g = 7;
  optional bool h = 8; Kind i = 9; double j = 10; fixed32 k = 11; bytes l = 12; optional string m = 13; int32 n = 200;
}
message Table { repeated Row rows = 3; Row total = 4; }
"""


@pytest.fixture(scope="module")
def made(make, nullable):
    made = make(SCHEMA, nullable=nullable)
    assert plan_of(made.module().Row).flat
    return made


@given(seed=st.integers(0, 999), damage=st.lists(st.tuples(st.integers(1, 300), st.integers(0, 255)), min_size=5))
def test_long_lists_are_read_and_written_as_by_google_protobuf(made, seed, damage):
    from google.protobuf.message import DecodeError as TheirError

    ours, theirs, row = made.module().Table, made.theirs("Table"), made.theirs("Row")
    odd = [row(), row(len=1), row(m="x" * 125), row(m="x" * 200), row.FromString(b"\x08\x01\x70\x01")]
    rows = [made.filled("Row", seed + at) for at in range(20)]
    data = theirs(rows=rows[:6] + odd + rows[6:], total=row()).SerializeToString()
    assert encode(decode(ours, data)) == data
    for back, byte in damage:
        damaged = bytearray(data)
        damaged[-back] = byte
        try:
            expected = theirs.FromString(bytes(damaged)).SerializeToString()
        except TheirError:
            with pytest.raises(DecodeError):
                decode(ours, damaged)
        else:
            assert encode(decode(ours, damaged)) == expected


def test_a_fault_far_into_the_bytes_has_its_offset_in_the_whole(made):
    ours = made.module()
    good = encode(ours.Table([ours.Row(self="x" * 100)] * 3))
    with pytest.raises(DecodeError) as caught:
        decode(ours.Table, good + b"\x22\x03\x1a\x01\xff")
    assert (caught.value.path, caught.value.offset) == ("Table.total.self", len(good) + 4)


def test_a_wrong_value_in_a_long_list_is_named(made):
    ours = made.module()
    for wrong in (ours.Row(len=2**31), ours.Row(d=-1), ours.Row(e=1.5), ours.Row(self=b"x"), ours.Table()):
        with pytest.raises(EncodeError, match=r"Table\.rows\[9\]"):
            encode(ours.Table([ours.Row()] * 9 + [wrong]))


def test_a_sub_message_is_present_once_it_is_assigned_to(make):
    table = make(SCHEMA).module().Table()
    assert (table.total.d, betterproto.serialized_on_wire(table.total), encode(table)) == (0, False, b"")
    table.total.d = 0
    assert (betterproto.serialized_on_wire(table.total), encode(table)) == (True, b"\x22\x00")


def test_the_placeholder_clears_a_field_of_the_library_s_messages():
    request = HealthCheckRequest(service="shop")
    request.service = betterproto.PLACEHOLDER
    assert (request.service, request.is_set("service"), encode(request)) == ("", False, b"")


def test_a_field_that_was_assigned_the_placeholder_is_not_set_and_not_sent(made):
    ours = made.module()
    for field in plan_of(ours.Row).fields:
        theirs = made.filled("Row", 1)
        row = decode(ours.Row, theirs.SerializeToString())
        setattr(row, field.name, betterproto.PLACEHOLDER)
        theirs.ClearField(field.name)
        assert not row.is_set(field.name)
        assert encode(row) == theirs.SerializeToString()
        table = made.theirs("Table")(rows=[{"d": 1}] * 150 + [theirs])
        assert encode(ours.Table([ours.Row(d=1)] * 150 + [row])) == table.SerializeToString()

"""The well-known types follow the rules of generated classes, and times keep their nanoseconds."""

import copy
import pickle
from datetime import UTC, datetime, timedelta, timezone

import betterproto.lib.google.protobuf as pb
import grpclib.client
import grpclib.server
import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.codec import DecodeError, decode, encode, well_known
from orbit_lite.codec.well_known import Any, NanoDatetime, Struct, default
from orbit_lite.rpc import Channel, Server
from tests.helpers.loopback import listening

pytestmark = pytest.mark.repeated(by="isolated")

SCHEMA = """syntax = "proto3";
package known;
import "google/protobuf/any.proto";
import "google/protobuf/duration.proto";
import "google/protobuf/empty.proto";
import "google/protobuf/field_mask.proto";
import "google/protobuf/struct.proto";
import "google/protobuf/timestamp.proto";
message Event {
  google.protobuf.Struct data = 1;
  google.protobuf.Any detail = 2;
  google.protobuf.Empty empty = 3;
  google.protobuf.FieldMask mask = 4;
  google.protobuf.ListValue items = 5;
  google.protobuf.Value value = 6;
  google.protobuf.Timestamp at = 7;
  google.protobuf.Duration span = 8;
  repeated google.protobuf.Timestamp times = 9;
  map<string, google.protobuf.Duration> spans = 10;
}
service Events { rpc Ping(google.protobuf.Empty) returns (google.protobuf.Empty); }
"""
CLASS_NAMES = {"data": "Struct", "detail": "Any", "empty": "Empty", "mask": "FieldMask", "items": "ListValue"}
LIBRARIES = [well_known, default, pb]
LEAVES = st.none() | st.booleans() | st.integers(-9, 9) | st.floats(allow_nan=False, allow_infinity=False) | st.text()
KEYS = st.sampled_from(["", "a", "fields", "stringValue"])
JSON = st.recursive(LEAVES, lambda inner: st.lists(inner, max_size=3) | st.dictionaries(KEYS, inner), max_leaves=6)


@pytest.fixture(scope="module")
def made(make, nullable):
    return make(SCHEMA, nullable=nullable)


@pytest.fixture(scope="module")
def ours(made):
    return made.module("known")


def copies_of(value):
    return [copy.copy(value), copy.deepcopy(value), pickle.loads(pickle.dumps(value))]  # noqa: S301


@pytest.mark.parametrize("library", LIBRARIES)
@pytest.mark.parametrize("field", CLASS_NAMES)
def test_an_empty_message_of_any_library_is_present_and_equals_a_received_one(made, ours, library, field):
    cls = getattr(library, CLASS_NAMES[field])
    event = ours.Event(**{field: cls()})
    expected = made.theirs("known.Event")(**{field: {}} if field != "items" else {field: []}).SerializeToString()
    received = decode(ours.Event, expected)
    assert event.is_set(field)
    assert event.to_dict() == received.to_dict() != {}
    assert isinstance(getattr(received, field), cls)
    for one in (event, *copies_of(event)):
        assert encode(one) == expected != b""
        assert one == received
        assert received == one


def test_a_field_that_was_only_read_is_absent_in_copies(ours):
    event = ours.Event()
    for field in CLASS_NAMES:
        getattr(event, field)
    assert [encode(one) for one in (event, *copies_of(event))] == [b""] * 4


def test_values_of_different_kinds_differ():
    for library in LIBRARIES[:2]:
        assert library.Value(bool_value=False) != library.Value(number_value=0) != pb.Value(string_value="")
        assert library.Value(string_value="a") == pb.Value(string_value="a")


def test_a_value_reads_its_unset_members_as_the_message_around_it_does(ours, nullable):
    event = ours.Event.from_dict({"value": 1})
    event.detail = ours.Event.from_dict({"detail": {}}).detail.pack(event.value)
    for value in (event.value, event.detail.unpack()):
        assert getattr(value, "string_value", "raises") == (None if nullable else "raises")


@given(data=st.dictionaries(KEYS, JSON))
def test_a_struct_converts_from_and_to_a_dict_as_in_google_protobuf(made, ours, data):
    theirs = made.theirs("known.Event")(data=data)
    assert decode(ours.Event, theirs.SerializeToString()).data.to_dict() == data
    for library in LIBRARIES:
        event = ours.Event(data=library.Struct.from_dict(data))
        assert theirs.FromString(encode(event)) == theirs
        assert event.to_dict() == {"data": data}


def test_a_struct_takes_tuples_and_numpy_and_refuses_what_json_cannot_hold():
    numpy = pytest.importorskip("numpy")
    struct = Struct.from_dict({"a": (1, numpy.True_), "b": numpy.array([0.5]), "c": Struct.from_dict({"d": None})})
    assert struct.to_dict() == {"a": [1, True], "b": [0.5], "c": {"d": None}}
    for wrong in ({"a": {1}}, {1: 2}, {"a": b"x"}, [1]):
        with pytest.raises(ValueError, match=r"^\$"):
            Struct.from_dict(wrong)


def test_an_any_packs_as_google_protobuf_does_and_unpacks(made, ours):
    inner = ours.Event(span=timedelta(1))
    theirs = made.theirs("known.Event")()
    theirs.detail.Pack(theirs.FromString(encode(inner)))
    assert encode(ours.Event(detail=Any.pack(inner))) == theirs.SerializeToString()
    detail = decode(ours.Event, theirs.SerializeToString()).detail
    assert detail.unpack(ours.Event) == inner
    assert encode(detail.unpack()) == encode(inner)
    assert Any.pack(pb.StringValue("a")).unpack() == pb.StringValue("a")


def test_an_any_of_another_type_is_not_misread(ours):
    with pytest.raises(DecodeError, match=r"it holds 'google\.protobuf\.Empty', and not known\.Event"):
        Any.pack(well_known.Empty()).unpack(ours.Event)
    with pytest.raises(DecodeError, match=r"no class of 'other\.Thing'"):
        Any("type.googleapis.com/other.Thing").unpack()


async def test_a_handler_may_return_the_class_of_betterproto_on_either_server(ours, unused_tcp_port):
    class Events(ours.EventsBase):
        async def ping(self, _):
            return pb.Empty()

    async with listening(Server([Events()])) as server, Channel("127.0.0.1", server.port) as channel:
        assert await ours.EventsStub(channel).ping(pb.Empty()) == pb.Empty()
    async with grpclib.server.Server([Events()]) as server:
        await server.start("127.0.0.1", unused_tcp_port)
        async with grpclib.client.Channel("127.0.0.1", unused_tcp_port) as channel:
            assert await ours.EventsStub(channel).ping(pb.Empty()) == pb.Empty()


# ---------------------------------------------------------------- nanoseconds


@given(
    seconds=st.integers(-62_135_596_800, 253_402_300_799) | st.sampled_from([-1, 0]),
    nanos=st.integers(0, 999_999_999) | st.sampled_from([1, 999, 1000]),
)
def test_a_time_is_passed_on_unchanged_by_every_way(made, ours, seconds, nanos):
    time = {"seconds": seconds, "nanos": nanos}
    span = {"seconds": seconds, "nanos": -nanos if seconds < 0 else nanos}
    data = made.theirs("known.Event")(at=time, span=span, times=[time], spans={"a": span}).SerializeToString()
    event = decode(ours.Event, data)
    assert (type(event.at) is datetime) == (type(event.span) is timedelta) == (nanos % 1000 == 0)
    by_dicts = [ours.Event.from_dict(event.to_dict()), ours.Event().from_pydict(event.to_pydict())]
    by_fields = [
        ours.Event(at=at, span=span, times=[at], spans={"a": span}) for at, span in copies_of((event.at, event.span))
    ]
    for one in (event, *copies_of(event), *by_dicts, *by_fields):
        assert encode(one) == data
        assert one == event


def test_messages_differ_by_a_nanosecond_although_their_times_compare_equal(ours):
    plain, precise = datetime(1970, 1, 1, 0, 0, 1, tzinfo=UTC), NanoDatetime.from_nanoseconds(10**9 + 1)
    assert (precise == plain, hash(precise) == hash(plain), precise.nanosecond) == (True, True, 1)
    assert ours.Event(at=precise) != ours.Event(at=plain)
    assert ours.Event(times=[precise]) != ours.Event(times=[plain])


def test_another_zone_keeps_the_nanoseconds_and_a_computed_time_has_none(ours):
    precise = NanoDatetime.from_nanoseconds(1_001)
    assert ours.Event(at=precise.astimezone(timezone(timedelta(hours=2)))) == ours.Event(at=precise)
    microsecond = timedelta(microseconds=1)
    for computed in (precise.replace(microsecond=0), precise - microsecond, -microsecond + precise):
        assert (type(computed), encode(ours.Event(at=computed))) == (datetime, b"\x3a\x00")

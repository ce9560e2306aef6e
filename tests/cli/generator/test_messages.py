"""Generated messages follow the rules of their syntax, and have working dict methods."""

import itertools
from datetime import UTC, datetime

import betterproto
import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.codec import DecodeError, EncodeError, decode, decoder_of, encode, wire
from orbit_lite.codec.json import JsonError, from_json, to_json
from orbit_lite.testing.strategies import protos

pytestmark = pytest.mark.repeated(by="isolated")

PROTO2 = r"""syntax = "proto2";
enum Size { option allow_alias = true; SMALL = 1; LARGE = 2; BIG = 2; }
enum Bit { OFF = 0; }
message Defaults {
  optional bool on = 1 [default = true];
  optional Size first = 2;
  optional Size big = 3 [default = BIG];
  optional float ratio = 4 [default = 0.1];
  optional bytes data = 5 [default = "\0\377'\\"];
  optional string text = 6 [default = "é\n\""];
  optional uint64 plain = 7;
}
message Pair { required int32 a = 1; required int32 b = 2; }
message Holder { optional Pair pair = 1; repeated group Part = 2 { optional Holder holder = 1; } extensions 9; }
extend Holder { optional int32 more = 9; }
message Closed {
  optional Size one = 1;
  repeated Size many = 2 [packed = true];
  map<int32, Bit> bits = 3;
  oneof choice { Size size = 4; int32 number = 5; }
}
"""
EDITION = """edition = "2023";
import "google/protobuf/any.proto";
import "google/protobuf/struct.proto";
import "google/protobuf/timestamp.proto";
// Latin-1: \udce9
message Chain {
  Chain next = 1 [features.message_encoding = DELIMITED];
  google.protobuf.Timestamp at = 200 [features.message_encoding = DELIMITED];
  extensions 9;
}
extend Chain { string remark = 9; }
message Mixed {
  int32 explicit = 1;
  int32 implicit = 2 [features.field_presence = IMPLICIT];
  int32 needed = 3 [features.field_presence = LEGACY_REQUIRED];
  repeated int32 apart = 4 [features.repeated_field_encoding = EXPANDED];
}
message Note {
  oneof by { string card_number = 1; string coupon = 2; }
  repeated google.protobuf.Timestamp times = 3;
  google.protobuf.Struct data = 4;
  map<int32, Note> notes = 5;
  google.protobuf.Any any = 6;
  Note next = 7;
}
"""


@pytest.fixture(scope="module")
def made(make):
    return make(PROTO2, EDITION)


@pytest.fixture(scope="module")
def ours(made):
    return made.module()


def test_each_message_means_what_it_means_to_google_protobuf(make, nullable):
    made = make(PROTO2, EDITION, nullable=nullable)
    assert len(made.classes) == 8
    for name in made.classes:
        for seed in range(3):
            made.compare(name, seed)


@given(data=st.data())
def test_drawn_messages_have_their_required_fields_and_valid_enums(ours, data):
    for cls in (ours.Pair, ours.Closed):
        message = data.draw(protos(cls))
        assert decode(cls, encode(message)) == message


def test_an_unset_field_reads_as_its_default_and_is_not_sent(made, ours):
    message, theirs = ours.Defaults(), made.theirs("Defaults")()
    for field in theirs.DESCRIPTOR.fields:
        assert (getattr(message, field.name), message.is_set(field.name)) == (getattr(theirs, field.name), False)
    assert message.big is ours.Size.LARGE
    assert (encode(message), bool(message), repr(message)) == (b"", False, "Defaults()")


def test_a_field_that_is_set_is_sent_whatever_its_value(ours):
    message = ours.Defaults(on=False, plain=0)
    assert encode(message) == b"\x08\x00\x38\x00"
    message.on = None
    assert (message.on, encode(message)) == (True, b"\x38\x00")
    assert message != ours.Defaults()
    assert encode(ours.Mixed(0, 0, 0, [1, 2])) == b"\x08\x00\x18\x00\x20\x01\x20\x02"


def test_a_missing_required_field_is_named(ours):
    with pytest.raises(EncodeError, match=r"Holder\.pair\.b: the field is required"):
        encode(ours.Holder(ours.Pair(a=1)))
    for read in (ours.Holder.FromString, ours.Holder().parse, decoder_of(ours.Holder)):
        with pytest.raises(DecodeError, match=r"Holder\.pair\.b: the field is required"):
            read(b"\x0a\x02\x08\x01")
    with pytest.raises(JsonError, match=r"\$\.needed: the field is required"):
        from_json(ours.Mixed, {})


def test_required_fields_may_come_in_parts_and_bind_no_message_that_was_only_read(ours):
    assert decode(ours.Holder, b"\x0a\x02\x08\x01\x0a\x02\x10\x02").pair == ours.Pair(1, 2)
    holder = ours.Holder()
    assert (holder.pair.a, holder.is_set("pair"), encode(holder)) == (0, False, b"")


@pytest.mark.parametrize("data", ["08010807", "1203010702", "1007", "1a0408011007", "28052007"])
def test_a_number_that_a_closed_enum_lacks_is_an_unknown_field(made, ours, data):
    from google.protobuf.json_format import MessageToDict

    message, theirs = (cls.FromString(bytes.fromhex(data)) for cls in (ours.Closed, made.theirs("Closed")))
    assert (to_json(message), encode(message)) == (MessageToDict(theirs), theirs.SerializeToString())


@pytest.mark.parametrize("fields", [{"one": 7}, {"many": [7]}, {"bits": {"1": 7}}, {"size": "HUGE"}, {"other": 1}])
def test_json_refuses_what_is_unknown_unless_told_to_ignore_it(ours, fields):
    with pytest.raises(JsonError):
        from_json(ours.Closed, fields)
    assert encode(from_json(ours.Closed, fields, ignore_unknown=True)) == b""


@pytest.mark.parametrize("fields", [{"one": 7}, {"many": [7]}, {"bits": {1: 7}}])
def test_a_number_that_a_closed_enum_lacks_is_not_sent(ours, fields):
    with pytest.raises(EncodeError, match=f"{next(iter(fields))}.*7 is not a valid"):
        encode(ours.Closed(**fields))


def test_extensions_survive_and_only_proto2_takes_any_bytes_as_text(ours):
    for cls, data in ((ours.Holder, b"\x48\x05"), (ours.Chain, b"\x4a\x01a"), (ours.Defaults, b"\x32\x01\xff")):
        assert encode(decode(cls, data)) == data
    with pytest.raises(DecodeError, match="not UTF-8"):
        decode(ours.Chain, b"\x4a\x01\xff")


@pytest.mark.usefixtures("only_later_calls")
def test_nested_groups_are_scanned_once(ours, monkeypatch):
    scans, scan = [], wire._skip_group
    monkeypatch.setattr(wire, "_skip_group", lambda *arguments: scans.append(1) or scan(*arguments))
    data = b"\x0b" * 50 + b"\x0c" * 50
    assert (encode(decode(ours.Chain, data)), len(scans)) == (data, 50)


@pytest.mark.parametrize("data", [b"\x0b", b"\x0b\x14", b"\x0c", b"\x0b" * 101 + b"\x0c" * 101], ids=range(4))
def test_a_broken_group_is_refused(ours, data):
    with pytest.raises(DecodeError):
        decode(ours.Chain, data)


def test_the_dict_methods_take_oneofs_times_structs_and_maps(ours):
    noon = datetime(2030, 1, 1, 12, tzinfo=UTC)
    plain = {"cardNumber": "", "times": [noon], "data": {"size": [1, None]}, "notes": {1: {"coupon": "x"}}}
    note = decode(ours.Note, encode(ours.Note().from_pydict(plain)))
    assert note.to_pydict() == plain
    assert note.to_dict() == plain | {"times": ["2030-01-01T12:00:00Z"]}
    snake = note.to_dict(betterproto.Casing.SNAKE, include_default_values=True)
    assert (snake["card_number"], "coupon" in snake, snake["next"]) == ("", False, None)
    assert ours.Note.from_dict(snake | {"unknown": 1}) == note
    with pytest.raises(ValueError, match=r"Note\.times: expected a list"):
        ours.Note.from_dict({"times": 1})


@pytest.mark.parametrize("held", [{"@type": "x/Pair", "a": 1, "b": 2}, {"typeUrl": "x/Unknown", "value": "CAE="}])
def test_a_dict_shows_the_content_of_an_any_if_its_class_is_known(ours, held):
    assert ours.Note.from_dict({"any": held}).to_dict() == {"any": held}


def test_a_subclass_in_another_module_has_the_same_fields(ours):
    class Mine(ours.Note):
        pass

    assert encode(Mine(next=ours.Note())) == b"\x3a\x00"


def test_a_oneof_sends_and_shows_one_member_and_equality_tells_which(make):
    from google.protobuf.json_format import MessageToDict

    made = make('syntax = "proto3"; message Vote { oneof choice { int32 yes = 1; int32 no = 2; } }')
    cases = [{"no": None}, {"yes": 0}, {"no": 0}, {"yes": 1, "no": 2}, {"yes": 0, "no": None}, {"yes": None, "no": 0}]
    pairs = [(made.module().Vote(**case), made.theirs("Vote")(**case)) for case in cases]
    for vote, theirs in pairs:
        assert encode(vote) == theirs.SerializeToString()
        assert vote.to_dict() == vote.to_dict(include_default_values=True) == MessageToDict(theirs)
    for one, other in itertools.combinations(pairs, 2):
        assert (one[0] == other[0]) == (one[1] == other[1])


def test_a_member_that_lost_in_the_constructor_does_not_come_back(ours):
    note = ours.Note(card_number="1", coupon="x")
    assert encode(note.__replace__(coupon=None)) == b""


def test_a_file_in_the_package_of_the_well_known_types_is_generated_if_asked_for(make):
    made = make('syntax = "proto3"; package google.protobuf; message Patched { int32 a = 1; }')
    made.compare("google.protobuf.Patched", 0)

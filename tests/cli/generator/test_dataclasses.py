"""Generated messages and enums work with the functions and libraries that take dataclasses."""

import copy
import dataclasses
import math
import pickle
import sys

import betterproto
import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.codec import DecodeError, EncodeError, decode, encode
from orbit_lite.codec.json import to_json
from orbit_lite.codec.well_known import Any
from orbit_lite.testing.strategies import protos

SCHEMA = """syntax = "proto3";
import "google/protobuf/any.proto";
import "google/protobuf/struct.proto";
import "google/protobuf/timestamp.proto";
enum Color { COLOR_UNSPECIFIED = 0; COLOR_RED = 1; }
message User { string name = 1; bool admin = 2; }
message Team { string name = 1; bool open = 2; repeated string tags = 3; Color color = 4; User lead = 5; }
message Blob { bytes data = 1; repeated uint32 sizes = 2; repeated double ratios = 3; }
message Former { bool open = 1; repeated int32 ids = 2 [deprecated = true]; }
message Pay {
  int32 id = 1;
  oneof how { string card = 2; int32 cash = 3; }
  Pay earlier = 4;
  google.protobuf.Timestamp at = 5;
  google.protobuf.Struct notes = 6;
  google.protobuf.Any detail = 7;
  oneof only { User payer = 8; }
}
"""
OLD_SCHEMA = """syntax = "proto2";
message Spec { optional string image = 1; optional int32 replicas = 2 [default = 1]; }
message Pair { required int32 left = 1; required Spec right = 2; }
"""
NAMES_SCHEMA = """syntax = "proto3";
message Item {
  int64 unit_price = 1;
  string imageURL = 2;
  string from = 3;
  string note = 4 [json_name = "remark"];
  repeated Item spare_parts = 5;
  map<string, Item> by_size = 6;
  oneof stock { int32 on_hand = 7; }
}
message Swapped { string first = 1 [json_name = "second"]; string second = 2 [json_name = "last"]; }
"""
UNKNOWN_FIELD = b"\xf8\x7f\x01"


@pytest.fixture(scope="module")
def none(make):
    return make(SCHEMA, OLD_SCHEMA, nullable=True).module()


@pytest.fixture(scope="module")
def either(make, nullable):
    return make(SCHEMA, OLD_SCHEMA, nullable=nullable).module()


@pytest.fixture(scope="module")
def pydantic():
    return pytest.importorskip("pydantic")


# ---------------------------------------------------------------- --unset none


def test_an_unset_field_with_presence_reads_as_none(none):
    for pay in (none.Pay(), decode(none.Pay, b"")):
        assert [getattr(pay, field.name) for field in dataclasses.fields(pay)] == [0, *[None] * 7]
    assert (none.Spec().replicas, none.Team().tags, none.Team().color) == (None, [], none.Color.UNSPECIFIED)


def test_presence_counts_for_equality_and_defaults_do_not(none):
    assert none.Spec(replicas=0) != none.Spec()
    assert none.Team(lead=none.User()) != none.Team()
    assert none.Team(name="", tags=()) == none.Team(open=None) == none.Team()
    assert repr(none.Team(name="", lead=none.User())) == "Team(lead=User())"


def test_replace_changes_only_the_named_field_and_keeps_unknown_fields(none):
    spec = decode(none.Spec, b"\x0a\x01a" + UNKNOWN_FIELD)
    assert encode(dataclasses.replace(spec, image="b")) == b"\x0a\x01b" + UNKNOWN_FIELD
    assert dataclasses.asdict(spec) == {"image": "a", "replicas": None}


def test_replace_does_not_guess_which_member_of_a_oneof_is_meant(none):
    pay = none.Pay(cash=3)
    with pytest.raises(ValueError, match="one member of its oneof 'how', and got card and cash"):
        dataclasses.replace(pay, card="x")
    assert dataclasses.replace(pay, card="x", cash=None) == none.Pay(card="x")


def test_match_finds_the_member_of_a_oneof(none):
    match decode(none.Pay, b"\x18\x00"):
        case none.Pay(card=str()):
            found = "card"
        case none.Pay(cash=int(amount)):
            found = amount
    assert found == 0
    assert betterproto.which_one_of(none.Pay(payer=none.User()), "only") == ("payer", none.User())


def test_required_fields_are_checked(none):
    with pytest.raises(EncodeError, match=r"Pair\.right: the field is required"):
        encode(none.Pair(left=0))
    with pytest.raises(DecodeError, match=r"Pair\.left: the field is required"):
        decode(none.Pair, b"\x12\x00")
    assert decode(none.Pair, b"\x12\x00\x08\x00") == none.Pair(0, none.Spec())


def test_pydantic_reads_back_what_asdict_and_pydantic_write(none, pydantic):
    pay = none.Pay.from_dict({"cash": 0, "earlier": {}, "at": "2030-01-01T00:00:00Z", "notes": {"a": [None, "x"]}})
    adapter = pydantic.TypeAdapter(none.Pay)
    assert encode(adapter.validate_python(dataclasses.asdict(pay))) == encode(pay)
    assert encode(adapter.validate_json(adapter.dump_json(pay))) == encode(pay)
    assert encode(adapter.validate_python({"_unknown_fields": UNKNOWN_FIELD})) == b""


@pytest.mark.parametrize(
    "body", [{"card": "x", "cash": 1}, {"notes": {"a": "x"}}, {"earlier": {"id": 2**31}}, {"at": "2030-01-01T00:00:00"}]
)
def test_pydantic_refuses_what_could_not_be_sent(none, pydantic, body):
    with pytest.raises(pydantic.ValidationError):
        pydantic.TypeAdapter(none.Pay).validate_python(body)


def test_pydantic_has_bytes_as_base64_in_json(none, pydantic):
    adapter = pydantic.TypeAdapter(none.Blob)
    assert adapter.validate_python({"data": "/w=="}).data == adapter.validate_python({"data": b"\xff"}).data == b"\xff"
    assert adapter.validate_json(adapter.dump_json(none.Blob(b"\xff"))).data == b"\xff"
    pay = none.Pay(detail=Any.pack(none.Pay(id=200)))
    assert pydantic.TypeAdapter(none.Pay).validate_json(pydantic.TypeAdapter(none.Pay).dump_json(pay)) == pay


@given(data=st.data())
def test_a_drawn_message_equals_its_decoded_bytes(none, data):
    for cls in (none.Blob, none.Pay):
        message = data.draw(protos(cls))
        assert decode(cls, encode(message)) == message
    assert decode(none.Blob, encode(none.Blob(ratios=[math.nan]))) == none.Blob(ratios=[math.nan])


@pytest.mark.slow
def test_fastapi_takes_and_returns_messages_and_describes_them(none):
    fastapi = pytest.importorskip("fastapi")
    from fastapi.testclient import TestClient

    app = fastapi.FastAPI()

    @app.post("/pay")
    def pay(body: none.Pay) -> none.Pay:
        return dataclasses.replace(body, id=7)

    @app.post("/team")
    def team(body: none.Team):
        return body

    client = TestClient(app)
    assert client.post("/pay", json={"cash": 3}).json() == dataclasses.asdict(none.Pay(id=7, cash=3))
    returned = client.post("/team", json={"color": "COLOR_RED"}).json()
    assert returned == {"name": "", "open": False, "tags": [], "color": 1, "lead": None}
    schemas = client.get("/openapi.json").json()["components"]["schemas"]
    assert schemas["User"]["properties"]["admin"]["default"] is False


# ---------------------------------------------------------------- both styles


@pytest.fixture(scope="module")
def named(make, nullable):
    return make(NAMES_SCHEMA, nullable=nullable).module()


def test_pydantic_reads_the_json_names_at_any_depth(named, pydantic):
    part = named.Item(unit_price=2**40, image_url="a.png", from_="Oslo", note="new", on_hand=0)
    item = named.Item(spare_parts=[part], by_size={"small": part})
    assert pydantic.TypeAdapter(named.Item).validate_python(to_json(item)) == item
    order = pydantic.create_model("Order", first=(named.Item, ...), others=(list[named.Item], ...))
    assert order(first=to_json(part), others=[to_json(item)]) == order(first=part, others=[item])


def test_for_pydantic_a_python_name_goes_before_a_json_name(named, pydantic):
    assert pydantic.TypeAdapter(named.Item).validate_python({"unitPrice": 1, "unit_price": 2}).unit_price == 2
    assert pydantic.TypeAdapter(named.Swapped).validate_python({"second": "b"}) == named.Swapped(second="b")


def test_pydantic_asks_a_mixin_that_follows_the_message(named, pydantic):
    from pydantic_core import core_schema

    class FromText:
        @classmethod
        def __get_pydantic_core_schema__(cls, source, handler):
            return core_schema.no_info_plain_validator_function(lambda text: cls(note=text))

    class Item(named.Item, FromText):
        pass

    assert pydantic.TypeAdapter(Item).validate_python("new") == Item(note="new")


def test_pydantic_writes_and_describes_only_the_python_names(make, pydantic):
    item = make(NAMES_SCHEMA, nullable=True).module().Item
    adapter = pydantic.TypeAdapter(item)
    names = [field.name for field in dataclasses.fields(item)]
    assert list(adapter.dump_python(item(), by_alias=True)) == names
    for mode in "validation", "serialization":
        assert list(adapter.json_schema(mode=mode)["$defs"]["Item"]["properties"]) == names


def test_fields_that_pydantic_omits_read_as_their_defaults(make, nullable, pydantic):
    fresh = make(SCHEMA, nullable=nullable).module()  # no constructor has prepared these classes
    assert pydantic.TypeAdapter(fresh.User).validate_python({"name": "x"}).admin is False
    team = pydantic.TypeAdapter(fresh.Team).validate_python({"lead": {}})
    assert (team.open, team.tags, team.color.name, team.lead.admin) == (False, [], "UNSPECIFIED", False)
    assert encode(team) == b"\x2a\x00"
    assert pydantic.TypeAdapter(fresh.Former).validate_python({}).open is False
    assert encode(pydantic.TypeAdapter(fresh.Pay).validate_python({"cash": 0})) == b"\x18\x00"


def test_a_subclass_with_a_hook_of_its_own_reads_no_placeholder(either, pydantic):
    seen = []

    @dataclasses.dataclass(eq=False, repr=False)
    class Checked(either.User):
        def __post_init__(self):
            seen.append(self.admin)

    pydantic.TypeAdapter(Checked).validate_python({})
    assert seen == [False]


def test_copy_replace_keeps_presence_and_switches_a_oneof(either):
    replace = copy.replace if sys.version_info >= (3, 13) else lambda message, **given: message.__replace__(**given)
    spec = decode(either.Spec, b"\x0a\x01a" + UNKNOWN_FIELD)
    assert encode(replace(spec, image="b")) == b"\x0a\x01b" + UNKNOWN_FIELD
    pay = either.Pay(cash=3)
    assert (encode(replace(pay, card="x")), encode(pay)) == (b"\x12\x01x", b"\x18\x03")
    with pytest.raises(TypeError, match="Pay has no field 'crad'"):
        replace(pay, crad="x")


def test_a_time_that_was_only_read_stays_unset_in_copies(either):
    pay = either.Pay(at=either.Pay().at)
    assert encode(pay) == encode(copy.deepcopy(pay)) == b""


def test_to_dict_names_a_field_with_a_wrong_value(either):
    with pytest.raises(EncodeError, match=r"Team\.lead: expected User, found dict"):
        either.Team(lead={"name": "x"}).to_dict()
    with pytest.raises(EncodeError, match=r"Blob\.data: expected bytes, found str"):
        either.Blob(data="").to_dict()


def test_an_enum_pickles_with_and_without_a_name(either):
    known, unknown = pickle.loads(pickle.dumps([either.Color.RED, either.Color.try_value(7)]))  # noqa: S301
    assert known is either.Color.RED
    assert (type(unknown), unknown, unknown.name, repr(unknown)) == (either.Color, 7, None, "Color.try_value(7)")


def test_an_enum_is_found_by_both_of_its_names(either):
    for name in ("RED", "COLOR_RED"):
        assert either.Color.from_string(name) is either.Color[name] is either.Color.RED
    with pytest.raises(ValueError, match="Unknown value BLUE"):
        either.Color.from_string("BLUE")


def test_pydantic_takes_an_enum_by_name_or_by_any_number(either, pydantic):
    adapter = pydantic.TypeAdapter(either.Color)
    assert adapter.validate_python("COLOR_RED") is adapter.validate_json("1") is either.Color.RED
    assert adapter.dump_json(adapter.validate_python(7)) == b"7"
    assert adapter.dump_python(either.Color.RED) is either.Color.RED
    assert adapter.json_schema(mode="serialization") == {"type": "integer"}
    for wrong in ("BLUE", 2**31, 1.5):
        with pytest.raises(pydantic.ValidationError):
            adapter.validate_python(wrong)

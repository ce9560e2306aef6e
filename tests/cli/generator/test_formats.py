"""JSON, the text format, Hypothesis and reflection on a schema with extensions, with google.protobuf as the oracle."""

import asyncio
import copy
import json
import random
import shutil
import subprocess
import sys

import betterproto.lib.google.protobuf as pb
import pytest
from google.protobuf import json_format, text_format
from hypothesis import Phase, find, given, settings
from hypothesis import strategies as st
from hypothesis.vendor.pretty import pretty

from orbit_lite.actors.values.messages.protobuf import ProtobufCodec
from orbit_lite.codec import EncodeError, decode, encode
from orbit_lite.codec.descriptors import DescriptorPool
from orbit_lite.codec.extensions import options_of
from orbit_lite.codec.json import JsonError, from_json, to_json
from orbit_lite.codec.text import from_text, to_text
from orbit_lite.errors import ParseError
from orbit_lite.rpc import Server
from orbit_lite.rpc.wire.details import StatusDetail, decoded
from orbit_lite.services import reflection_services
from orbit_lite.testing.strategies import protos
from tests.helpers.loopback import listening

IMPORTS = "".join(
    f'import "google/protobuf/{name}.proto";'
    for name in ("any", "duration", "empty", "field_mask", "struct", "timestamp", "wrappers")
)
TRANSIT = f"""syntax = "proto2"; package transit; {IMPORTS}
enum Mode {{ MODE_BUS = 1; MODE_RAIL = -2; }}
message Stop {{ required sint32 id = 1; extensions 10 to 20; }}
message Trip {{
  optional string routeName = 1;
  repeated float speeds = 2;
  optional bytes token = 3;
  optional Mode mode = 4;
  map<int64, Stop> stops = 5;
  map<string, google.protobuf.Duration> delays = 6;
  repeated group Leg = 7 {{ optional fixed64 length = 1; }}
  oneof fare {{ bool free = 8; double price = 9; }}
  optional google.protobuf.Any detail = 10;
  optional google.protobuf.Value note = 11;
  optional google.protobuf.FieldMask mask = 12;
  optional google.protobuf.UInt64Value seats = 200;
  reserved "driver";
  extensions 100 to 199;
}}
service Trips {{ rpc Echo(Trip) returns (Trip); }}
"""
METRO = """syntax = "proto2"; package metro; import "0.proto"; import "google/protobuf/timestamp.proto";
extend transit.Trip {
  optional transit.Trip next = 100;
  repeated transit.Mode modes = 101 [packed = true];
  optional google.protobuf.Timestamp at = 102;
  optional group Car = 103 { optional int32 doors = 1; }
  optional string train = 104;
}
message Line { extend transit.Stop { optional int64 platform = 10; } }
"""
SPELLINGS = """
routeName: "a\\x41\\101" '\\u00e9\\n'; speeds: [1f, .5, -inf], speeds: 1e3 speeds: []  # a comment
mode: -2 stops [{ key: 0x10 value < id: 010 [metro.Line.platform]: 0 > }, { value { id: 1 } }]
delays { key: "a" value { nanos: 1 } } delays { key: "a" value: { seconds: 2 } }
Leg {} Leg: < length: 7 > free: t [metro.modes]: [MODE_BUS, 1] [metro.car] { doors: 2 }
detail { [type.googleapis.com/transit.Stop] { id: 3 } }
"""


@pytest.fixture(scope="module")
def made(make, nullable):
    return make(TRANSIT, METRO, nullable=nullable)


@pytest.fixture(scope="module")
def transit(made):
    return made.module("transit")


@pytest.fixture(scope="module")
def pool(made):
    pool = DescriptorPool()
    pool.add_set((made.folder / "descriptors.binpb").read_bytes())
    return pool


def their_text(made, data, **options):
    return text_format.MessageToString(
        made.theirs("transit.Trip").FromString(data), descriptor_pool=made.pool, **options
    )


def read_by_them(made, parse, value):
    return parse(value, made.theirs("transit.Trip")(), descriptor_pool=made.pool).SerializeToString()


@pytest.mark.slow
@given(data=st.data())
def test_text_and_json_agree_with_google_in_both_directions(made, transit, pool, data):
    sent = encode(data.draw(protos(transit.Trip)))
    text = their_text(made, sent)  # texts are compared, since NaN and the bytes in an Any differ among equal messages
    document = json_format.MessageToDict(made.theirs("transit.Trip").FromString(sent), descriptor_pool=made.pool)
    styles = ("as_utf8", "as_one_line", "pointy_brackets", "use_short_repeated_primitives", "force_colon")
    styled = their_text(made, sent, **{style: data.draw(st.booleans()) for style in styles})
    for cls, options in ((transit.Trip, {}), (pool.message("transit.Trip"), {"types": pool.message})):
        ours = decode(cls, sent)
        assert to_json(ours, **options) == document
        assert their_text(made, encode(from_json(cls, document, **options))) == text
        assert their_text(made, read_by_them(made, text_format.Parse, to_text(ours, **options))) == text
        assert their_text(made, encode(from_text(cls, styled, **options))) == text


def test_a_handwritten_text_is_read_and_laid_out_as_by_google(made, transit):
    expected = their_text(made, read_by_them(made, text_format.Parse, SPELLINGS), as_utf8=True)
    assert to_text(from_text(transit.Trip, SPELLINGS)) == expected


def test_a_reserved_field_is_skipped(transit, pool):
    for cls in (transit.Trip, pool.message("transit.Trip")):
        assert to_text(from_text(cls, "driver: [-1, 'a'] driver { a < [b.c]: d > } free: 1")) == "free: true\n"
        with pytest.raises(ParseError, match="deeper than 100"):
            from_text(cls, "driver {" * 1000)


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("mode: BUS", "did you mean MODE_BUS"),
        ("mode: BUSS", "; it has MODE_BUS, MODE_RAIL$"),
        ("mode: 3", 'has no "3"; it has MODE_BUS, MODE_RAIL$'),
        ("free: t price: 1", "price cannot stand beside free"),
        ("stops { value {} }", "column 16: transit.Stop ends without its required field id"),
        ("stops { key: 1 }", "required field value"),
        ("[metro.train]: '' [metro.train]: ''", "given twice"),
        ("detail { [a/no.Such] {} }", 'no message "no.Such"'),
    ],
)
def test_a_text_against_the_schema_is_refused(transit, text, problem):
    with pytest.raises(ParseError, match=problem):
        from_text(transit.Trip, text)


def test_text_ignores_on_request_what_googles_json_ignores(make):
    made = make("""syntax = 'proto3'; package older; enum E { A = 0; B = 1; }
        message M { repeated E list = 1; map<string, E> map = 2; oneof o { E e = 3; M inner = 4; } }""")
    text = """list: [B, NEW] map { key: 'a' value: NEW } map { key: 'b' value: B }
        e: NEW inner { e: NEW new { x: [1] } } [no.such]: 1"""
    document = {"list": ["B", "NEW"], "map": {"a": "NEW", "b": "B"}, "inner": {"e": "NEW", "new": {"x": [1]}}}
    theirs = json_format.ParseDict(document, made.theirs("older.M")(), ignore_unknown_fields=True)
    assert encode(from_text(made.module("older").M, text, ignore_unknown=True)) == theirs.SerializeToString()
    with pytest.raises(ParseError, match="found the end"):
        from_text(made.module("older").M, "new {", ignore_unknown=True)


def test_json_skips_a_null_extension_and_on_request_an_unknown_one(transit):
    document = {"[metro.train]": None, "[no.such]": 1}
    assert encode(from_json(transit.Trip, document, ignore_unknown=True)) == b""
    with pytest.raises(JsonError, match="import the module"):
        from_json(transit.Trip, document)


def test_to_dict_and_the_values_of_actors_have_no_extensions(transit):
    trip = from_text(transit.Trip, "[metro.train]: 'A' detail { [a/transit.Trip] { [metro.train]: 'B' } }")
    assert trip.to_dict() == ProtobufCodec().to_json(trip) == {"detail": {"@type": "a/transit.Trip"}}


def test_two_packages_with_one_message_each_use_their_own_extensions(make):
    schema = """syntax = 'proto2'; package twice; message M {{ extensions 1 to 3; }}
        message Rules {{ optional int32 {0} = 1; }}
        extend M {{ optional int32 {0} = 1; optional Rules rules = 2; {1} }}"""
    packages = {"a": make(schema.format("a", "")), "b": make(schema.format("b", "optional bool only_b = 3;"))}
    data = b"\x08\x01\x12\x02\x08\x02\x18\x01"
    for name, package in packages.items():
        cls = package.module("twice").M
        document = {f"[twice.{name}]": 1, "[twice.rules]": {name: 2}, "[twice.only_b]": True}
        assert to_json(decode(cls, data)) == document
        assert encode(from_json(cls, document)) == encode(from_text(cls, to_text(decode(cls, data)))) == data


def test_an_option_whose_number_two_packages_use_stays_unknown_with_one_warning(make):
    schema = """syntax = 'proto3'; package rivals; import 'google/protobuf/descriptor.proto';
        extend google.protobuf.MessageOptions {{ int32 {0} = 77001; }}
        message M {{ option ({0}) = 1; option deprecated = true; }}"""
    options, _ = (options_of(make(schema.format(name)).module("rivals").M) for name in "ab")
    with pytest.warns(RuntimeWarning, match=r"\[rivals.a\] and \[rivals.b\]"):  # a second warning would be an error
        assert to_json(options) == {"deprecated": True}
    assert to_text(options, unknown_fields=True) == "deprecated: true\n77001: 1\n"


def test_a_broken_extension_is_an_error(transit):
    for write, error in ((to_json, JsonError), (to_text, EncodeError)):
        with pytest.raises(error, match=r"metro\.next"):
            write(transit.Trip.FromString(b"\xa2\x06\x01\xff"))


@pytest.mark.parametrize("duplicate", [copy.copy, copy.deepcopy])
def test_messages_of_a_pool_and_details_of_an_error_copy_exactly(pool, duplicate):
    trip = from_text(pool.message("transit.Trip"), SPELLINGS)
    [detail] = decoded([StatusDetail("a/transit.Trip", encode(trip))], None)
    assert encode(duplicate(trip)) == encode(trip)
    assert to_text(duplicate(detail)) == to_text(trip)
    duplicate(trip).price = 1.0
    assert trip.free


def smallest(strategy, condition, phases=(Phase.generate, Phase.shrink)):
    return find(
        strategy, condition, random=random.Random(0), settings=settings(max_examples=1000, database=None, phases=phases)
    )


def test_extensions_and_unknown_fields_are_drawn_and_shrink_away(made, transit):
    stops = protos(transit.Stop, unknown_fields=True)
    assert pretty(smallest(stops, made.module("metro").line_platform.is_set)) == r"Stop.FromString(b'\x08\x00P\x00')"
    assert pretty(smallest(stops, lambda stop: stop.id > 9)) == "Stop(id=10)"
    assert encode(smallest(stops, lambda stop: to_text(stop) != to_text(stop, unknown_fields=True))) == b"\x08\0\x10\0"


def test_a_newer_peer_packs_a_well_formed_message_of_an_unknown_type():
    packed = smallest(protos(pb.Any, unknown_fields=True), lambda drawn: drawn.value and "type_url" in to_text(drawn))
    assert encode(decode(pb.Empty, packed.value)) == packed.value
    with pytest.raises(JsonError, match="is known here"):
        to_json(packed)


@pytest.mark.slow
def test_a_drawn_any_may_hold_a_message_of_the_same_module(transit):
    def holds_a_stop(trip):
        return trip.is_set("detail") and isinstance(trip.detail.unpack(), transit.Stop)

    assert smallest(protos(transit.Trip), holds_a_stop, phases=[Phase.generate]).detail.unpack().is_set("id")


@pytest.mark.slow
@pytest.mark.parametrize("tool", ["orbit-lite", "grpcurl"])
async def test_tools_send_show_and_describe_an_extension_from_a_file_that_the_service_does_not_import(
    made, transit, tool
):
    if tool == "grpcurl" and not shutil.which(tool):
        pytest.skip("grpcurl is not installed")
    command = [tool, "-plaintext"] if tool == "grpcurl" else [sys.executable, "-m", "orbit_lite", "call"]

    class Trips(transit.TripsBase):
        async def echo(self, trip):
            return trip

    async def run(*words):
        return await asyncio.to_thread(subprocess.check_output, [*command, *words], text=True)

    descriptors = [(made.folder / "descriptors.binpb").read_bytes()]
    async with listening(Server([Trips(), *reflection_services(["transit.Trips"], descriptors=descriptors)])) as server:
        address = f"127.0.0.1:{server.port}"
        trip = {"[metro.train]": "A12", "stops": {"1": {"id": 1, "[metro.Line.platform]": "2"}}}
        assert json.loads(await run("-d", json.dumps(trip), address, "transit.Trips/Echo")) == trip
        assert "optional string train = 104;" in await run(address, "describe", "metro.train")


@pytest.mark.parametrize("duplicate", [copy.copy, copy.deepcopy])
def test_betterproto_shows_the_copy_of_its_own_message_that_was_filled_in_place(duplicate):
    options = pb.FileOptions()
    options.uninterpreted_option.append(pb.UninterpretedOption(double_value=1.0))
    encode(options)  # from now on, the class has our copies
    assert pb.FileDescriptorProto(options=duplicate(options)).to_dict() == {"options": options.to_dict()}

"""Edition 2026 and the JSON names of its enum values, beside google.protobuf. `tests/interop` has the real protoc."""

import asyncio
import json
import sys

import pytest
from grpclib.const import Cardinality, Handler

from orbit_lite.cli.generator import protoc
from orbit_lite.cli.generator.modules import files_of
from orbit_lite.codec import decode, encode
from orbit_lite.codec.descriptors import DescriptorError, DescriptorPool
from orbit_lite.codec.json import JsonError, from_json, to_json
from orbit_lite.codec.text import from_text, to_text
from orbit_lite.errors import OrbitError, ParseError
from orbit_lite.rpc import Server
from tests import needs
from tests.helpers.loopback import listening

pytest.importorskip("google.protobuf.json_enumvalue_options_pb2", reason="it needs protobuf 7.36")
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory, text_format

SHOP = r"""
name: "shop.proto" package: "shop" syntax: "editions" edition: EDITION_2026
option_dependency: "google/protobuf/json_enumvalue_options.proto"
enum_type {
  name: "Size" options { allow_alias: true }
  value { name: "SIZE_UNSPECIFIED" number: 0 options { [pb.enumvalue.json] { string: "none" } } }
  value { name: "SIZE_S" number: 1 }
  value { name: "SIZE_L" number: 2 options { [pb.enumvalue.json] { string: "x-\"é\"\n'" } } }
  value { name: "SIZE_BIG" number: 2 options { [pb.enumvalue.json] { string: "x-\"é\"\n'" } } }
  value { name: "SIZE_M" number: 3 options { [pb.enumvalue.json] { string: "S" } } }
  value { name: "SIZE_BLANK" number: 4 options { [pb.enumvalue.json] { string: "" } } }
}
enum_type {
  name: "Seal" options { features { enum_type: CLOSED } }
  value { name: "WAX" number: 1 options { [pb.enumvalue.json] { string: "wax" } } }
  value { name: "NO" number: 2 options { [pb.enumvalue.json] { string: "" } } }
}
message_type {
  name: "Order"
  field { name: "size" number: 1 label: LABEL_OPTIONAL type: TYPE_ENUM type_name: ".shop.Size" }
  field { name: "sizes" number: 2 label: LABEL_REPEATED type: TYPE_ENUM type_name: ".shop.Size" }
  field { name: "by_key" number: 3 label: LABEL_REPEATED type: TYPE_MESSAGE type_name: ".shop.Order.ByKeyEntry" }
  field { name: "seals" number: 4 label: LABEL_REPEATED type: TYPE_ENUM type_name: ".shop.Seal" }
  nested_type {
    name: "ByKeyEntry" options { map_entry: true }
    field { name: "key" number: 1 label: LABEL_OPTIONAL type: TYPE_STRING }
    field { name: "value" number: 2 label: LABEL_OPTIONAL type: TYPE_ENUM type_name: ".shop.Size" }
  }
}
service { name: "Shop" method { name: "Echo" input_type: ".shop.Order" output_type: ".shop.Order" } }
"""


def shop():
    return text_format.Parse(SHOP, descriptor_pb2.FileDescriptorProto())


def pool_of(file):
    pool = DescriptorPool()
    pool.add(file.SerializeToString())
    return pool


@pytest.fixture(scope="module")
def theirs():
    return message_factory.GetMessageClass(descriptor_pool.DescriptorPool().Add(shop()).message_types_by_name["Order"])


@pytest.fixture(scope="module", params=["default", "unset-none", "pool"])
def ours(request, install):
    if request.param == "pool":
        return pool_of(shop()).message("shop.Order")
    return install(files_of([shop().SerializeToString()], nullable=request.param != "default")).module("shop").Order


@pytest.mark.parametrize("size", [0, 1, 2, 3, 4, 77])
def test_each_value_is_written_and_read_as_google_does(ours, theirs, size):
    message = theirs(size=size, sizes=[size, 1], by_key={"a": size}, seals=[1, 2])
    says, order = json_format.MessageToDict(message), decode(ours, message.SerializeToString())
    assert to_json(order) == says
    assert theirs.FromString(encode(from_json(ours, says))) == message
    if hasattr(ours, "_orbit_fields"):  # a pool's classes have betterproto's methods
        assert json.loads(order.to_json()) == says
    assert to_text(order) == text_format.MessageToString(message)
    assert theirs.FromString(encode(from_text(ours, to_text(order)))) == message


def test_json_also_takes_the_proto_names_but_text_takes_only_those(ours, theirs):
    says = {"sizes": ["SIZE_UNSPECIFIED", "SIZE_L", "SIZE_BIG", "SIZE_M"], "seals": ["WAX"]}
    assert theirs.FromString(encode(from_json(ours, says))) == json_format.ParseDict(says, theirs())
    with pytest.raises(JsonError, match="has no"):
        from_json(ours, {"size": "NONE"})
    with pytest.raises(OrbitError, match='has no "none"'):
        from_text(ours, "size: none")


async def test_call_reads_writes_and_describes_the_names(orbit, tmp_path):
    class Echo:
        async def echo(self, stream):
            await stream.send_message(await stream.recv_message())

        def __mapping__(self):
            return {"/shop.Shop/Echo": Handler(self.echo, Cardinality.UNARY_UNARY, bytes, bytes)}

    (tmp_path / "set").write_bytes(descriptor_pb2.FileDescriptorSet(file=[shop()]).SerializeToString())
    async with listening(Server([Echo()])) as server:
        call = "call", f"127.0.0.1:{server.port}", "--descriptors", tmp_path / "set"
        echoed = await asyncio.to_thread(
            orbit, *call, "shop.Shop/Echo", "-d", '{"sizes": ["none", "SIZE_M", "SIZE_S"]}'
        )
        described = await asyncio.to_thread(orbit, *call, "describe", "shop.Size")
    assert json.loads(echoed.out) == {"sizes": ["none", "S", "SIZE_S"]}
    assert 'SIZE_M = 3 [(pb.enumvalue.json).string = "S"];' in described.out


def later_edition(file):
    file.edition = descriptor_pb2.EDITION_UNSTABLE


def later_feature(file):
    file.message_type[0].field[1].options.features.MergeFromString(b"\x50\x01")


def later_value(file):
    file.options.features.MergeFromString(b"\x28\x07")


def one_name_twice(file):
    file.enum_type[0].value.add(name="none", number=9)


def no_text(file):
    serialized = file.SerializeToString()
    return serialized.replace(b"\n\x04none", b"\n\x04no\xff\xff")


@pytest.mark.parametrize(
    ("change", "cause"),
    [
        (later_edition, "shop.proto: only proto2, proto3 and the editions 2023, 2024 and 2026"),
        (later_feature, "shop.proto: the feature with the number 10 of sizes is not supported"),
        (later_value, "shop.proto: features.message_encoding = 7 of the file is not supported"),
        (one_name_twice, "none: in JSON, 'none' is also the name of another value"),
        (no_text, r"SIZE_UNSPECIFIED: its \(pb.enumvalue.json\) is not valid"),
    ],
)
def test_what_is_not_honoured_is_refused_by_generate_and_by_a_pool(change, cause):
    file = shop()
    serialized = change(file) or file.SerializeToString()
    with pytest.raises(DescriptorError, match=cause):
        files_of([serialized])
    pool = DescriptorPool()
    pool.add(serialized)
    assert pool.services() == ("shop.Shop",)
    with pytest.raises(DescriptorError, match=cause):
        pool.enum("shop.Size")


@needs.posix_files
def test_a_protoc_that_is_too_old_says_what_to_do_and_gives_way_to_that_on_the_path(tmp_path, monkeypatch):
    pytest.importorskip("grpc_tools")
    old = [sys.executable, "-c", "exit('a.proto:1:1: Edition 2024 is later than the maximum supported edition 2023')"]
    (tmp_path / "a.proto").write_text('edition = "2024"; message A {}', "utf-8")
    (tmp_path / "protoc").touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    bundled, on_path = protoc._find_protoc()
    assert on_path == [str(tmp_path / "protoc")]
    monkeypatch.setattr(protoc, "_find_protoc", lambda: [old, bundled])
    assert protoc.generate(["a.proto"], include=[tmp_path]).files
    monkeypatch.setattr(protoc, "_find_protoc", lambda: [old])
    with pytest.raises(ParseError, match="Put a newer protoc on PATH"):
        protoc.generate(["a.proto"], include=[tmp_path])

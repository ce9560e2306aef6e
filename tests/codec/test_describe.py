"""`describe` prints the .proto file again, as far as the descriptor holds it."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import betterproto.lib.google.protobuf as pb
import pytest

from orbit_lite.codec import encode
from orbit_lite.codec.descriptors import DescriptorPool, SymbolNotFound
from tests.helpers.programs import run_python

PACKAGE = "orbit.test.features"


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("Nothing", "message Nothing {}"),
        ("Forest", "message Forest {Tree root = 1; map<int32, Tree> trees = 2;}"),
        ("Colour", "enum Colour {COLOUR_NONE = 0; RED = 1; GREEN = 2; DEEP_BLUE = 1000000; INFRARED = -1;}"),
        ("Alias", "enum Alias {option allow_alias = true; ALIAS_ZERO = 0; ALIAS_ONE = 1; ALIAS_UNO = 1;}"),
        ("Features.Up", "rpc Up(stream Scalars) returns (google.protobuf.Empty);"),
        ("Features/Both", "rpc Both(stream Edges.Inner) returns (stream Maps);"),
        ("Edges.Inner", "message Inner {enum Kind {KIND_ZERO = 0; KIND_ONE = 1;} Kind kind = 1; int32 depth = 2;}"),
    ],
)
def test_a_declaration_reads_as_it_was_written(pool: DescriptorPool, name: str, text: str) -> None:
    described = pool.describe(f"{PACKAGE}.{name}")
    assert " ".join(described.split()).replace("{ ", "{").replace(" }", "}") == text


@pytest.mark.parametrize(
    ("name", "line"),
    [
        ("Scalars", "  Colour colour = 16;"),
        ("Optionals", "  optional Scalars message = 17;"),
        ("Repeated", "  repeated sint64 sint64 = 6;"),
        ("Unpacked", "  repeated int32 int32 = 1 [packed = false];"),
        ("Maps", "  map<string, google.protobuf.Timestamp> of_timestamp = 19;"),
        ("Choice", "  oneof second {\n    Tree tree = 16;\n    fixed64 fixed64 = 17;\n  }"),
        ("Edges", '  string with_json_name = 20003 [json_name = "@other"];'),
        ("Edges", "  repeated Inner.Kind kinds = 20000;"),
        ("Features", "  rpc Down(google.protobuf.Empty) returns (stream Tree);"),
    ],
)
def test_every_part_has_its_line(pool: DescriptorPool, name: str, line: str) -> None:
    assert f"{line}\n" in pool.describe(f"{PACKAGE}.{name}")


def test_an_unknown_name_cannot_be_described(pool: DescriptorPool) -> None:
    with pytest.raises(SymbolNotFound):
        pool.describe(f"{PACKAGE}.Nowhere")


def test_text_that_a_peer_chose_stays_on_its_line() -> None:
    field = pb.FieldDescriptorProto(
        name="f",
        number=1,
        type=pb.FieldDescriptorProtoType(9),
        label=pb.FieldDescriptorProtoLabel(1),
        json_name='x"];\n}\nmessage Fake {',
        default_value="a\x1b[2J\nb",
    )
    message = pb.DescriptorProto(name="M", field=[field], reserved_name=['"\n'])
    pool = DescriptorPool()
    pool.add(encode(pb.FileDescriptorProto(name="a.proto", message_type=[message])))
    text = pool.describe("M")
    assert len(text.splitlines()) == 4
    assert "\x1b" not in text
    assert '\\"];' in text


def test_protoc_reads_the_text_and_makes_the_same_descriptors(
    pool: DescriptorPool, google: Any, descriptor_set: bytes, tmp_path: Path
) -> None:
    pytest.importorskip("grpc_tools", reason="protoc comes with grpcio-tools")
    descriptor_pb2 = pytest.importorskip("google.protobuf.descriptor_pb2")
    original = descriptor_pb2.FileDescriptorSet.FromString(descriptor_set).file[-1]
    parts = ["Colour", "Alias", *(item.name for item in original.message_type), "Features"]
    imports = "".join(f'import "{name}";\n' for name in original.dependency)
    body = "\n".join(pool.describe(f"{PACKAGE}.{part}") for part in parts)
    source = tmp_path / "features.proto"
    source.write_text(f'syntax = "proto3";\npackage {PACKAGE};\n{imports}{body}\n')
    out = tmp_path / "out.binpb"
    arguments = ["-m", "grpc_tools.protoc", f"-I{tmp_path}", f"--descriptor_set_out={out}", source.name]
    run_python(*arguments, cwd=tmp_path, env=os.environ, timeout=60)
    (again,) = descriptor_pb2.FileDescriptorSet.FromString(out.read_bytes()).file
    assert {item.name: item for item in again.message_type} == {item.name: item for item in original.message_type}
    assert list(again.enum_type) == list(original.enum_type)
    assert list(again.service) == list(original.service)


SOURCES = {
    "proto2": r"""syntax = "proto2"; package shop.v1;
        message Item {}
        message Order {
          message Item {}
          message shop { message v1 {} }
          message v1 {}
          optional Item own = 1;
          optional .shop.v1.Item hidden = 2;
          map<string, .shop.v1.Item> hidden_values = 3;
          optional string folder = 4 [default = "C:\\temp\\new \"é\" \0011 \x7f \u0085 \u202e \U000e0001"];
          optional bytes mark = 5 [default = "a\"b'\\n\n\377\0"];
          optional string long = 6 [default = "LONG", json_name = "a\\b"];
          optional string token = 7 [default = "TOKEN"];
          required double least = 8 [default = -inf];
          repeated group Line = 9 { optional int32 count = 1; }
          oneof choice { group Gift = 10 {} int32 none = 11; }
          extend Order { optional int32 rank = 100; }
          extensions 100 to max;
          reserved 20 to 22; reserved "old";
        }""",
    "edition": """edition = "2023"; package shop.v1;
        message Item {}
        message Order {
          enum Size { option features.enum_type = CLOSED; SMALL = 1; }
          int32 plain = 1;
          int32 needed = 2 [features.field_presence = LEGACY_REQUIRED];
          Item item = 3 [features.message_encoding = DELIMITED];
          string raw = 4 [features.utf8_validation = NONE];
          repeated int32 many = 5 [features.repeated_field_encoding = EXPANDED];
          reserved old;
        }""",
}


@pytest.mark.parametrize("name", SOURCES)
def test_odd_declarations_read_back_as_they_were_written(name: str, tmp_path: Path) -> None:
    protoc = pytest.importorskip("grpc_tools.protoc")

    def compiled(text):
        (tmp_path / "shop.proto").write_text(text, encoding="utf-8")
        assert protoc.main(["protoc", f"-I{tmp_path}", f"-o{tmp_path / 'out'}", "shop.proto"]) == 0, text
        return (tmp_path / "out").read_bytes()

    source = SOURCES[name].replace("LONG", "x" * 500).replace("TOKEN", f"ORB1-{'a' * 52}-{'b' * 26}")
    original, pool = compiled(source), DescriptorPool()
    pool.add_set(original)
    printed = [source.partition("\n")[0], pool.describe("shop.v1.Item"), pool.describe("shop.v1.Order")]
    assert compiled("\n".join(printed)) == original

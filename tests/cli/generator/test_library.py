"""A user's schema imports the library's files, and gets the library's classes."""

import dataclasses
import importlib
from pathlib import Path

import pytest
from hypothesis import given

from orbit_lite.cli.generator import library, protoc
from orbit_lite.cli.generator.modules import DESCRIPTORS, files_of
from orbit_lite.codec import EncodeError, decode, encode, encoder_of
from orbit_lite.codec.descriptors import DescriptorPool, FileSet
from orbit_lite.codec.plan import CLASSES
from orbit_lite.converters import AddressableReferenceConverter, MessageConverter
from orbit_lite.converters.presence import is_present
from orbit_lite.errors import SerializationError
from orbit_lite.model import AddressableReference
from orbit_lite.rpc.wire import serialization
from orbit_lite.services.reflection import shipped_descriptors
from orbit_lite.testing import strategies as orbit
from orbit_proto.orbit import shared

pytestmark = pytest.mark.repeated(by="isolated")

SCHEMA = Path(__file__).parents[3] / "schema"
METER = """syntax = "proto3";
package acme;
import "orbit/shared/addressable.proto";
import "orbit/shared/messages.proto";
import "orbit/shared/node.proto";
message Reading {
  orbit.shared.AddressableReferenceProto meter = 1;
  map<string, orbit.shared.NodeIdProto> nodes = 2;
  orbit.shared.NodeStatusProto status = 3;
}
service Meters { rpc Relay(orbit.shared.MessageProto) returns (Reading); }
"""
KITCHEN = AddressableReference.of("Meter", "kitchen")


@pytest.fixture(scope="module")
def generate(tmp_path_factory, install):
    """Return a function that generates METER. `copies` has the user's own files by their names, and `named`
    has further inputs.
    """
    pytest.importorskip("grpc_tools", reason="the extra `generate` is not installed")

    def generate(copies=(), named=(), **options):
        folder = tmp_path_factory.mktemp("protos")
        texts = {"meter.proto": METER, **dict(copies)}
        for name, text in texts.items():
            protoc.write(folder / name, text.encode())
        registered = dict(CLASSES)
        made = install(protoc.generate([*texts, *named], include=[folder], **options).files)
        CLASSES.update(registered)  # other tests must not find copies of the library's classes
        return made

    return generate


@pytest.fixture(scope="module")
def made(generate, nullable):
    return generate(nullable=nullable)


@pytest.fixture(scope="module")
def earlier(generate):
    """A package with copies of the library's classes, as earlier releases wrote it."""
    files = {f"orbit/shared/{name}.proto": source_of(name) for name in ("addressable", "messages", "node")}
    return generate(files, nullable=True)


def source_of(name):
    return (SCHEMA / f"orbit/shared/{name}.proto").read_text(encoding="utf-8")


def test_fields_and_methods_take_and_give_the_classes_of_the_converters(made):
    acme = made.module("acme")
    sent = acme.Reading(AddressableReferenceConverter.to_proto(KITCHEN), {"a": shared.NodeIdProto("b")}, 1)
    received = decode(acme.Reading, encode(sent))
    assert type(received.meter) is shared.AddressableReferenceProto
    assert AddressableReferenceConverter.from_proto(received.meter) == KITCHEN
    assert received.nodes == {"a": shared.NodeIdProto("b")}
    assert received.status is shared.NodeStatusProto(1)
    assert acme.MetersBase().__mapping__()["/acme.Meters/Relay"].request_type is shared.MessageProto


def test_a_named_file_of_the_library_gives_copies_in_the_style_of_unset_none(generate):
    pydantic = pytest.importorskip("pydantic")
    acme = generate(named=["orbit/shared/messages.proto"], nullable=True).module("acme")
    reading = decode(acme.Reading, b"\x0a\x05\x12\x03\x0a\x01k")  # its key is of a file that is only imported
    assert dataclasses.asdict(reading)["meter"]["key"]["int32_key"] is None
    assert dataclasses.replace(reading.meter.key, string_key="x").string_key == "x"
    adapter = pydantic.TypeAdapter(acme.Reading)
    assert adapter.validate_json(adapter.dump_json(reading)) == reading


def test_a_named_file_keeps_the_classes_of_the_library_in_the_default_style(generate):
    assert generate(named=["orbit/shared/node.proto"]).module("orbit", "shared").NodeIdProto is shared.NodeIdProto


def test_the_descriptors_go_together_with_those_of_the_library(made):
    pool = DescriptorPool()
    pool.add_set(shipped_descriptors())
    pool.add_set((made.folder / DESCRIPTORS).read_bytes())
    assert pool.missing == ()


@pytest.mark.slow
def test_every_class_of_the_library_keeps_its_path_in_a_generated_package(install):
    made = install(files_of(decode(FileSet, library.descriptor_set()).file))
    for name in ("shared", "consensus", "transactions", "lite"):
        ours, theirs = importlib.import_module(f"orbit_proto.orbit.{name}"), made.module("orbit", name)
        classes = {key: value for key, value in vars(ours).items() if key[0].isalpha()}  # pytest adds names with "@"
        assert {key: getattr(theirs, key) for key in classes} == classes


def test_a_copy_with_fewer_fields_and_another_file_in_the_package_get_the_classes_of_the_library(generate):
    older = source_of("node").replace("string namespace = 2;", "")
    assert older != source_of("node")
    own = 'syntax = "proto3"; package orbit.shared; message Own {}'
    module = generate({"orbit/shared/node.proto": older, "own.proto": own}).module("orbit", "shared")
    assert module.NodeIdProto is shared.NodeIdProto
    assert module.Own.__module__ == module.__name__


def test_a_copy_with_another_field_keeps_it_and_so_do_the_files_that_use_it(generate):
    altered = source_of("node").replace("string namespace = 2;", "string namespace = 2; string zone = 9;")
    module = generate({"orbit/shared/node.proto": altered}).module("orbit", "shared")
    lease = module.AddressableLeaseProto(node_id=module.NodeIdProto(zone="north"))
    assert decode(module.AddressableLeaseProto, encode(lease)).node_id.zone == "north"


@given(message=orbit.messages())
def test_converters_read_the_copies_of_an_earlier_package(earlier, message):
    copy = decode(earlier.module("orbit", "shared").MessageProto, encode(MessageConverter.to_proto(message)))
    assert MessageConverter.from_proto(copy) == message
    assert is_present(copy.content, "error") == (copy.content.error is not None)


def test_an_error_tells_two_classes_of_one_name_apart(earlier):
    proto = AddressableReferenceConverter.to_proto(KITCHEN)
    copy = earlier.module("orbit", "shared").AddressableReferenceProto
    both = rf"{copy.__module__}\.AddressableReferenceProto, \w+ orbit_proto\.orbit\.shared\.AddressableReferenceProto"
    with pytest.raises(EncodeError, match=both):
        encode(earlier.module("acme").Reading(meter=proto))
    with pytest.raises(EncodeError, match=both):
        encoder_of(copy)(proto)
    with pytest.raises(SerializationError, match=r"must be other\.AddressableReferenceProto, not orbit_proto\."):
        serialization.encode(proto, type("AddressableReferenceProto", (), {"__module__": "other"}))

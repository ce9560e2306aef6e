"""The ways without grpcio-tools: the plugin, and a descriptor set."""

import dataclasses
import importlib.util
import inspect
import subprocess
import sys
from pathlib import Path

import betterproto.lib.google.protobuf as pb
import pytest

from orbit_lite.cli.generator import plugin, protoc
from orbit_lite.codec import decode, encode
from orbit_lite.codec.descriptors import FileSet
from orbit_lite.codec.json import from_json
from orbit_lite.errors import OrbitError
from tests.helpers.programs import run_python

pytestmark = [pytest.mark.pypy, pytest.mark.quick]

CODEC = Path(__file__).parents[2] / "codec"
SET = CODEC / "features.binpb"
MODULE = Path("orbit/test/features/__init__.py")


def load(path, name, monkeypatch):
    spec = importlib.util.spec_from_file_location(name, path)
    module = importlib.util.module_from_spec(spec)
    monkeypatch.setitem(sys.modules, name, module)
    spec.loader.exec_module(module)
    return {key: cls for key, cls in vars(module).items() if getattr(cls, "__module__", "") == name}


def offers(cls):
    if dataclasses.is_dataclass(cls):
        return [field.name for field in dataclasses.fields(cls)]
    if hasattr(cls, "__members__"):
        return dict(cls.__members__)
    return {name: list(inspect.signature(one).parameters) for name, one in vars(cls).items() if name[0] != "_"}


def test_the_plugin_gives_the_names_of_betterprotos_generator(tmp_path, monkeypatch):
    request = encode(plugin._Request(proto_file=decode(FileSet, SET.read_bytes()).file))
    command = [sys.executable, "-c", f"import {plugin.__name__} as plugin; plugin.main()"]
    response = decode(plugin._Response, subprocess.check_output(command, input=request))
    (tmp_path / "new.py").write_bytes({Path(file.name): file.content for file in response.file}[MODULE])
    new, old = load(tmp_path / "new.py", "new", monkeypatch), load(CODEC / "gen/features.py", "old", monkeypatch)
    assert offers(new.pop("FeaturesBlockingStub")) == offers(old["FeaturesStub"])  # betterproto has none
    assert {name: offers(cls) for name, cls in new.items()} == {name: offers(cls) for name, cls in old.items()}
    assert encode(new["Scalars"](int32=300, string="é")) == encode(old["Scalars"](int32=300, string="é"))


@pytest.mark.slow
def test_protoc_with_the_plugin_writes_what_the_command_writes(tmp_path):
    pytest.importorskip("grpc_tools")
    options = f"--plugin={Path(sys.executable).with_name('protoc-gen-orbit-lite')}", f"--orbit-lite_out={tmp_path}"
    command = [sys.executable, "-m", "grpc_tools.protoc", f"-I{CODEC}", *options, "features.proto"]
    assert subprocess.run(command, capture_output=True, text=True).stderr == ""
    assert protoc.read_tree(tmp_path) == protoc.generate(["features.proto"], include=[CODEC]).files
    refused = subprocess.run([*command, "--orbit-lite_opt=pydantic"], capture_output=True, text=True)
    assert "the plugin takes unset=none and redact=OPTION, and it got 'pydantic'" in refused.stderr
    subprocess.run([*command, "--orbit-lite_opt=unset=none"], check=True)
    assert protoc.read_tree(tmp_path) == protoc.generate(["features.proto"], include=[CODEC], nullable=True).files


@pytest.mark.slow
def test_the_plugin_takes_edition_2024_and_the_files_of_the_library(tmp_path):
    pytest.importorskip("grpc_tools")
    (tmp_path / "a.proto").write_text(
        'edition = "2024"; import "orbit/shared/node.proto"; import option "google/protobuf/cpp_features.proto";'
        "message A { orbit.shared.NodeIdProto node = 1; string text = 2 [features.(pb.cpp).string_type = STRING]; }",
        encoding="utf-8",
    )
    (out := tmp_path / "out").mkdir()
    options = f"--plugin={Path(sys.executable).with_name('protoc-gen-orbit-lite')}", f"--orbit-lite_out={out}"
    include = f"-I{tmp_path}", f"-I{Path(__file__).parents[3] / 'schema'}"
    run_python("-m", "grpc_tools.protoc", *include, *options, "a.proto")
    by_plugin, by_command = protoc.read_tree(out), protoc.generate(["a.proto"], include=[tmp_path]).files
    assert by_plugin.keys() == by_command.keys()
    for module in (Path("__init__.py"), Path("orbit/shared/__init__.py")):
        assert by_plugin[module] == by_command[module]
    for inputs, has_copies in ((["a.proto"], False), (["a.proto", "orbit/shared/node.proto"], True)):
        command = [sys.executable, "-m", "grpc_tools.protoc", *include, *options, "--orbit-lite_opt=unset=none"]
        subprocess.run([*command, *inputs], check=True)
        assert (b"class NodeIdProto(" in (out / "orbit/shared/__init__.py").read_bytes()) == has_copies


def test_fields_of_proto2_that_share_a_json_name_use_their_own(tmp_path, monkeypatch):
    fields = [{"name": name, "number": at, "type": "TYPE_INT32"} for at, name in enumerate(("a_b", "aB"), 1)]
    file = from_json(pb.FileDescriptorProto, {"name": "a.proto", "messageType": [{"name": "M", "field": fields}]})
    (tmp_path / "new.py").write_bytes(protoc.files_of([encode(file)])[Path("__init__.py")])
    message = load(tmp_path / "new.py", "new", monkeypatch)["M"](1, 2)
    assert message.to_dict() == message.to_pydict() == {"a_b": 1, "aB": 2}


def with_field(**field):
    return {"messageType": [{"name": "M", "field": [{"name": "f", "number": 1, **field}]}]}


def with_extension(**field):
    extension = {"name": "e", "number": 1, "type": "TYPE_INT32", "extendee": ".M", **field}
    return {"messageType": [{"name": "M"}], "extension": [extension]}


@pytest.mark.parametrize(
    ("file", "cause"),
    [
        (with_field(type="TYPE_MESSAGE", typeName=".Other"), "M needs Other, .* --include_imports"),
        (with_field(type="TYPE_INT32", defaultValue="x"), "M.f: 'x' is not a default"),
        (with_field(type="TYPE_INT32", name="a b"), "'a b' is not a valid name"),
        ({"package": "../up"}, "is not a package name"),
        ({"enumType": [{"name": "E"}]}, "E has no values"),
        ({"syntax": "editions", "edition": 1003}, "a.proto: only proto2, proto3 and the editions 2023, 2024 and 2026"),
        (with_extension(name="a = 1; b"), "is not a valid name"),
        (with_extension(number=0), "e: 0 is not a field number"),
        (with_extension(type=99), "e: no such type"),
        (with_extension(extendee=".Other"), "e needs Other, .* --include_imports"),
        (with_extension(name="M"), "M is declared twice"),
    ],
)
def test_what_cannot_be_generated_is_refused_with_its_cause(tmp_path, file, cause):
    (tmp_path / "set").write_bytes(encode(from_json(pb.FileDescriptorSet, {"file": [{"name": "a.proto", **file}]})))
    with pytest.raises(OrbitError, match=cause):
        protoc.from_descriptor_set(tmp_path / "set")

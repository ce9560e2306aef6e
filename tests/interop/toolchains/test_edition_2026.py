"""Each feature of edition 2026, as the newest protoc compiles it, has the effect that it has in google.protobuf."""

import subprocess
import sys
from pathlib import Path

import pytest
from google.protobuf import descriptor_pb2, descriptor_pool, json_enumvalue_options_pb2

from orbit_lite.cli.generator import protoc
from tests.cli.generator.editions import (  # noqa: F401  # they run here, too
    FEATURES,
    test_bytes_are_refused_known_and_written_again_in_the_same_way,
    test_extensions_follow_the_features_of_their_file_but_always_have_presence,
    test_messages_agree_in_binary_and_in_json,
)
from tests.cli.generator.editions import SCHEMA as SCHEMA_2024
from tests.cli.generator.packages import install, nullable  # noqa: F401  # fixtures

OPTIONS = json_enumvalue_options_pb2.DESCRIPTOR
SCHEMA = SCHEMA_2024.replace("KIND_SOME = 1", 'KIND_SOME = 1 [(pb.enumvalue.json).string = "a few"]').replace(
    "int32 number = 1;\n  Kind",
    "option features.enforce_proto_limits = LEGACY_NO_EXPLICIT_LIMITS; int32 number = 1; Kind",
)


@pytest.fixture(scope="module", params=FEATURES)
def made(request, java, install, nullable, tmp_path_factory):  # noqa: F811
    folder = tmp_path_factory.mktemp("protos")
    # Maven's protoc comes without its folder `include`.
    included = descriptor_pb2.FileDescriptorSet()
    for file in (descriptor_pb2.DESCRIPTOR, OPTIONS):
        included.file.add().MergeFromString(file.serialized_pb)
    (folder / "included").write_bytes(included.SerializeToString())
    option = request.param and f"option features.{request.param};"
    (folder / "a.proto").write_text(f'edition = "2026"; import option "{OPTIONS.name}"; {option}{SCHEMA}', "utf-8")
    (folder / "out").mkdir()
    plugin = f"--plugin={Path(sys.executable).with_name('protoc-gen-orbit-lite')}", "--orbit-lite_out=out"
    style = [f"--orbit-lite_opt=unset={'none' if nullable else 'default'}"]
    command = [java.tools / "protoc", "-I.", "--descriptor_set_in=included", "-oset", *plugin, *style, "a.proto"]
    subprocess.run(command, cwd=folder, check=True)
    pool = descriptor_pool.DescriptorPool()
    pool.Add(*descriptor_pb2.FileDescriptorSet.FromString((folder / "set").read_bytes()).file)
    made = install(protoc.read_tree(folder / "out"), pool)
    del made.classes["pb.enumvalue.JsonEnumValueOptions"]
    return made

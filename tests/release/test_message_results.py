"""JSON is a stored format. So messages give the values, the order of keys and the errors that 0.9.0 gave."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from releases import environment

pytestmark = [pytest.mark.upgrade, pytest.mark.slow, pytest.mark.timeout(900)]

RELEASE = "578f5569"
PROGRAM = Path(__file__).with_name("message_results.py")
CODEC = Path(__file__).parents[1] / "codec"
OLD = """
syntax = "proto2";
package old;
import "google/protobuf/any.proto";
import "google/protobuf/duration.proto";
import "google/protobuf/struct.proto";
import "google/protobuf/wrappers.proto";
enum Level { LOW = 1; HIGH = 2; }
enum Mode { OFF = 0; ON = 1; }
message Part { required int32 size = 1; optional string text = 2 [default = "none"]; }
message Record {
  optional float ratio = 9 [default = 0.1];
  required string user_name = 1;
  optional Level level = 2;
  repeated Level levels = 3 [packed = true];
  required Part part = 4;
  optional Part spare = 5;
  repeated group Row = 6 { optional sint64 cell = 1; }
  map<string, Mode> modes = 7;
  optional Bag bag = 8;
  extensions 100 to 199;
}
message Bag {
  repeated google.protobuf.Any anys = 1;
  map<int32, google.protobuf.Value> values = 2;
  repeated google.protobuf.Struct structs = 3;
  map<string, google.protobuf.FloatValue> floats = 4;
  oneof kind { google.protobuf.NullValue null = 5; google.protobuf.Duration wait = 6; Level a_int32 = 7; }
  extensions 100 to 199;
}
extend Record { optional string note = 100; optional Part extra = 101; repeated Level more = 102; }
extend Bag { optional string label = 100; optional google.protobuf.Value anything = 101; }
"""


def run(code, folder, *arguments):
    command = [sys.executable, "-P", *map(str, arguments)]
    options = {"cwd": folder, "env": environment(code)}
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, **options).stdout


@pytest.fixture(scope="module")
def folder(tmp_path_factory, code_of):
    """A folder with the classes that the release generates."""
    pytest.importorskip("grpc_tools")
    pytest.importorskip("numpy")
    folder = tmp_path_factory.mktemp("messages")
    shutil.copy(CODEC / "features.proto", folder)
    shutil.copy(CODEC / "gen" / "features.py", folder)
    (folder / "old.proto").write_text(OLD)
    for style in "default", "none":
        command = f"-m orbit_lite generate --unset {style} -o {style} features.proto old.proto"
        run(code_of(RELEASE), folder, *command.split())
    return folder


@pytest.mark.parametrize("style", ["default", "none", "betterproto", "pool"])
def test_good_and_spoiled_values_give_what_the_release_gave(style, folder, code_of):
    expected = run(code_of(RELEASE), folder, PROGRAM, style)
    for outcome in "to_json gives", "to_json raises EncodeError", "from_json raises JsonError", "== gives False":
        assert expected.count(outcome) > 100
    found = run(None, folder, PROGRAM, style)
    for line, expected_line in zip(found.splitlines(), expected.splitlines(), strict=True):
        assert line == expected_line

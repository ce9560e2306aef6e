"""Modules that the last release generated, and that users have committed, run on this version."""

import subprocess
from pathlib import Path

import pytest

from releases import RELEASES, environment, python

FEATURES = Path(__file__).parents[1] / "codec" / "features.binpb"

USE_OF_FEATURES = """
import pickle
import betterproto.lib.google.protobuf as pb
from made.orbit.test.features import Colour, WellKnown
from orbit_lite.codec.well_known import Struct

for struct in (pb.Struct(fields={"a": pb.Value(string_value="x")}), Struct.from_dict({"a": "x"})):
    message = WellKnown.FromString(bytes(WellKnown(struct=struct)))
    print(message.to_dict(), message.struct.fields["a"].string_value)
print(pickle.loads(pickle.dumps(Colour.INFRARED)))
"""


def output_of(command, variables, folder=None):
    return subprocess.run(command, env=variables, cwd=folder, stdout=subprocess.PIPE, text=True, check=True).stdout


@pytest.mark.slow
@pytest.mark.gate
def test_a_module_of_the_last_release_takes_both_kinds_of_struct_and_pickles_its_enums(code_of, tmp_path):
    generate = python("orbit_lite", "generate", "--descriptor-set", str(FEATURES), "-o", "made")
    output_of(generate, environment(code_of(RELEASES[-1])), tmp_path)
    (tmp_path / "use.py").write_text(USE_OF_FEATURES)
    printed = output_of([generate[0], "use.py"], environment(None), tmp_path)
    assert printed == "{'struct': {'a': 'x'}} x\n" * 2 + "INFRARED\n"

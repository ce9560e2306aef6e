"""Actors that keep values of each kind in each place, for release 0.8.0 and later.

Each module imports only the names that it uses, as a user's program does. The programs run in a folder that `generate`
has prepared.
"""

from __future__ import annotations

import subprocess
from pathlib import Path

from releases import environment, python

#: What the clock showed while a release was recorded.
RECORDED_AT = 1_583_020_800

_SCHEMA = """
syntax = "proto3";
package PACKAGE;
import "google/protobuf/any.proto";
import "google/protobuf/duration.proto";
import "google/protobuf/field_mask.proto";
import "google/protobuf/struct.proto";
import "google/protobuf/timestamp.proto";
enum Tier { TIER_UNSPECIFIED = 0; TIER_GOLD = 1; }
message Person { string full_name = 1; int32 age = 2; }
message Account {
  int64 balance_cents = 1; Tier account_tier = 2; repeated Person joint_holders = 3; Person holder = 4;
  google.protobuf.Timestamp opened_at = 5; google.protobuf.Duration notice = 6; map<int32, bytes> scans = 7;
  google.protobuf.Any detail = 8; google.protobuf.FieldMask shown_fields = 9; repeated string notes = 10;
}
message Letter {
  oneof address { string mail_address = 1; int32 post_box = 2; }
  google.protobuf.Struct body = 3; google.protobuf.Struct reply_form = 4; google.protobuf.Value mark = 5;
}
message Price { int64 amount = 1; }
"""


def generate(folder: Path, code: Path | None = None) -> None:
    """Write the packages `made_default` and `made_none` with the release in `code`, or else the installed version."""
    for style in ("default", "none"):
        (folder / f"{style}.proto").write_text(_SCHEMA.replace("PACKAGE", f"{style}_style"), encoding="utf-8")
        run(folder, "orbit_lite", "generate", f"--unset={style}", f"--out=made_{style}", f"{style}.proto", code=code)


def run(folder: Path, *arguments: str, code: Path | None = None, **variables: str) -> str:
    """Run a module in a fresh process, and return its output. Raises RuntimeError with the output if it fails."""
    variables |= environment(code) | {"XDG_STATE_HOME": str(folder / "notes")}
    done = subprocess.run(python(*arguments), cwd=folder, env=variables, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"{' '.join(arguments)} has failed:\n{done.stdout}\n{done.stderr}")
    return done.stdout

"""After each usual change of a .proto file, each place gives the right value, or names the cure. The cure works.

The code of a release saves the values, and this version reads them.
"""

import json
import shutil
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import pytest

from releases import RELEASES, VERSIONS, environment, keepers

pytestmark = [pytest.mark.upgrade, pytest.mark.slow, pytest.mark.timeout(900)]

PROGRAM = Path(__file__).with_name("changed_schemas.py")
#: The places that must never go on with a wrong value, not even with a warning.
WORK = ("call", "argument", "default", "step", "signal")


class Schema(NamedTuple):
    """The body of a message, and the right value for it."""

    body: str
    value: dict


class Change(NamedTuple):
    """A change of a message. Without `advice`, each place must give the right value at once."""

    before: Schema
    after: Schema
    advice: str = ""
    cured: Schema | None = None


def renamed(kind, old, json_name, value):
    return Change(
        Schema(f"{kind} {old} = 1;", {old: value}),
        Schema(f"{kind} new_name = 1;", {"new_name": value}),
        f'json_name = "{json_name}"',
        Schema(f'{kind} new_name = 1 [json_name = "{json_name}"];', {"new_name": value}),
    )


def tiers(values, value):
    return Schema(f"enum Tier {{ NONE = 0; {values} }} Tier tier = 1;", {"tier": value})


def moved(fields, value):
    return Change(Schema(fields, value), Schema(f"oneof payment {{ {fields} }}", value))


AMOUNT = Schema("int32 amount = 1;", {"amount": 500})
NOTE = Schema("string gift_note = 1;", {"gift_note": "enjoy"})
GOLD = tiers("GOLD = 1;", 1)
UNSET = Schema(
    "Part part = 1; google.protobuf.Timestamp due = 2; optional int32 fee = 3; map<int32, Part> parts = 4; "
    'bytes scan = 5; string from = 6; int64 total_cents = 7 [json_name = "sum"];',
    {"total_cents": 5},
)
CHANGES = {
    "Unchanged": Change(AMOUNT, AMOUNT),
    "UnchangedParts": Change(UNSET, UNSET),
    "AddField": Change(AMOUNT, Schema("int32 amount = 1; int32 fee = 2;", AMOUNT.value)),
    "RemoveField": Change(NOTE, Schema("", {})),
    "ReplaceField": Change(
        NOTE, Schema("string tag = 2;", {}), 'reserved "gift_note"', Schema('reserved "gift_note"; string tag = 2;', {})
    ),
    "RenameWord": renamed("int32", "amount", "amount", 500),
    "RenameWords": renamed("repeated string", "address_line_1", "addressLine1", ["Elm"]),
    "RenameMessage": renamed("Part", "part", "part", {"part_name": "lid"}),
    "RenameInside": Change(
        Schema("message Line { int64 unit_price = 1; } repeated Line lines = 1;", {"lines": [{"unit_price": 5}]}),
        Schema("message Line { int64 cents = 1; } repeated Line lines = 1;", {"lines": [{"cents": 5}]}),
        'json_name = "unitPrice"',
        Schema(
            'message Line { int64 cents = 1 [json_name = "unitPrice"]; } repeated Line lines = 1;',
            {"lines": [{"cents": 5}]},
        ),
    ),
    "AddValue": Change(GOLD, tiers("GOLD = 1; SILVER = 2;", 1)),
    "RemoveValue": Change(GOLD, tiers("", 1), "keep that name", GOLD),
    "RenameValue": Change(
        GOLD, tiers("BEST = 1;", 1), "allow_alias", tiers("option allow_alias = true; GOLD = 1; BEST = 1;", 1)
    ),
    "Widen": Change(AMOUNT, Schema("int64 amount = 1;", AMOUNT.value)),
    "OneofFirst": moved("string card = 1; int32 post_box = 2;", {"card": "c"}),
    "OneofLast": moved("string card = 1; int32 post_box = 2;", {"post_box": 3}),
    "OneofMessages": moved("Part part = 1; string card = 2; google.protobuf.Timestamp due = 3;", {"card": "c"}),
}
#: Further fields of each message. With a Struct, the stamp of release 0.9.0 shows that it has saved a dataclass.
SHAPES = {"Flat": "", "Rich": "google.protobuf.Struct labels = 9;"}
HEAD = """syntax = "proto3"; package shop;
import "google/protobuf/struct.proto"; import "google/protobuf/timestamp.proto";
message Part { string part_name = 1; }
"""


def deploy(folder, style, schemas, *arguments, code=None):
    """Generate a message for each schema and shape, and return the output of the program with these messages."""
    text = HEAD
    values = {}
    for name, schema in schemas.items():
        for shape, fields in SHAPES.items():
            text += f"message {name}{shape} {{ {schema.body} {fields} }}\n"
            values[name + shape] = schema.value
    (folder / "shop.proto").write_text(text, encoding="utf-8")
    (folder / "values.json").write_text(json.dumps(values), encoding="utf-8")
    shutil.copy(PROGRAM, folder)
    shutil.rmtree(folder / "made", ignore_errors=True)
    keepers.run(folder, "orbit_lite", "generate", f"--unset={style}", "--out=made", "shop.proto", code=code)
    variables = environment(code) | {"XDG_STATE_HOME": str(folder / "notes")}
    command = [sys.executable, PROGRAM.name, *arguments]
    return subprocess.run(command, cwd=folder, env=variables, stdout=subprocess.PIPE, text=True, check=True).stdout


def is_allowed(change, place, outcome):
    if change.before == change.after:
        return outcome == "right"
    if outcome.startswith("right"):
        return True
    return change.advice and change.advice in outcome and (outcome.startswith("refused") or place not in WORK)


def is_cured(change, _, outcome):
    return outcome == "right" if change.cured else outcome.startswith("right")


def faults(output, commit, is_good):
    outcomes = json.loads(output)
    return [
        f"{name}{shape} as {place}: {outcome}"
        for name, change in CHANGES.items()
        for shape in SHAPES
        for place, outcome in outcomes[name + shape].items()
        if not is_good(change, place, outcome) and (VERSIONS[commit], place) != ("0.8.0", "item")
    ]


@pytest.mark.parametrize("style", ["default", "none"])
@pytest.mark.parametrize("commit", RELEASES[8:])
def test_each_place_gives_the_right_value_or_names_a_cure_that_works(commit, style, code_of, tmp_path):
    before = {name: change.before for name, change in CHANGES.items()}
    deploy(tmp_path, style, before, "save", "0", code=code_of(commit))

    after = {name: change.after for name, change in CHANGES.items()}
    found = faults(deploy(tmp_path, style, after, "read", "2"), commit, is_allowed)
    assert not found, "\n".join(found)

    cured = {name: change.cured or change.after for name, change in CHANGES.items()}
    found = faults(deploy(tmp_path, style, cured, "read", "4"), commit, is_cured)
    assert not found, "\n".join(found)

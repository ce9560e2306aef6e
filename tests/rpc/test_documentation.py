"""The table of limits in the reference on gRPC has the words and settings of the code."""

from __future__ import annotations

import dataclasses
import re
from pathlib import Path

from orbit_lite.http2 import Http2Config
from orbit_lite.rpc import ServerConfig

ROOT = Path(__file__).parents[2]
REFERENCE = (ROOT / "docs" / "reference" / "servers.md").read_text(encoding="utf-8")
TABLE = REFERENCE.partition("| word |")[2].partition("\n\n")[0]
#: Rows of the table that says which limit ended a connection: the word in GOAWAY, and the settings.
ROWS = re.findall(r"^\| (`\w+`.*) \| .* \| (.*) \|$", TABLE, re.MULTILINE)


def test_every_word_of_a_goaway_is_in_the_table() -> None:
    source = "".join(file.read_text(encoding="utf-8") for file in (ROOT / "orbit_lite" / "http2").glob("*.py"))
    words = {word for words, _ in ROWS for word in re.findall(r"`(\w+)`", words)}
    assert words == set(re.findall(r'b"(too_many_\w+|\w+_too_large)"', source)), (
        "give each word that orbit_lite/http2 sends in a GOAWAY a row in the table of docs/reference/servers.md, and "
        "remove any other"
    )


def test_the_settings_in_the_table_exist() -> None:
    fields = {field.name for config in (ServerConfig, Http2Config) for field in dataclasses.fields(config)}
    named = {name for _, settings in ROWS for name in re.findall(r"`(\w+)`", settings)}
    assert named
    assert named <= fields, "correct the names of these settings in the table of words in docs/reference/servers.md"

"""The table "gRPC and Raft" of docs/reference/limits.md has the figures of the code."""

import re
from pathlib import Path

import pytest

from orbit_lite import ConfigurationError, RaftConfig
from orbit_lite.http2 import Http2Config
from orbit_lite.raft import machines, requests, sessions
from orbit_lite.rpc import ServerConfig, TransportConfig

PAGE = (Path(__file__).parents[2] / "docs" / "reference" / "limits.md").read_text(encoding="utf-8")
LINES = PAGE.partition("| what | default | maximum |")[2].partition("\n\n")[0].splitlines()[2:]
ROWS = [[cell.strip(" `") for cell in re.sub(r"(?<=\d),", "", line).split("|")[1:5]] for line in LINES]
CLASSES = {cls.__name__: cls for cls in (Http2Config, RaftConfig, ServerConfig, TransportConfig)}
FIXED = {
    "remembered results of a client": sessions.WINDOW,
    "name of a client": requests._CLIENT_BYTES,
    "command_version": machines._VERSIONS,
}


@pytest.mark.parametrize(("setting", "default", "most"), [(row[3], *row[1:3]) for row in ROWS if row[3] != "none"])
def test_a_setting_has_its_default_and_its_maximum(setting, default, most):
    name, field = setting.split(".")
    config = CLASSES[name]
    assert getattr(config(), field) == int(default), f"give the default of {setting} in docs/reference/limits.md"
    assert getattr(config(**{field: int(most)}), field) == int(most)
    with pytest.raises(ConfigurationError, match=field):
        config(**{field: int(most) + 1})


def test_the_limits_without_a_setting_are_the_constants():
    listed = {what: (int(default), int(most)) for what, default, most, setting in ROWS if setting == "none"}
    assert listed == {what: (limit, limit) for what, limit in FIXED.items()}, (
        "make the rows without a setting in docs/reference/limits.md agree with FIXED"
    )

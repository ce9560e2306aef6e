"""`orbit-lite serve --shards`."""

from __future__ import annotations

import json
from typing import Any

import pytest

from orbit_lite.cli.main import main
from tests import needs

pytestmark = pytest.mark.slow


@needs.unix_sockets
def test_status_lists_the_shards_and_sigterm_ends_them_all(start: Any, capsys: pytest.CaptureFixture[str]) -> None:
    node = start("serve", "--no-config", "--shards", 2, "-p", 0, "--json")
    url = json.loads(node.stdout.readline())["url"]
    main(["status", "--endpoint", url, "--json", "--timeout", "50"])
    status = json.loads(capsys.readouterr().out)
    assert [(row["shard"], row["restarts"]) for row in status["shards"]] == [(0, 0), (1, 0)]
    node.terminate()
    node.communicate()  # the shards hold the pipes, too
    assert node.returncode == 0

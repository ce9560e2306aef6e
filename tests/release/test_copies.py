"""The last release and this version restore each other's backups of the actors' records."""

import json
import subprocess

import pytest

from orbit_lite import OrbitNode
from orbit_lite.cli.demo.bank import Account
from releases import RELEASES, VERSIONS, environment, python

pytestmark = pytest.mark.upgrade


@pytest.fixture
async def folder(tmp_path):
    """Make the folder `0` of a node whose log no longer has the first entries."""
    async with OrbitNode(
        port=0, data_dir=tmp_path / "0", actors=[Account], compatible_with=VERSIONS[RELEASES[-1]]
    ) as node:
        await node.actor(Account, "ann").credit(7)
        await node.consensus.take_snapshot()
    return tmp_path


def test_records_pass_through_the_backups_and_restores_of_both_versions(folder, code_of):
    def run(code, *arguments):
        return subprocess.check_output(python("orbit_lite", *arguments), cwd=folder, env=environment(code), text=True)

    old, new = code_of(RELEASES[-1]), None
    assert "actors" in json.loads(run(new, "backup", "new", "--data-dir", "0", "--json"))["machines"]
    run(old, "restore", "new", "--data-dir", "1")
    assert '"cents":7' in run(old, "actors", "export", "--data-dir", "1")
    run(old, "backup", "old", "--data-dir", "1")
    run(new, "restore", "old", "--data-dir", "2")
    for code in (old, new):
        assert '"cents":7' in run(code, "actors", "export", "--data-dir", "2")

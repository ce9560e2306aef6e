"""The admin page and `top` work in a cluster that has members of the last release."""

import asyncio
import json

import pytest

from orbit_lite import OrbitClient
from orbit_lite.cli.demo.bank import Account
from orbit_lite.cli.main import main
from releases import RELEASES, VERSIONS, environment
from tests.helpers.browser import CHROMIUM, Browser
from tests.helpers.processes import Cluster
from tests.node.admin.page.visitor import Visitor

pytestmark = [pytest.mark.upgrade, pytest.mark.skipif(CHROMIUM is None, reason="no Chromium is installed")]


async def test_each_members_page_shows_both_releases(code_of, tmp_path, capsys):
    released = {"PYTHONPATH": environment(code_of(RELEASES[-1]))["PYTHONPATH"], "PYTHONSAFEPATH": "1"}
    async with Cluster(tmp_path, "--actors", Account.__module__, "--http-port", "0") as cluster:
        old = await cluster.start("old", **released)
        new = await cluster.start("new", "--join", old.url)
        browser = cluster.enter_context(Browser())
        visitor = Visitor(browser)
        await visitor.open(new.page)
        await visitor.sees("#headline", "Both nodes work.")
        async with OrbitClient(new.url) as client:
            await asyncio.gather(*(client.actor(Account, f"k{number}").credit(1) for number in range(40)))

        for node in (new, old):
            await visitor.open(node.page)
            await visitor.wait("[...nodes.rows].filter(row => row.cells[3].textContent > 0).length === 2")
            await visitor.sees("#methods", "Account.credit")
            assert await asyncio.to_thread(main, ["top", "-e", node.url]) == 0
            assert "2 of 2 nodes work" in capsys.readouterr().out
            await asyncio.to_thread(main, ["top", "-e", node.url, "--json"])
            versions = {member["name"]: member["version"] for member in json.loads(capsys.readouterr().out)["nodes"]}
            assert versions["old"] == VERSIONS[RELEASES[-1]]
        assert browser.problems == []

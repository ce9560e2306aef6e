"""What the commands say about a class that does not fit its saved actors."""

import asyncio

import pytest

from orbit_lite import OrbitClient, OrbitNode, actor
from orbit_lite.cli.asking import remote
from orbit_lite.model import KeyKind
from orbit_lite.node.admin.doctor.checks import Verdict, examine
from orbit_lite.node.admin.doctor.visits import visit_all
from orbit_lite.testing import MemoryNode
from tests.helpers.findings import findings_of
from tests.helpers.renamed_field import After, Before, add
from tests.helpers.waiting import until


@pytest.fixture
async def refusing(request, tmp_path):
    settings = {"port": 0, "data_dir": tmp_path, **getattr(request, "param", {})}
    async with OrbitNode(actors=[Before], **settings) as node:
        await add(node)
    async with OrbitNode(actors=[After], **settings) as node:
        await until(lambda: node.actors._shared.deploys.refused)
        yield node


@pytest.mark.parametrize(
    "refusing", [{}, pytest.param({"shards": 2, "shard_carrier": "thread"}, marks=pytest.mark.slow)], indirect=True
)
async def test_doctor_reports_a_refused_class_until_its_layout_is_deleted(orbit, refusing):
    async def findings():
        return [one for one in examine(await visit_all(remote(refusing.url, 50))) if one.check == "actor classes"]

    [finding] = await findings()
    assert finding.verdict is Verdict.BAD
    assert "removes `state.cents` and adds `state.balance`" in finding.evidence
    assert "upgrades=" in finding.fix
    told = await asyncio.to_thread(orbit, "actors", "delete", "$layouts", "Account", "--yes", "-e", refusing.url)
    assert told.status == 0, told.err
    assert await findings() == []


async def test_invoke_shows_the_refusal_at_once_and_a_program_waits_for_a_deploy(orbit, refusing, monkeypatch):
    deploys = refusing.actors._shared.deploys
    check, attempts = deploys.check, []

    async def count(name):
        attempts.append(name)
        await check(name)

    monkeypatch.setattr(deploys, "check", count)
    words = "Account", "ann", "add", "balance", "1", "-e", refusing.url, "--timeout", 10
    told = await asyncio.to_thread(orbit, "invoke", *words)
    assert (told.status != 0, "removes `state.cents`" in told.err) == (True, True)
    assert len(attempts) == 1

    async with OrbitClient(refusing.url) as client:
        call = asyncio.ensure_future(add(client, "balance"))
        await until(lambda: len(attempts) >= 5 or call.done())
        assert not call.done()
        call.cancel()


async def test_check_names_no_method_for_a_key_of_another_kind():
    @actor("Account", key=KeyKind.INT64)
    class Numbered(Before):
        pass

    async with MemoryNode(actors=[Before]) as node:
        await add(node)
        [finding] = await findings_of(node, [Numbered])
    assert finding.problem == "no call would reach it: keys of Account are int64, got string 'ann'"

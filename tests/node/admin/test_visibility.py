"""What a running node shows on its admin port, and to other nodes."""

from __future__ import annotations

import json
import logging
import urllib.request
from asyncio import to_thread
from pathlib import Path

import pytest

from orbit_lite import IoError, OrbitClient, OrbitNode, actor
from orbit_lite.actors.admin.records import RecordsAdministration
from orbit_lite.node.admin.status.activity import ActivityClient
from orbit_lite.raft import StoreFailed


@actor("Greeter")
class Greeter:
    async def hello(self) -> str:
        return "hello"


async def get(url: str) -> str:
    def read() -> str:
        with urllib.request.urlopen(url) as answer:  # noqa: S310  (our own node)
            text: str = answer.read().decode()
        return text

    return await to_thread(read)


async def test_a_node_in_a_program_opens_no_further_port() -> None:
    async with OrbitNode(port=0) as node:
        assert node.http_url == ""


async def test_the_admin_port_tells_about_the_node(tmp_path: Path) -> None:
    async with OrbitNode(port=0, http_port=0, data_dir=tmp_path, node_id="one", actors=[Greeter]) as node:
        assert json.loads(await get(f"{node.http_url}/version"))["node"] == "one"
        async with OrbitClient(node.url) as client:
            await client.actor(Greeter, "a").hello()
        assert await get(f"{node.http_url}/readyz") == "ok\n"
        assert 'orbit_actor_call_duration_seconds_count{method="Greeter.hello"} 1' in await get(
            f"{node.http_url}/metrics"
        )


async def test_any_node_shows_its_whole_cluster(tmp_path: Path) -> None:
    async with OrbitNode(port=0, data_dir=tmp_path / "1", node_id="one", actors=[Greeter]) as one:
        await one.actor(Greeter, "a").hello()
        async with OrbitNode(port=0, data_dir=tmp_path / "2", node_id="two", join=[one.url]) as two:
            await two.wait_for_members(2)
            watch = ActivityClient(two.pool.channel(two.url))
            number, text = await watch.look()
            state = json.loads(text)
            assert [node["name"] for node in state["nodes"]] == ["one", "two"]
            assert (state["leader"], state["types"][0]["nodes"]) == ("one", {"one": 1})
            assert (await watch.look(after=number))[0] > number


async def test_the_errors_of_all_nodes_are_among_the_events() -> None:
    async with OrbitNode(port=0) as node:
        logging.getLogger("orbit_lite.test").error("the disk is full")
        _, text = await ActivityClient(node.pool.channel(node.url)).look()
    event = json.loads(text)["events"][0]
    assert (event["text"].rpartition(": ")[2], event["mood"]) == ("the disk is full", "bad")


async def test_a_node_with_a_failed_disk_still_shows_itself(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    failure = StoreFailed("the disk is gone")

    def read(*_: object) -> None:
        raise failure

    monkeypatch.setattr(RecordsAdministration, "recorded", read)
    async with OrbitNode(port=0, data_dir=tmp_path, node_id="one") as node:
        node.consensus.fail(failure)
        _, text = await ActivityClient(node.pool.channel(node.url)).look()
    [shown] = json.loads(text)["nodes"]
    assert shown["state"] == "not ready"
    assert "the disk is gone" in shown["problems"][0]


async def test_the_next_free_port_is_taken_unless_you_ask_for_a_certain_one() -> None:
    async with OrbitNode(port=0, http_port="auto") as one, OrbitNode(port=0, http_port="auto") as two:
        assert one.http_url != two.http_url
        taken = int(one.http_url.rpartition(":")[2])
        with pytest.raises(IoError, match="choose a port with --http-port"):
            await OrbitNode(port=0, http_port=taken).start()

"""A node whose folder this machine remembers does not start without it by mistake."""

from __future__ import annotations

import logging
import shutil
from pathlib import Path

import pytest

from orbit_lite import OrbitNode
from orbit_lite.errors import ConfigurationError

BANK = ("orbit_lite.cli.demo.bank",)


@pytest.fixture
def port(free_port, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    for name in ("usual", "wrong"):
        (tmp_path / name).mkdir()
    return free_port


@pytest.fixture
def run_once(port, tmp_path, monkeypatch):
    """Run a node in the usual working folder, then go to the wrong one. Return the node's folder."""

    async def run(**settings):
        monkeypatch.chdir(tmp_path / "usual")
        async with OrbitNode(port=port, **settings) as node:
            folder = node.config.data_dir.absolute()
        monkeypatch.chdir(tmp_path / "wrong")
        return folder

    return run


@pytest.mark.parametrize(
    ("usual", "mistaken"),
    [
        ({"node_id": "one", "new_cluster": True}, {"node_id": "one", "new_cluster": True}),
        ({"node_id": "one", "data_dir": "data"}, {"node_id": "one", "data_dir": "data"}),
        ({"node_id": "one", "data_dir": "data"}, {"node_id": "one", "new_cluster": True}),
        ({"node_id": "one", "data_dir": "data", "cluster_id": "shop"}, {"node_id": "one"}),
        ({"actor_modules": BANK, "new_cluster": True}, {"actor_modules": BANK, "new_cluster": True}),
        ({"actor_modules": BANK, "data_dir": "data", "node_id": "one"}, {"actor_modules": BANK}),
    ],
)
async def test_a_wrong_working_folder_or_a_forgotten_flag_is_refused(run_once, port, tmp_path, usual, mistaken):
    folder = await run_once(**usual)
    with pytest.raises(ConfigurationError, match="meant to be a new node") as refusal:
        OrbitNode(port=port, **mistaken)
    cluster = " --cluster-id shop" if "cluster_id" in usual else ""
    assert f"--data-dir {folder}{cluster}." in refusal.value.message
    assert "OrbitNode(data_dir=...), or port= for --grpc-port" in refusal.value.message
    assert not list((tmp_path / "wrong").iterdir())


async def test_other_nodes_and_folders_that_are_named_on_purpose_start(run_once, port, tmp_path):
    await run_once(node_id="one", new_cluster=True)
    for settings in (
        {"node_id": "two", "port": port},
        {"node_id": "one", "port": 0},
        {"port": port},
        {"node_id": "one", "port": port, "cluster_id": "other"},
        {"node_id": "one", "port": port, "data_dir": "fresh"},
        {"node_id": "one", "port": port, "data_dir": tmp_path / "wrong" / "one.orbit"},
    ):
        async with OrbitNode(**settings) as node:
            assert node.url


async def test_a_copy_in_another_folder_resumes_and_is_remembered_instead(run_once, port, caplog):
    shutil.copytree(await run_once(node_id="one", new_cluster=True), "one.orbit")
    with caplog.at_level(logging.INFO, "orbit_lite"):
        async with OrbitNode(node_id="one", new_cluster=True, port=port):
            assert f"keeps its data in {Path.cwd() / 'one.orbit'}" in caplog.text
    with pytest.raises(ConfigurationError, match=r"wrong.one\.orbit"):
        OrbitNode(node_id="one", port=port)


@pytest.mark.parametrize("reason", ["deleted", "damaged note", "temporary"])
async def test_a_folder_that_does_not_count_is_forgotten(run_once, port, tmp_path, monkeypatch, reason):
    if reason == "temporary":
        monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "usual"))
    folder = await run_once(node_id="one", new_cluster=True)
    if reason == "deleted":
        shutil.rmtree(folder)
    elif reason == "damaged note":
        next((tmp_path / "state" / "orbit-lite" / "nodes").iterdir()).write_text("[")
    async with OrbitNode(node_id="one", new_cluster=True, port=port) as node:
        assert node.config.data_dir == Path("one.orbit")

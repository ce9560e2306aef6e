"""Law 10: a value comes back equal from each place, and is saved as the same bytes, whatever a process has imported.

Each process is fresh. `releases.keepers` has the values and the places.
"""

import asyncio
import json
import subprocess
import time
from contextlib import asynccontextmanager, suppress

import pytest

from orbit_lite import OrbitError, OrbitNode  # noqa: F401  # the network layer's wheel has no node, and skips this file
from orbit_lite.rpc import Channel
from orbit_lite.services import HealthClient, ServingStatus
from releases import environment, python
from releases.keepers import generate, run

pytest.importorskip("grpc_tools")
pytest.importorskip("pydantic")

pytestmark = pytest.mark.slow

ACTORS = "--actors=releases.keepers.actors"


def saved_values(folder, data_dir):
    """Return each value in a data folder as it is saved, without the times and random ids around it."""
    saved = {}
    for line in run(folder, "orbit_lite", "actors", "export", f"--data-dir={data_dir}").splitlines()[1:-1]:
        actor = json.loads(line)
        spaces = actor.pop("collections", {})
        calls = [(call["arguments"], call["stamps"]) for call in actor.pop("calls", ()) if call["name"] == "delivery"]
        del actor["version"]
        if spaces:
            rows = spaces["workflow runs"]["rows"] + spaces["workflow steps"]["rows"]
            actor["runs"] = sorted(row["data_text"].partition("\n")[2] for row in rows)
            actor["events"] = [row["data_text"].split("-", 2)[2] for row in spaces["published events"]["rows"]]
        saved[actor["type"]] = json.dumps([actor, spaces.get("items"), calls])
    return saved


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """A project whose data folder `embedded` was written by a program that imports only a node."""
    folder = tmp_path_factory.mktemp("keepers")
    generate(folder)
    run(folder, "releases.keepers", "embedded", "a", "write", "read")
    return folder


@pytest.fixture(scope="module")
def expected(folder):
    saved = saved_values(folder, "embedded")
    assert '{"fullName": "Ada", "age": 36}' in saved["KeeperNonePerson"]
    return saved


@asynccontextmanager
async def serving(folder, port, *options):
    options += (ACTORS, "--node-id=one", f"--grpc-port={port}", "--http-port=off", "--no-config", "--die-with-parent")
    command = python("orbit_lite", "serve", *options)
    node = await asyncio.create_subprocess_exec(*command, cwd=folder, env=environment(None), stdin=subprocess.PIPE)
    try:
        while node.returncode is None:
            with suppress(OrbitError):
                async with Channel("127.0.0.1", port) as channel:
                    if await HealthClient(channel).check("readiness") is ServingStatus.SERVING:
                        break
            await asyncio.sleep(0.1)
        yield f"http://127.0.0.1:{port}"
    finally:
        node.terminate()
        await node.communicate()


def read_all(folder, data_dir):
    run(folder, "releases.keepers", data_dir, "a", "read", "finish", "deliver", KEEPERS_NOW=str(time.time() + 7200))


@pytest.mark.parametrize("order", ["first", "last"])
def test_an_unused_import_changes_nothing(order, folder, expected):
    run(folder, "releases.keepers", order, "a", "write", "read", KEEPERS_IMPORT=order)
    assert saved_values(folder, order) == expected


@pytest.mark.parametrize("shards", [1, 2])
async def test_a_client_of_serve_saves_the_same(shards, folder, expected, reserve_port):
    data_dir = f"shards-{shards}"
    async with serving(folder, reserve_port(), f"--data-dir={data_dir}", f"--shards={shards}") as url:
        run(folder, "releases.keepers", url, "a", "write", "read")
    assert saved_values(folder, data_dir) == expected


async def test_export_import_and_check_keep_each_value(folder, expected, reserve_port):
    run(folder, "orbit_lite", "actors", "export", "--data-dir=embedded", "all.jsonl")
    async with serving(folder, reserve_port(), "--data-dir=imported") as url:
        run(folder, "orbit_lite", "actors", "import", "all.jsonl", f"--endpoint={url}")
        report = json.loads(run(folder, "orbit_lite", "actors", "check", ACTORS, f"--endpoint={url}", "--json"))
    assert report["findings"] == []
    assert expected.items() <= saved_values(folder, "imported").items()
    read_all(folder, "imported")

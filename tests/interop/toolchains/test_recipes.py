"""The manual's programs in Go and Java work as they are written, against a node with TLS."""

import asyncio
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from orbit_lite import OrbitNode
from orbit_lite.cli.demo.bank import Account

HERE = Path(__file__).parent
PAGE = (HERE.parents[2] / "docs/app/go-and-java.md").read_text(encoding="utf-8")


@pytest.fixture
async def follow(tmp_path):
    """Save the page's files and a cluster file. Return a function that runs commands, and gives their output."""

    async def run(tools, commands):
        path = os.pathsep.join([str(tools), str(Path(sys.executable).parent), os.environ["PATH"]])
        variables = os.environ | {"PATH": path, "CLASSPATH": f".:{tools}/*", "NODE": f"127.0.0.1:{node.port}"}
        return await asyncio.to_thread(subprocess.check_output, ["bash", "-ec", commands], cwd=tmp_path, env=variables)

    for name, code in re.findall(r"^```\w+ (\S+)\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL):
        (tmp_path / name).write_text(code, encoding="utf-8")
    async with OrbitNode(port=0, data_dir=tmp_path / "node", new_cluster=True, secure=True, actors=[Account]) as node:
        await run(tmp_path, f"orbit-lite cert export shop.pem --endpoint {node.url} --cluster-file node/cluster.pem")
        yield run


async def test_go_credits_an_account(go, follow, tmp_path):
    for name in ("go.mod", "go.sum"):
        shutil.copy(HERE / "go" / name, tmp_path)
    assert await follow(go.tools, "source generate-go.sh; go mod tidy; go run . $NODE") == b"500\n"


async def test_java_credits_an_account(java, follow):
    assert await follow(java.tools, "source generate-java.sh; javac Credit.java; java Credit $NODE") == b"500\n"

"""`serve` neither keeps durable actors only in memory, nor logs a secret, unless it is asked to."""

import asyncio
import json
import os
import subprocess
import sys

import pytest

from orbit_lite import OrbitNode
from orbit_lite.errors import OrbitError
from tests import needs
from tests.helpers.counter import Counter

SERVE = ("serve", "--no-config", "-p", "0", "-H", "off")
BANK = ("--json", "--actors", "orbit_lite.cli.demo.bank")
JOBS = """
from orbit_lite import Jobs

jobs = Jobs("shop")


@jobs.job
def pay() -> None:
    pass
"""


@pytest.mark.parametrize(
    ("options", "advice"),
    [
        ((), "--data-dir DIR or --state URL, or --dev-mode"),
        pytest.param(("--actors", "shop_jobs"), "shop.pay", marks=pytest.mark.slow),
        pytest.param(("--shards", "2"), "--data-dir DIR", marks=[pytest.mark.slow, needs.fork]),
        pytest.param(("--seed-nodes", "other@http://127.0.0.1:1"), "--new-cluster", marks=pytest.mark.slow),
    ],
)
def test_durable_types_without_a_place_are_refused(start, tmp_path, options, advice):
    (tmp_path / "shop_jobs.py").write_text(JOBS, encoding="utf-8")
    process = start(*SERVE, *BANK, *options, modules=tmp_path)
    assert process.stdout.readline() == ""
    assert advice in process.stderr.read()
    assert process.wait() == 1


@pytest.mark.slow
@pytest.mark.parametrize("option", ["--data-dir", "--state", "--dev-mode"])
def test_each_advised_option_lets_the_node_serve(start, orbit, request, tmp_path, option):
    values = [request.getfixturevalue("database_url")] if option == "--state" else [tmp_path] * (option == "--data-dir")
    process = start(*SERVE, *BANK, "--log-level", "error", option, *values)
    url = json.loads(process.stdout.readline())["url"]
    assert orbit("invoke", "Account", "ann", "credit", 5, "-e", url).document == 5
    process.kill()


@pytest.mark.slow
@pytest.mark.parametrize(("options", "logs_calls"), [((), False), (("--log-level", "debug"), True)])
def test_dev_mode_alone_logs_no_line_for_each_call(start, orbit, options, logs_calls):
    process = start(*SERVE, *BANK, "--dev-mode", *options)
    url = json.loads(process.stdout.readline())["url"]
    assert orbit("invoke", "Account", "ann", "credit", 5, "-e", url).status == 0
    process.terminate()
    events = [json.loads(line) for line in process.stderr]
    assert any(event["level"] == "debug" for event in events)
    assert any(event["logger"] == "orbit_lite.calls.server" for event in events) == logs_calls


@pytest.mark.slow
def test_a_restored_node_logs_that_it_is_paused(start, orbit, tmp_path):
    old = start(*SERVE, *BANK, "--data-dir", tmp_path / "old")
    url = json.loads(old.stdout.readline())["url"]
    assert orbit("invoke", "Account", "ann", "credit", 5, "-e", url).status == 0
    assert orbit("backup", tmp_path / "backup", "-e", url).status == 0
    old.terminate()
    assert "paused" not in old.stderr.read()
    assert orbit("restore", tmp_path / "backup", "--data-dir", tmp_path / "new").status == 0
    new = start(*SERVE, *BANK, "--data-dir", tmp_path / "new")
    assert any("`orbit-lite resume`" in line for line in new.stderr)
    new.kill()


async def test_a_type_that_is_registered_later_is_refused_each_time():
    node = OrbitNode(port=0)
    node._needs_place = True
    async with node:
        node.register(Counter)
        for _ in range(2):
            with pytest.raises(OrbitError, match="no place to save Counter"):
                await asyncio.wait_for(node.actor(Counter, "a").add(), 60)


@pytest.mark.slow
@needs.shell
@needs.loopback_addresses
@needs.signing
@pytest.mark.parametrize("is_terminal", [True, False])
def test_an_invitation_is_printed_only_on_a_terminal(tmp_path, is_terminal):
    command = [sys.executable, "-m", "orbit_lite", *SERVE, "--new-cluster", "--bind", "127.0.0.2"]
    reader, writer = os.openpty() if is_terminal else os.pipe()
    with subprocess.Popen(command, cwd=tmp_path, stdout=writer, stderr=writer) as node, open(reader, "rb") as lines:
        os.close(writer)
        try:
            line = next(line for line in lines if b"ORB1-" in line or b"`orbit-lite invite`" in line)
        finally:
            node.kill()
    assert (b"ORB1-" in line) == is_terminal

"""A whole node and its client under uvloop. `nox -s variants` runs the other tests that way."""

import asyncio
import signal
import subprocess
import sys
from pathlib import Path
from urllib.request import urlopen

import pytest

from orbit_lite import OrbitClient
from tests import needs

uvloop = pytest.importorskip("uvloop")


@pytest.mark.slow
@needs.signing
def test_a_node_has_tls_shards_an_admin_port_and_signals(tmp_path):
    async def shards_at(url):
        async with OrbitClient(url, cluster_file=tmp_path / "cluster.pem") as client:
            return set(await asyncio.gather(*(client.actor("Echo", key).invoke("shard") for key in "abcdefghijkl")))

    command = [sys.executable, Path(__file__).with_name("on_uvloop.py"), tmp_path]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as node:
        try:
            url, http_url = node.stdout.readline().split()
            assert url.startswith("https://")
            assert uvloop.run(shards_at(url.replace("127.0.0.1", "localhost"))) == {0, 1}
            with urlopen(f"{http_url.rstrip('/')}/metrics") as page:  # noqa: S310
                assert b"orbit_" in page.read()
            node.send_signal(signal.SIGHUP)
            assert node.stdout.readline() == "reloaded\n"
        finally:
            node.terminate()
        assert (node.stdout.read(), node.wait()) == ("stopped\n", 0)

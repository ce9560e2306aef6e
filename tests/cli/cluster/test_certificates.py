"""A cluster with certificates, as operators make and use it: real nodes, each at an address of its own."""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from orbit_lite.security.cluster_file import ClusterFile
from tests import needs

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(240),
    needs.signing,
    needs.loopback_addresses,
]

ACTORS = """
from orbit_lite import actor

@actor("Echo")
class Echo:
    async def echo(self, text):
        return text
"""


class Machines:
    """Machines with a node each."""

    def __init__(self, start: Callable[..., Any], folder: Path) -> None:
        self._start = start
        self._folder = folder
        self.running: dict[str, Any] = {}
        self.urls: dict[str, str] = {}
        (folder / "echoes.py").write_text(ACTORS, encoding="utf-8")

    def serve(self, name: str, address: str, *options: object) -> None:
        """Start a node, and wait until it serves."""
        common = ("--node-id", name, "--grpc-port", 0, "--data-dir", self._folder / name, "--log-level", "error")
        process = self._start("serve", *options, "--bind", address, *common, "--actors", "echoes", modules=self._folder)
        first = re.search(r"serves at (https://[^\s,]+)", process.stdout.readline())
        assert first is not None, process.communicate()[1]
        self.running[name], self.urls[name] = process, first[1]

    def printed(self, orbit: Any, name: str) -> list[str]:
        """Return the options of the command that `invite` prints for other machines."""
        assert any("`orbit-lite invite`" in line for line in self.running[name].stdout)
        line = orbit("invite", "-e", self.urls[name]).out.splitlines()[-1]
        return shlex.split(line.replace("--bind ADDRESS", ""))[2:]


@pytest.fixture
def machines(start: Callable[..., Any], tmp_path: Path) -> Machines:
    return Machines(start, tmp_path)


def test_a_cluster_on_several_machines_lets_in_only_whom_it_invites(
    orbit: Any, machines: Machines, start: Callable[..., Any], tmp_path: Path
) -> None:
    machines.serve("node-1", "127.0.0.2", "--new-cluster", "--cluster-id", "shop")
    command = machines.printed(orbit, "node-1")
    machines.serve("node-2", "127.0.0.3", *command)
    machines.serve("node-3", "127.0.0.4", *command)
    urls = machines.urls
    found = orbit("nodes", "--json", "-e", urls["node-1"]).document
    assert {node["url"] for node in found} <= set(urls.values())

    # The command line finds its credentials by the node's address, with or without a scheme.
    assert orbit("invoke", "Echo", "a", "echo", "hi", "-e", urls["node-3"][8:]).document == "hi"

    # A client elsewhere needs a file, and can do no more than call actors.
    client = tmp_path / "web.pem"
    assert orbit("cert", "export", client, "-e", urls["node-2"]).status == 0
    assert orbit("invoke", "Echo", "a", "echo", "hi", "--cluster-file", client).document == "hi"
    told = orbit("drain", "--cluster-file", client, "-e", urls["node-1"])
    assert "web needs the role operator" in told.err

    # An invitation for one machine lets in one machine, and names no other cluster.
    invitation = orbit("invite", "--once", "--role", "client", "-e", urls["node-1"]).out.split()[-1]
    assert orbit("cert", "join", invitation, "--out", tmp_path / "first.pem").status == 0
    assert "used up" in orbit("cert", "join", invitation, "--out", tmp_path / "second.pem").err
    digest = re.sub(r"ORB1-\w{8}", "ORB1-" + "a" * 8, invitation)
    assert "nothing was sent to it" in orbit("cert", "join", digest, "--out", tmp_path / "third.pem").err

    # A node cannot take the name of another one.
    process = start("serve", *command[:2], "--node-id", "node-2", "--data-dir", tmp_path / "thief", "-p", 0)
    assert "another node is called node-2" in process.communicate(timeout=60)[1]

    # Others can sign when the founder is gone.
    machines.running["node-1"].kill()
    assert orbit("cert", "renew", "--cluster-file", client, "-e", urls["node-2"], "--timeout", "30s").status == 0

    # Revoked credentials end at once.
    told = orbit("cert", "revoke", "web", "-e", urls["node-2"])
    assert told.out == "2 revoked\n", told.err
    assert orbit("invoke", "Echo", "a", "echo", "hi", "--cluster-file", client, "-e", urls["node-2"]).status == 1


def test_the_authority_is_replaced_while_both_count(orbit: Any, machines: Machines, tmp_path: Path) -> None:
    machines.serve("node-1", "127.0.0.2", "--new-cluster")
    url = machines.urls["node-1"]
    machines.printed(orbit, "node-1")
    client = tmp_path / "web.pem"
    assert orbit("cert", "export", client, "-e", url).err == ""
    old = ClusterFile.read(client)
    assert orbit("cert", "export", "--ca", tmp_path / "ca.crt", "-e", url).status == 0
    assert (tmp_path / "ca.crt").read_text(encoding="utf-8").strip() == old.roots[0]
    assert orbit("cert", "revoke", "wbe", "-e", url).status == 1, "a typo must not look like success"
    assert "certificate  valid for 89 d" in orbit("status", "-e", url).out
    assert "signs from now on\nrenew before --finish: web\n" in orbit("cert", "rotate-ca", "-e", url).out
    while len(ClusterFile.read(tmp_path / "node-1" / "cluster.pem").chain) == 1:
        pass  # the node renews its certificate by itself
    assert orbit("invoke", "Echo", "a", "echo", "hi", "--cluster-file", client).document == "hi", (
        "it trusts the old one"
    )
    assert orbit("cert", "renew", "--cluster-file", client).status == 0
    assert ClusterFile.read(client).roots[0] == old.roots[0]
    assert orbit("cert", "rotate-ca", "--finish", "-e", url).status == 0
    assert re.search(r"web \(client\) .* not trusted\n", orbit("cert", "status", "-e", url).out)
    assert orbit("invoke", "Echo", "a", "echo", "hi", "--cluster-file", client).document == "hi"

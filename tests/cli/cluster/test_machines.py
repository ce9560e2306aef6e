"""Three machines form a cluster by the commands of the README, each in a network namespace of its own."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests import needs

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(240),
    needs.signing,
]


class Machine:
    """A network namespace with one address, and a home of its own."""

    def __init__(self, name: str, address: str, folder: Path) -> None:
        self.name, self.address, self._folder = name, address, folder
        folder.mkdir()

    def start(self, *arguments: str) -> subprocess.Popen[str]:
        """Run the program in the machine's empty folder."""
        environ = {name: value for name, value in os.environ.items() if not name.startswith("ORBIT_")}
        return subprocess.Popen(
            ["ip", "netns", "exec", self.name, sys.executable, "-m", "orbit_lite", *arguments],
            cwd=self._folder,
            env={**environ, "XDG_STATE_HOME": str(self._folder / "home")},
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            encoding="utf-8",
        )


def ip(*arguments: str) -> None:
    done = subprocess.run(["ip", *arguments], capture_output=True, check=False)
    if done.returncode:
        pytest.skip(f"no network namespaces here: {done.stderr.decode().strip()}")


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[list[Machine]]:
    """Three machines in one network."""
    if shutil.which("ip") is None or os.geteuid() != 0:
        pytest.skip("only root can make network namespaces, with the program `ip`")
    prefix = f"orb{os.getpid() % 100_000}"
    names = [f"{prefix}-{number}" for number in range(4)]  # the first one is the switch
    try:
        for name in names:
            ip("netns", "add", name)
        ip("-n", names[0], "link", "add", "switch", "type", "bridge")
        ip("-n", names[0], "link", "set", "switch", "up")
        found = []
        for number, name in enumerate(names[1:], 1):
            port = f"port{number}"
            ip("-n", names[0], "link", "add", port, "type", "veth", "peer", "name", "eth0", "netns", name)
            ip("-n", names[0], "link", "set", port, "master", "switch", "up")
            ip("-n", name, "address", "add", f"10.0.0.{number}/24", "dev", "eth0")
            for device in ("lo", "eth0"):
                ip("-n", name, "link", "set", device, "up")
            found.append(Machine(name, f"10.0.0.{number}", tmp_path / str(number)))
        yield found
    finally:
        for name in names:
            subprocess.run(["ip", "netns", "delete", name], capture_output=True, check=False)


def said(process: subprocess.Popen[str], pattern: str) -> str:
    """Return what the pattern finds in the next lines of the output."""
    assert process.stdout is not None
    found = next((match[0] for line in process.stdout if (match := re.search(pattern, line))), None)
    assert found is not None, "the program has ended"
    return found


def test_two_commands_make_a_cluster(machines: list[Machine]) -> None:
    first, second, third = machines
    running = [first.start("serve", "--new-cluster", "--node-id", "node-1", "--bind", "10.0.0.1")]
    try:
        said(running[0], "`orbit-lite invite`")
        running.append(first.start("invite"))
        place = said(running[-1], r"ORB1-\S+@10\.0\.0\.1:50051")
        for number, machine in ((2, second), (3, third)):
            running.append(
                machine.start("serve", "--join", place, "--node-id", f"node-{number}", "--bind", machine.address)
            )
            said(running[-1], "serves at https://")
        known: Any = []
        while len(known) < 3:
            known = json.loads(third.start("nodes", "--json").communicate(timeout=60)[0] or "[]")
        assert {node["url"] for node in known} == {f"https://10.0.0.{number}:50051" for number in (1, 2, 3)}
        timeline = first.start("timeline").communicate(timeout=60)[0]
        assert "node-3) serves at" in timeline, "the founder's machine has credentials for the others, too"
    finally:
        for process in running:
            process.kill()
            process.communicate()

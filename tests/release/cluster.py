"""Processes of this version and of earlier releases in one cluster, under load."""

import asyncio
import json
import re
import subprocess
import time
from collections import Counter
from contextlib import ExitStack
from itertools import cycle

import pytest

from orbit_lite import OrbitError
from orbit_lite.rpc import Channel
from orbit_lite.services import HealthClient, ServingStatus
from releases import RELEASES, VERSIONS, environment, python

#: In place of a release's folder: the installed version.
NEW = None
LAST = RELEASES[-1]
HELD = {"ORBIT_COMPATIBLE_WITH": VERSIONS[LAST]}
#: Seconds for one step on a busy machine.
PATIENCE = 240.0
#: Advice that destroys a healthy cluster or node, and signs of defects.
ALARMING = re.compile(
    r".*(--new-cluster|lost its data|older copy|empty (data )?directory|ORB-3008|was started again as"
    r"|runs only beside|Traceback).*"
)
#: A node that was down for a moment needs a snapshot, so snapshots pass between the versions.
SHORT_LOG = {"ORBIT_RAFT_SNAPSHOT_ENTRIES": "50", "ORBIT_RAFT_SNAPSHOT_TRAILING_ENTRIES": "5"}


class MixedCluster:
    """Three nodes and their clients. Each process writes to a file named after it."""

    def __init__(self, folder, reserve_port, ends):
        self.folder = folder
        self.ports = {name: reserve_port() for name in ("n1", "n2", "n3")}
        self.scheme, self.credentials = "http", ()
        self.nodes, self.clients = {}, {}
        self._ends = ends

    def url(self, name):
        return f"{self.scheme}://127.0.0.1:{self.ports[name]}"

    def spawn(self, name, code, *arguments, **variables):
        variables |= environment(code)
        with (self.folder / f"{name}.out").open("a") as out, (self.folder / f"{name}.log").open("a") as log:
            print(f"--- {code or 'new'}", file=log, flush=True)
            process = subprocess.Popen(
                python(*arguments), cwd=self.folder, env=variables, stdin=subprocess.PIPE, stdout=out, stderr=log
            )
        self._ends.enter_context(process)
        self._ends.callback(process.kill)
        return process

    async def until(self, what, condition):
        """Wait for a condition, while no node or client may end."""
        deadline = time.monotonic() + PATIENCE
        while not await condition():
            for name, process in (self.nodes | self.clients).items():
                assert process.poll() is None, f"{name} has ended"
                assert "end" not in self.successes(name), f"{name} has failed"
            assert time.monotonic() < deadline, f"waited in vain until {what}"
            await asyncio.sleep(0.1)

    async def command(self, code, *arguments):
        """Run a command against one node after the other until it succeeds. Return its JSON."""
        outputs, nodes = [], cycle(self.nodes)

        async def succeeds():
            command = python("orbit_lite", *arguments, *self.credentials, "--json", "--endpoint", self.url(next(nodes)))
            options = {"cwd": self.folder, "env": environment(code), "stdout": subprocess.PIPE}
            done = await asyncio.to_thread(subprocess.run, command, **options)
            outputs.append(done.stdout)
            if done.returncode:
                print(*arguments, done.stdout)
            return done.returncode == 0

        await self.until(f"{arguments} succeeds", succeeds)
        return json.loads(outputs[-1])

    async def ready(self, name):
        async def serves():
            async with Channel("127.0.0.1", self.ports[name]) as channel:
                try:
                    status = await HealthClient(channel).check("readiness")
                    return status in (ServingStatus.SERVING, ServingStatus.SERVICE_UNKNOWN)  # unknown to f0ac31c
                except OrbitError:
                    return False

        await self.until(f"{name} is ready", serves)

    async def until_all_vote(self, code):
        async def all_vote():
            return all(member["voter"] for member in (await self.command(code, "raft", "status"))["members"])

        await self.until("all nodes vote", all_vote)

    async def stop(self, name):
        process = self.nodes.pop(name)
        process.terminate()
        assert await asyncio.to_thread(process.wait, PATIENCE) == 0

    def successes(self, name):
        return Counter((self.folder / f"{name}.out").read_text(encoding="utf-8").splitlines())

    async def progress(self, kinds, calls=8):
        """Wait until each client has made more calls of each kind."""
        before = {name: self.successes(name) for name in self.clients}

        async def has_advanced():
            gains = [self.successes(name) - before[name] for name in self.clients]
            return all(len(gain) == kinds and min(gain.values()) >= calls for gain in gains)

        await self.until("all clients make progress", has_advanced)

    def start_clients(self, old, module, *arguments):
        urls = ",".join(map(self.url, self.ports))
        for name, code in (("old", old), ("new", NEW)):
            self.clients[name] = self.spawn(name, code, module, name, urls, *arguments)

    async def finish(self):
        """Let the clients check all that was acknowledged to them, and check the logs."""
        for process in self.clients.values():
            process.stdin.close()
        while self.clients:
            name, process = self.clients.popitem()
            assert await asyncio.to_thread(process.wait, PATIENCE) == 0, f"client {name} has failed"
        assert [found[0] for name in self.ports for found in ALARMING.finditer(self.log(name))] == []

    async def logged(self, text, *names):
        async def is_there():
            return all(text in self.log(name) for name in names)

        await self.until(f"{names} log {text!r}", is_there)

    def log(self, name):
        return (self.folder / f"{name}.log").read_text(encoding="utf-8")


@pytest.fixture
def cluster(tmp_path, reserve_port):
    with ExitStack() as ends:
        cluster = MixedCluster(tmp_path, reserve_port, ends)
        yield cluster
    for log in sorted(tmp_path.glob("*.log")):
        print(
            f"===== {log.name}", *log.read_text(encoding="utf-8").splitlines()[-60:], sep="\n"
        )  # shown if the test has failed


def serve(cluster, name, code, *options, actors="releases.bank", **variables):
    options += ("--node-id", name, "--grpc-port", str(cluster.ports[name]), "--http-port", "off")
    common = ("--no-config", "--die-with-parent", "--actors", actors, "--log-format", "text")
    if code is NEW:
        options += ("--actors", "releases.diary")
    cluster.nodes[name] = cluster.spawn(name, code, "orbit_lite", "serve", *common, *options, **SHORT_LOG, **variables)


@pytest.fixture
def places(request, cluster, etcd_url):
    """Return the options of each node that say where its cluster and its records are."""
    if request.param == "postgresql":
        return dict.fromkeys(
            cluster.ports, ("--directory", etcd_url, "--state", request.getfixturevalue("database_url"))
        )
    if request.param == "postgresql-alone":
        url = request.getfixturevalue("database_url")
        return dict.fromkeys(cluster.ports, ("--directory", url, "--state", url))
    join = ("--insecure", "--join", f"127.0.0.1:{cluster.ports['n1']}")
    return {"n1": ("--insecure", "--new-cluster"), "n2": join, "n3": join}


async def start_ledger(cluster, name, code, **settings):
    seeds = ",".join(f"{seed}@{cluster.url(seed)}" for seed in ("n1", "n2") if seed != name)
    settings |= {"ORBIT_NODE_ID": name, "ORBIT_GRPC_PORT": str(cluster.ports[name]), "ORBIT_SEED_NODES": seeds}
    cluster.nodes[name] = cluster.spawn(name, code, "releases.ledger", **settings)
    await cluster.ready(name)

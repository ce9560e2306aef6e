"""Clusters of the last release are upgraded node by node under load, and rolled back: `nox -t upgrade`.

Nodes and clients are processes. The released ones run the code from git's history.
"""

import asyncio
import json
import re
import subprocess
import time
from collections import Counter
from contextlib import ExitStack
from itertools import cycle

import pytest

from orbit_lite import OrbitClient, OrbitError
from orbit_lite.rpc import Channel
from orbit_lite.services import HealthClient, ServingStatus
from releases import RELEASES, VERSIONS, environment, keepers, python

pytestmark = [pytest.mark.upgrade, pytest.mark.timeout(1200)]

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


class Cluster:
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
        cluster = Cluster(tmp_path, reserve_port, ends)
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


async def roll(cluster, old, options, has_raft):
    """Upgrade all nodes under load, and roll one back in between. Roll n1 back at the end, and leave it so."""
    await cluster.progress(kinds=5)
    for number, (name, code) in enumerate(
        [("n3", NEW), ("n2", NEW), ("n3", old), ("n1", NEW), ("n3", NEW), ("n1", old)]
    ):
        await cluster.stop(name)
        await cluster.progress(kinds=5, calls=3)
        held = HELD if code is NEW else {}  # else the way back would end
        serve(cluster, name, code, *options[name], **held)
        await cluster.ready(name)
        other = old if code is NEW else NEW  # the command line of the other version
        if has_raft and number in (0, 2):  # first a new node leads old ones, then an old node leads a new one
            await cluster.command(other, "raft", "transfer", name)
        await cluster.command(other, "rebalance")
        await cluster.progress(kinds=5)
    await cluster.finish()


async def test_a_cluster_with_raft_and_certificates(code_of, cluster):
    old, cluster.scheme = code_of(LAST), "https"
    cluster.credentials = ("--cluster-file", "n1.orbit/cluster.pem")
    options = {"n1": ("--new-cluster",)}
    serve(cluster, "n1", old, *options["n1"])
    await cluster.ready("n1")
    token = (await cluster.command(old, "invite"))["token"]
    for name in ("n2", "n3"):
        options[name] = ("--join", f"{token}@127.0.0.1:{cluster.ports['n1']}")
        serve(cluster, name, old, *options[name])
        await cluster.ready(name)

    await cluster.until_all_vote(old)
    await cluster.command(old, "cert", "export", "client.pem")
    cluster.start_clients(old, "releases.bank", "client.pem")
    await roll(cluster, old, options, has_raft=True)


async def test_a_cluster_on_etcd_and_postgresql(code_of, etcd_url, database_url, cluster):
    old = code_of(LAST)
    options = dict.fromkeys(cluster.ports, ("--directory", etcd_url, "--state", database_url))
    for name in cluster.ports:
        serve(cluster, name, old, *options[name])
    for name in cluster.ports:
        await cluster.ready(name)
    cluster.start_clients(old, "releases.bank")
    await roll(cluster, old, options, has_raft=False)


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


@pytest.mark.parametrize(
    "places", [pytest.param("raft", marks=pytest.mark.gate), "postgresql", "postgresql-alone"], indirect=True
)
async def test_collections_queries_events_and_open_runs_roll_up_and_back(places, code_of, cluster):
    held, load, kinds = dict(HELD), "releases.couriers", 5
    actors = [f"--actors={load}", "--actors=releases.shop"]

    async def start(name, code):
        variables = held if code is NEW else {}  # a release refuses its own number
        serve(cluster, name, code, *actors, *places[name], **variables)
        await cluster.ready(name)

    old = code_of(LAST)
    await asyncio.gather(*(start(name, old) for name in cluster.ports))
    if "--new-cluster" in places["n1"]:
        await cluster.until_all_vote(old)
    cluster.start_clients(old, load)
    await cluster.progress(kinds, calls=6)
    for code in (NEW, old):
        for name in cluster.ports:
            await cluster.stop(name)
            await start(name, code)
            await cluster.progress(kinds, calls=2)
    if "--new-cluster" in places["n1"]:  # now for good: the new formats begin under load
        held.clear()
        for name in cluster.ports:
            await cluster.stop(name)
            await start(name, NEW)
        await cluster.progress(kinds, calls=4)
    await cluster.finish()


@pytest.mark.parametrize("places", ["raft", "postgresql"], indirect=True)
async def test_no_call_with_a_key_counts_twice_in_a_roll_up_and_back_and_up_for_good(places, code_of, cluster):
    async def start(name, code, **variables):
        serve(cluster, name, code, *places[name], actors="releases.keys", **variables)
        await cluster.ready(name)

    old = code_of(LAST)
    await asyncio.gather(*(start(name, old) for name in cluster.ports))
    if "--new-cluster" in places["n1"]:
        await cluster.until_all_vote(old)
    cluster.start_clients(old, "releases.keys")
    await cluster.progress(kinds=3, calls=2)
    for code, variables in ((NEW, HELD), (old, {}), (NEW, {})):
        for name in cluster.ports:
            await cluster.stop(name)
            await start(name, code, **variables)
            await cluster.progress(kinds=3, calls=2)
    await cluster.finish()
    async with OrbitClient(cluster.url("n1"), request_timeout=PATIENCE) as client:
        parcels = [client.actor("Parcel", name) for name in ("ann", "bob")]
        assert [await parcel.invoke("ship", "tea", False, idempotency_key="one") for parcel in parcels] == [1, 2]


@pytest.mark.parametrize("places", ["raft"], indirect=True)
async def test_actors_that_keep_messages_upgrade_as_the_manual_says(places, code_of, cluster):
    async def start(name, code):
        if name in cluster.nodes:
            await cluster.stop(name)
        held = HELD if code is NEW else {}
        serve(cluster, name, code, *places[name], actors="releases.keepers.actors", KEEPERS_LACK="", **held)
        await cluster.ready(name)

    async def keep(code, key, *verbs, **variables):
        arguments = ("releases.keepers", cluster.url("n1"), key, *verbs)
        await asyncio.to_thread(keepers.run, cluster.folder, *arguments, code=code, KEEPERS_LACK="", **variables)

    old = code_of(LAST)
    keepers.generate(cluster.folder, old)
    await asyncio.gather(*(start(name, old) for name in cluster.ports))
    await cluster.until_all_vote(old)
    await keep(old, "a", "begin")
    for name in cluster.ports:
        await start(name, NEW)
        await cluster.command(NEW, "rebalance")
        await keep(old, "a", "visit", KEEPERS_IMPORT="first")
        await keep(NEW, "a", "read")
    report = await cluster.command(NEW, "actors", "check", "--actors=releases.keepers.actors")
    assert report["findings"] == []
    await keep(NEW, "a", "finish")
    await cluster.finish()


async def start_ledger(cluster, name, code, **settings):
    seeds = ",".join(f"{seed}@{cluster.url(seed)}" for seed in ("n1", "n2") if seed != name)
    settings |= {"ORBIT_NODE_ID": name, "ORBIT_GRPC_PORT": str(cluster.ports[name]), "ORBIT_SEED_NODES": seeds}
    cluster.nodes[name] = cluster.spawn(name, code, "releases.ledger", **settings)
    await cluster.ready(name)


async def test_old_and_new_nodes_without_raft_agree_where_actors_live(code_of, cluster):
    async def homes(name):
        async with OrbitClient(cluster.url(name)) as client:
            return tuple([await client.actor("Teller", key).invoke("home") for key in (*range(15), *"abcdefghijklmno")])

    async def agree():
        try:
            answers = {await homes(name) for name in cluster.ports}
        except OrbitError as error:
            print(error)
            return False
        return len(answers) == 1 and set(answers.pop()) == set(cluster.ports)

    old = code_of(LAST)
    await asyncio.gather(*(start_ledger(cluster, name, old) for name in cluster.ports))
    for restarts in ({"n1": NEW}, {"n3": NEW}, {"n1": old}):
        for name, code in restarts.items():
            await cluster.stop(name)
            await start_ledger(cluster, name, code)
        await cluster.until("all nodes name the same homes", agree)
    await cluster.finish()

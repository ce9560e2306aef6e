"""Clusters of released commits are upgraded node by node under load, and rolled back: `nox -t upgrade`.

Nodes and clients are processes. The released ones run the code from git's history.
"""

import asyncio
import json
import re
import shutil
import sqlite3
import subprocess
import time
from collections import Counter
from contextlib import ExitStack, closing
from itertools import cycle

import pytest

from orbit_lite import OrbitClient, OrbitError
from orbit_lite.errors import CommitRefused, UniqueViolation
from orbit_lite.rpc import Channel
from orbit_lite.services import HealthClient, ServingStatus
from releases import RELEASES, VERSIONS, environment, keepers, python
from releases.bank import Archive
from releases.diary import Diary
from releases.shop import Order, Till

pytestmark = [pytest.mark.upgrade, pytest.mark.timeout(1200)]

#: In place of a release's folder: the installed version.
NEW = None
#: Seconds for one step on a busy machine.
PATIENCE = 240.0
#: Advice that destroys a healthy cluster or node, and signs of defects.
ALARMING = re.compile(
    r".*(--new-cluster|lost its data|older copy|empty (data )?directory|ORB-3008|was started again as|Traceback).*"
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
        held = {"ORBIT_COMPATIBLE_WITH": "0.1.0"} if has_raft and name == "n1" else {}  # else its way back would end
        serve(cluster, name, code, *options[name], **held)
        await cluster.ready(name)
        other = old if code is NEW else NEW  # the command line of the other version
        if has_raft and number in (0, 2):  # first a new node leads old ones, then an old node leads a new one
            await cluster.command(other, "raft", "transfer", name)
        await cluster.command(other, "rebalance")
        await cluster.progress(kinds=5)
    await cluster.finish()


@pytest.mark.parametrize("commit", ["c440b405"])
async def test_a_cluster_with_raft_and_certificates(commit, code_of, cluster):
    old, cluster.scheme = code_of(commit), "https"
    cluster.credentials = ("--cluster-file", "n1.orbit/cluster.pem")
    options = {"n1": ("--new-cluster",)}
    serve(cluster, "n1", old, *options["n1"])
    await cluster.ready("n1")
    token = (await cluster.command(old, "invite"))["token"]
    for name in ("n2", "n3"):
        options[name] = ("--join", f"{token}@127.0.0.1:{cluster.ports['n1']}")
        serve(cluster, name, old, *options[name])
        await cluster.ready(name)

    async def all_vote():
        return all(member["voter"] for member in (await cluster.command(old, "raft", "status"))["members"])

    await cluster.until("all nodes vote", all_vote)
    await cluster.command(old, "cert", "export", "client.pem")
    cluster.start_clients(old, "releases.bank", "client.pem")
    await roll(cluster, old, options, has_raft=True)

    # Rows and commits above max_entry_bytes have new formats. They wait for the last old member, and end the way back.
    async with OrbitClient(
        cluster.url("n2"), cluster_file=cluster.folder / "client.pem", request_timeout=PATIENCE
    ) as client:

        async def add(size):
            return [await client.actor(Archive, key).add(size) for key in range(3)]

        async def restart(code):
            await cluster.stop("n1")
            serve(cluster, "n1", code, *options["n1"])

        async def has_tail():  # it comes with a write, once a journal has seen that all members are upgraded
            await client.actor(Diary, 2).write("more")
            return (cluster.folder / "n1.orbit/raft/tail").exists()

        with pytest.raises(OrbitError, match=r"needs a newer release on all members: .*default:n1"):
            await client.transact(add, 700_000)
        diary = client.actor(Diary, 1)
        with pytest.raises(OrbitError, match=r"collection .* needs a newer release on all members: .*default:n1"):
            await diary.write("refused")
        await restart(NEW)
        await cluster.ready("n1")
        assert await client.transact(add, 700_000) == [700_000] * 3
        assert await diary.write("kept") == ["kept"]
        await restart(NEW)
        await cluster.ready("n1")  # so its file has the row
        await cluster.until("n1's log has a tail", has_tail)
        await restart(old)
        assert await asyncio.to_thread(cluster.nodes.pop("n1").wait, PATIENCE) != 0
        assert "raft.db: format 3, and this program knows up to 1" in cluster.log("n1")
        with closing(sqlite3.connect(cluster.folder / "n1.orbit/raft/raft.db")) as log:
            log.execute("PRAGMA user_version=1")  # as if it had no tail, which is empty after a stop
        serve(cluster, "n1", old, *options["n1"])
        assert await asyncio.to_thread(cluster.nodes.pop("n1").wait, PATIENCE) != 0
        assert "its format is 2, and this program knows up to 1" in cluster.log("n1")
        shutil.rmtree(cluster.folder / "n1.orbit" / "actors")  # it cannot use the others' records either
        serve(cluster, "n1", old, *options["n1"])
        await cluster.logged("takes no part in consensus any more", "n1")
        await restart(NEW)
        await cluster.ready("n1")
        assert await diary.write() == ["kept"]
        assert await add(0) == [700_000] * 3


ROOMS = """
from dataclasses import dataclass
from typing import Annotated

import orbit_lite

@dataclass
class Room:
    slug: Annotated[str | None, getattr(orbit_lite, "Unique", "not in this release")] = None

@orbit_lite.actor("Chat")
class Chat:
    state: Room

    async def open(self, slug: str) -> None:
        self.state.slug = slug
"""


async def test_an_index_that_comes_with_the_upgrade_waits_for_all_members_and_loses_nothing(code_of, cluster):
    (cluster.folder / "rooms.py").write_text(ROOMS)

    async def start(name, code):
        place = ("--new-cluster",) if name == "n1" else ("--join", f"127.0.0.1:{cluster.ports['n1']}")
        serve(cluster, name, code, "--insecure", "--actors", "rooms", *place)
        await cluster.ready(name)

    for name in cluster.ports:
        await start(name, code_of(RELEASES[1]))

    async def all_vote():
        return all(member["voter"] for member in (await cluster.command(NEW, "raft", "status"))["members"])

    await cluster.until("all nodes vote", all_vote)
    saved, refusals = {}, []
    async with OrbitClient([*map(cluster.url, cluster.ports)], request_timeout=PATIENCE) as client:

        async def open_room(key):
            try:
                await client.actor("Chat", key).invoke("open", key)
                saved[key] = {"slug": key}
            except CommitRefused as error:
                refusals.append(error.message)

        for name in cluster.ports:
            await asyncio.gather(*(open_room(f"{name}/{number}") for number in range(20)))
            await cluster.stop(name)
            await start(name, NEW)
            async with OrbitClient(cluster.url(name), request_timeout=PATIENCE) as upgraded:
                assert dict(await upgraded.find("Chat", slug__startswith="n")) == saved
        assert refusals
        assert all("needs a newer release on all members" in refusal for refusal in refusals)
        with pytest.raises(UniqueViolation):
            await client.actor("Chat", "late").invoke("open", "n1/0")
        assert [index.is_ready for index in await client.indexes("Chat")] == [True]


@pytest.mark.parametrize("commit", ["c440b405"])
async def test_a_cluster_on_etcd_and_postgresql(commit, code_of, etcd_url, database_url, cluster):
    old = code_of(commit)
    options = dict.fromkeys(cluster.ports, ("--directory", etcd_url, "--state", database_url))
    for name in cluster.ports:
        serve(cluster, name, old, *options[name])
    for name in cluster.ports:
        await cluster.ready(name)
    cluster.start_clients(old, "releases.bank")
    await roll(cluster, old, options, has_raft=False)

    # Rows need a new schema. It waits for the last old member, and ends the way back.
    async with OrbitClient(cluster.url("n2"), request_timeout=PATIENCE) as client:
        diary = client.actor(Diary, 1)
        with pytest.raises(OrbitError, match=r"collection .* needs a newer release on all members: .*default:n1"):
            await diary.write("refused")
        await cluster.stop("n1")
        assert await diary.write("kept") == ["kept"]
        serve(cluster, "n1", old, *options["n1"])
        assert await asyncio.to_thread(cluster.nodes.pop("n1").wait, PATIENCE) != 0
        assert "has version 2, and this program knows up to 1" in cluster.log("n1")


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


ROLLS = [
    *(("raft", commit) for commit in RELEASES[2:-1]),
    pytest.param("raft", RELEASES[-1], marks=pytest.mark.gate),
    *(("postgresql", commit) for commit in RELEASES[2:]),
    *(("postgresql-alone", commit) for commit in RELEASES[4:]),
]


@pytest.mark.parametrize(("places", "commit"), ROLLS, indirect=["places"])
async def test_collections_queries_events_and_open_runs_roll_up_and_back(commit, places, code_of, cluster):
    held = {"ORBIT_COMPATIBLE_WITH": VERSIONS[commit]}
    has_queues = commit in RELEASES[3:]
    load = "releases.couriers" if has_queues else "releases.shop"
    kinds = 5 if has_queues else 4
    actors = [f"--actors={module}" for module in sorted({"releases.shop", load})]

    async def start(name, code):
        variables = held if code is NEW or commit == "dac528ec" else {}  # later releases refuse their own number
        serve(cluster, name, code, *actors, *places[name], **variables)
        await cluster.ready(name)

    async def all_vote():
        return all(member["voter"] for member in (await cluster.command(old, "raft", "status"))["members"])

    async def is_packed():
        return any(b"actors.v4" in file.read_bytes() for file in cluster.folder.glob("n3.orbit/raft/*"))

    old = code_of(commit)
    await asyncio.gather(*(start(name, old) for name in cluster.ports))
    if "--new-cluster" in places["n1"]:
        await cluster.until("all nodes vote", all_vote)
    cluster.start_clients(old, load)
    await cluster.progress(kinds, calls=6)
    for code in (NEW, old):
        for name in cluster.ports:
            await cluster.stop(name)
            await start(name, code)
            await cluster.progress(kinds, calls=2)
    if "--new-cluster" in places["n1"]:  # now for good: the entries of 0.2.0 change their form under load
        held.clear()
        for name in cluster.ports:
            await cluster.stop(name)
            await start(name, NEW)
        await cluster.until("entries are packed", is_packed)
        await cluster.progress(kinds, calls=4)
    await cluster.finish()


@pytest.mark.parametrize("places", ["raft"], indirect=True)
@pytest.mark.parametrize(
    ("commit", "lacking"),
    [("706738cf", "items"), ("578f5569", "DefaultLetter"), *((commit, "") for commit in RELEASES[10:])],
)
async def test_actors_that_keep_messages_upgrade_as_the_manual_says(commit, lacking, places, code_of, cluster):
    async def start(name, code, *, has_keepers=True):
        if name in cluster.nodes:
            await cluster.stop(name)
        actors = "releases.keepers.actors" if has_keepers else "releases.fuse"  # the bank would import the client
        held = {"ORBIT_COMPATIBLE_WITH": VERSIONS[commit]} if code is NEW else {}
        serve(cluster, name, code, *places[name], actors=actors, KEEPERS_LACK=lacking, **held)
        await cluster.ready(name)

    async def keep(code, key, *verbs, **variables):
        arguments = ("releases.keepers", cluster.url("n1"), key, *verbs)
        await asyncio.to_thread(keepers.run, cluster.folder, *arguments, code=code, KEEPERS_LACK=lacking, **variables)

    async def all_vote():
        return all(member["voter"] for member in (await cluster.command(old, "raft", "status"))["members"])

    old = code_of(commit)
    keepers.generate(cluster.folder, old)
    await asyncio.gather(*(start(name, old) for name in cluster.ports))
    await cluster.until("all nodes vote", all_vote)
    await keep(old, "a", "begin")
    if commit == "578f5569":
        for name in cluster.ports:
            await start(name, NEW, has_keepers=False)
    for name in cluster.ports:
        await start(name, NEW)
        await cluster.command(NEW, "rebalance")
        await keep(old, "a", "visit", KEEPERS_IMPORT="first")
        await keep(NEW, "a", "read")
    report = await cluster.command(NEW, "actors", "check", "--actors=releases.keepers.actors")
    assert report["findings"] == []
    await keep(NEW, "a", "finish")
    await cluster.finish()


@pytest.mark.parametrize("store", ["--data-dir", "--state"])
async def test_c440b405_starts_again_after_a_node_with_shards_was_held_at_it(store, database_url, code_of, cluster):
    place = (store, database_url if store == "--state" else "data")
    for number, code in enumerate((NEW, code_of("c440b405")), 1):
        options = ("--shards", "2", "--actors", "releases.shop") if code is NEW else ()
        serve(cluster, "n1", code, *place, *options, ORBIT_COMPATIBLE_WITH="0.1.0")
        await cluster.ready("n1")
        async with OrbitClient(cluster.url("n1"), request_timeout=PATIENCE) as client:
            for key in range(8):  # some are on each shard
                assert await client.actor(Archive, key).add(2) == 2 * number
                if code is NEW:
                    order = client.actor(Order, key)
                    for call in (client.actor(Till, key).ring(1), order.add(1), order.fulfil()):
                        with pytest.raises(CommitRefused, match="compatible_with"):
                            await call
        await cluster.stop("n1")


async def start_ledger(cluster, name, code, **settings):
    seeds = ",".join(f"{seed}@{cluster.url(seed)}" for seed in ("n1", "n2") if seed != name)
    settings |= {"ORBIT_NODE_ID": name, "ORBIT_GRPC_PORT": str(cluster.ports[name]), "ORBIT_SEED_NODES": seeds}
    cluster.nodes[name] = cluster.spawn(name, code, "releases.ledger", **settings)
    await cluster.ready(name)


@pytest.mark.parametrize("commit", RELEASES)
async def test_old_and_new_nodes_without_raft_agree_where_actors_live(commit, code_of, cluster):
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

    old = code_of(commit)
    await asyncio.gather(*(start_ledger(cluster, name, old) for name in cluster.ports))
    rollback = {"n1": old}
    if commit == RELEASES[0]:  # the others take its start for an earlier one, until they restart, too
        rollback |= {"n2": old, "n3": NEW}
    for restarts in ({"n1": NEW}, {"n3": NEW}, rollback):
        for name, code in restarts.items():
            await cluster.stop(name)
            await start_ledger(cluster, name, code)
        await cluster.until("all nodes name the same homes", agree)
    await cluster.finish()


async def test_a_cluster_with_raft_of_the_first_release(code_of, cluster):
    """n1 and n2 found the cluster, and n3 is added, as that release did it."""
    old = code_of(RELEASES[0])

    async def start(name, code):
        joins = {"ORBIT_RAFT_JOIN": "true"} if name == "n3" else {}
        await start_ledger(cluster, name, code, ORBIT_RAFT="true", ORBIT_DATA_DIR=name, **joins, **SHORT_LOG)

    async def restart(name, code, missed=3):
        await cluster.stop(name)
        await cluster.progress(kinds=1, calls=missed)
        await start(name, code)
        await cluster.progress(kinds=1)

    await asyncio.gather(*(start(name, old) for name in cluster.ports))
    await cluster.command(old, "raft", "add", "n3", cluster.url("n3"))
    cluster.start_clients(old, "releases.ledger")
    await cluster.progress(kinds=1)

    newcomer = cluster.spawn("n4", NEW, "releases.ledger", ORBIT_GRPC_PORT="0", ORBIT_RAFT_JOIN=cluster.url("n1"))
    await restart("n3", NEW)
    await cluster.logged("upgrade its cluster first", "n4")
    newcomer.kill()
    await cluster.command(old, "raft", "transfer", "n3")
    await restart("n2", old, missed=30)  # so many that it gets the snapshot of the new node
    await restart("n2", NEW)
    await restart("n3", old)  # with the log and the snapshot that the new version has written
    await restart("n1", NEW)
    await restart("n3", NEW)
    await cluster.logged("all members are upgraded", *cluster.ports)
    await cluster.logged("is a member of cluster", *cluster.ports)
    for name in cluster.ports:  # now they name their stores with lives
        await restart(name, NEW)
    await cluster.finish()

    await cluster.stop("n1")
    settings = {"ORBIT_NODE_ID": "n1", "ORBIT_GRPC_PORT": "0", "ORBIT_RAFT": "true", "ORBIT_DATA_DIR": "n1"}
    too_late = cluster.spawn("late", old, "releases.ledger", **settings)
    assert await asyncio.to_thread(too_late.wait, PATIENCE) == 1
    assert "use a newer one" in cluster.log("late")

"""Starts whole nodes in this process, and waits for them. Tests without ports and files use `MemoryCluster`."""

import asyncio
import threading
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import AsyncExitStack, contextmanager

from orbit_lite import OrbitNode
from tests.helpers.waiting import until


class Cluster(AsyncExitStack):
    """Nodes with common settings. At the end of `async with` they stop, the last one first.

    Args:
        folder: holds the `data_dir` of each node, unless that node's settings name another.
        usual: the settings of each node that says nothing else. Its port is a free one.

    Attributes:
        nodes: the latest node of each name.
    """

    def __init__(self, folder=None, **usual):
        super().__init__()
        self.folder = folder
        self.nodes = {}
        self._usual = {"port": 0, **usual}

    def make(self, name=None, **settings):
        """Return a node that has not started."""
        if self.folder is not None:
            settings.setdefault("data_dir", self.folder / name)
        node = OrbitNode(node_id=name, **self._usual | settings)
        self.nodes[name] = node
        self.push_async_callback(node.stop)
        return node

    async def start(self, name=None, **settings):
        node = self.make(name, **settings)
        await node.start()
        return node

    def place(self):
        """Return the settings by which the first node founds a cluster, and each later one joins that node."""
        first = next(iter(self.nodes.values()), None)
        return {"new_cluster": True} if first is None else {"join": [first.url]}

    async def add(self, name, **settings):
        """Start a node at its `place`."""
        return await self.start(name, **self.place() | settings)

    async def start_among(self, name, ports, **settings):
        """Start a node whose seeds are all others in `ports`, a dict from names to ports."""
        seeds = [f"{other}@http://127.0.0.1:{port}" for other, port in ports.items() if other != name]
        return await self.start(name, port=ports[name], seed_nodes=seeds, **settings)

    async def start_beside(self, name, *seeds, **settings):
        """Start a node that announces itself to these running nodes."""
        return await self.start(name, **{"seed_nodes": {seed.node_id: seed.url for seed in seeds}} | settings)

    async def stop_together(self):
        """Stop all nodes at once, so that the last voter does not wait for a majority."""
        await asyncio.gather(*(node.stop() for node in self.nodes.values()))


@contextmanager
def in_thread(make_node):
    """Yield the node that a function makes, while it runs on the event loop of another thread."""
    started = Future()
    must_stop = threading.Event()

    async def serve():
        async with make_node() as node:
            started.set_result(node)
            await asyncio.to_thread(must_stop.wait)

    with ThreadPoolExecutor(1) as pool:
        serving = pool.submit(asyncio.run, serve())
        try:
            wait([started, serving], return_when=FIRST_COMPLETED)
            yield started.result(0)
        finally:
            must_stop.set()
            serving.result()


def store_settings(request, kind, folder=None):
    """Return the settings of a lone node that saves in "postgres", or else in the folder, with "raft" or "shards"."""
    if kind == "postgres":
        return {"state": request.getfixturevalue("database_url")}
    more = {"raft": {}, "shards": {"shards": 2, "shard_carrier": "thread"}}[kind]
    return {"data_dir": folder, **more}


def database_settings(request, kind):
    """Return the settings for the directory "raft", "postgres" or "etcd". The last two have the state in PostgreSQL."""
    if kind == "raft":
        return {}
    url = request.getfixturevalue("database_url")
    return {"state": url, "directory": request.getfixturevalue("etcd_url") if kind == "etcd" else url}


def numbered_nodes(folder, ports, database):
    """Return a function that makes the node of a number, with actors and settings. Node 0 starts first."""

    def make(number, *actors, **settings):
        place = {"join": [f"127.0.0.1:{ports[0]}"]} if number else {"new_cluster": True}
        store = database or {"data_dir": folder / str(number), "secure": False, **place}
        return OrbitNode(node_id=f"node-{number}", port=ports[number], actors=actors, **store, **settings)

    return make


async def ready(*nodes):
    await until(lambda: all(node.readiness().is_ready for node in nodes))


async def until_acquainted(*nodes):
    """Wait until each of these nodes knows as many active members."""
    await until(lambda: all(sum(view.is_active for view in node.directory.members()) >= len(nodes) for node in nodes))


async def until_all_host(actor_type, *nodes):
    """Wait until each of these nodes knows as many hosts of the type."""
    await until(lambda: all(len(node.directory.hosts_of(actor_type)) == len(nodes) for node in nodes))

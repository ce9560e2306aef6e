"""Runs nodes as processes of `orbit-lite serve`. For a cluster with TLS, the tests use the demo's own `Cluster`."""

from contextlib import AsyncExitStack

from orbit_lite import OrbitClient
from orbit_lite.cli.demo.cluster import NodeProcess
from orbit_lite.rpc import Channel
from orbit_lite.services import RaftAdminClient
from orbit_lite.testing.ports import reserve
from tests.helpers.waiting import until


def client_of(cluster, timeout):
    """Return a client that knows all nodes of the demo's `Cluster`, and has its credentials."""
    return OrbitClient([node.url for node in cluster.nodes], cluster_file=cluster.cluster_file, request_timeout=timeout)


class Node(NodeProcess):
    """A node that keeps its port while it is down, and shows how it has ended."""

    def __init__(self, name, folder, port, *options, settings):
        super().__init__(name, folder, *options, settings=settings)
        self._port = str(port)

    @property
    def returncode(self):
        return self._process.returncode

    def log(self):
        return self._log.read_text(encoding="utf-8")

    def send_signal(self, number):
        self._process.send_signal(number)


class Cluster(AsyncExitStack):
    """Nodes with common options and environment variables. At the end of `async with` they are killed.

    Args:
        folder: holds the data and the log of each node.

    Attributes:
        nodes: the latest node of each name.
    """

    def __init__(self, folder, *options, **variables):
        super().__init__()
        self.folder = folder
        self.nodes = {}
        self._options = options
        self._variables = variables
        self._ports = {}

    async def start(self, name, *options, **variables):
        """Start a node, and return it when it serves. A name always gets the same port."""
        if name not in self._ports:
            self._ports[name] = self.enter_context(reserve()).port
        words = map(str, (*self._options, *options))
        node = Node(name, self.folder, self._ports[name], *words, settings=self._variables | variables)
        self.nodes[name] = node
        self.push_async_callback(node.kill)
        await node.start()
        return node

    async def form(self, count, *options, **variables):
        """Start the nodes n0, n1, … as a new cluster without TLS. Return their URLs when all of them vote."""
        first = await self.start("n0", "--insecure", "--new-cluster", *options, **variables)
        for number in range(1, count):
            await self.start(f"n{number}", "--insecure", "--join", first.url, *options, **variables)
        async with Channel.from_url(first.url) as channel:

            async def all_vote():
                report = await RaftAdminClient(channel).status()
                return sum(member.voter for member in report.members) >= count

            await until(all_vote, every=0.05, within=None)
        return [node.url for node in self.nodes.values()]

"""A simulated cluster of durable actors, and the faults that can hit it."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from orbit_lite.actors import ActorRegistry
from orbit_lite.model import NodeId
from orbit_lite.node.testing.deploy import deployed
from orbit_lite.node.testing.simulation.log import Log
from orbit_lite.node.testing.simulation.member import Member
from orbit_lite.node.testing.simulation.network import Host, Network
from orbit_lite.testing.simulation.kernel.network import between
from orbit_lite.testing.simulation.kernel.world import World


class Cluster:
    """Simulated nodes with durable actors, and the faults that can hit them.

    Attributes:
        registry: the actor classes that the nodes host.
        hosts: the latest incarnation of each node.
        members: all incarnations of all nodes.
    """

    #: The process outside the cluster that calls its actors.
    _callers: Host

    def __init__(self, world: World, nodes: int) -> None:
        self.world = world
        self.registry = ActorRegistry()
        self._deployed: dict[NodeId, ActorRegistry] = {}
        self.nodes = [NodeId(f"n{number}") for number in range(1, nodes + 1)]
        self.hosts: dict[NodeId, Member] = {}
        self.members: list[Member] = []
        self.is_healing = False
        self.network = Network[Member](world)
        self._random = world.stream("cluster")
        self._log = Log(self.network, self.nodes, self._witness_entry)
        self._logs = dict.fromkeys(self.nodes, self._log)

    def _new_member(self, node_id: NodeId, **options: Any) -> Member:
        """Create the simulated node (`Member`) for one start of `node_id`.

        `options` are keyword arguments for `Member`. Subclasses override this method to pass further arguments.
        """
        return Member(node_id, registry=self._deployed.get(node_id, self.registry), **options)

    def _witness_entry(self, index: int, machine: str, data: bytes) -> None:
        """Observe a committed log entry. Subclasses override this to check their rules."""

    def start(self, node_id: NodeId, *, lags: bool = True) -> None:
        """Start a node.

        Args:
            lags: whether the node begins with only the log's first entries, up to a random index, and has to catch up.
                If false, it begins with the whole log.
        """
        log = self._logs[node_id]
        log.restarted(node_id)
        replayed = self._random.randint(0, len(log.entries)) if lags else len(log.entries)
        member = self.hosts[node_id] = self._new_member(
            node_id, network=self.network, log=log, incarnation=len(self.members) + 1, replayed=replayed
        )
        self.members.append(member)

    def deploy(self, node_id: NodeId, actors: Iterable[type]) -> None:
        """Kill a node, and restart it with the actor classes `actors`, which replace its classes of the same types.

        The node keeps the new classes in later restarts. Raises ConfigurationError if a class cannot be registered.
        """
        self._deployed[node_id] = deployed(self.hosts[node_id].registry, actors)
        self.kill(self.hosts[node_id])
        self.start(node_id, lags=False)

    def _restart(self, node_id: NodeId) -> None:
        if not self.hosts[node_id].process.is_alive:
            self._note("starts again", node_id)
            self.start(node_id)

    def _note(self, what: str, node_id: NodeId) -> None:
        self.world.note(node_id.key, what)

    # ------------------------------------------------------------ faults

    def kill(self, member: Member, seconds: float | None = None) -> None:
        """Kill a node.

        Args:
            seconds: the time until the node starts again. With None, no restart is scheduled.
        """
        if member.process.is_alive:
            self.network.kill(member.process)
            self.look_soon()
            if seconds is not None:
                self.world.after(seconds, self._restart, member.node_id)

    def _strike(self, kind: str, member: Member, seconds: float, how: float) -> None:
        match kind:
            case "kill":
                self.kill(member, seconds)
            case "kill all":
                for one in list(self.hosts.values()):
                    self.kill(one, seconds * (1 + how))
            case "pause":
                member.process.pause()
                self.look_soon()
                self.world.after(seconds, self._resume, member)
            case "isolation" | "partition":
                others = [*self.network.hosts, *([self._callers.process.name] if kind == "isolation" else [])]
                self.network.cut(between([member.node_id.key], others), seconds)
                self.look_soon()
                self.world.after(seconds, self.look_soon)
            case "moves":
                for step in range(10):
                    self.world.after(seconds * step / 10, member.process.post, member.move_actors)

    def _resume(self, member: Member) -> None:
        self._note("resumes", member.node_id)
        member.process.resume()
        self.look_soon()

    def look_soon(self) -> None:
        """Make each simulated replicated log elect a new leader, if a change in the cluster has made that necessary."""
        for log in dict.fromkeys(self._logs.values()):
            log.look_soon()

    def _end_faults(self) -> None:
        self.is_healing = True
        self._log.ambush = None
        self.network.heal()
        self._log.disk_delays.clear()
        self.network.mean_delay, self._log.delay, self._log.trouble = 0.0005, 0.001, 0.0
        for node_id, member in list(self.hosts.items()):
            member.process.resume()
            self._restart(node_id)
        self.look_soon()

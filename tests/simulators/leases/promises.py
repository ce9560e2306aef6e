"""Checks the lease protocol between nodes and their witnesses (the voters that receive their heartbeats).

The rules of the protocol back each other up. So a broken rule seldom lets an actor run twice, but these checks of the
messages and the log find it at once.
"""

from __future__ import annotations

from collections.abc import Mapping

from orbit_lite.directory.replicated.commands import Register
from orbit_lite.directory.replicated.leases import Answer, Renew, Testify, is_expiry, is_suspected, length_of
from orbit_lite.model import NodeId, NodeStatus
from orbit_lite.testing.simulation.kernel.world import World
from tests.simulators.leases.node import GRACE, Node

#: Seconds of rounding errors.
_ROUNDING = 1e-6


class Promises:
    """Checks that the simulated nodes follow the rules of the lease protocol.

    It checks each heartbeat, each answer of a voter that receives heartbeats (a witness), and each log entry about a
    lease.

    Args:
        nodes: the latest process of each node, by name.
    """

    def __init__(self, world: World, nodes: Mapping[str, Node]) -> None:
        self._world = world
        self._nodes = nodes
        self._entries: dict[str, Register | None] = {}  # the latest committed one of each node
        self._supported: dict[tuple[str, str, int], float] = {}  # by witness, node and incarnation
        self._voters: frozenset[NodeId] = frozenset()  # the latest committed ones
        self._voters_index, self._voters_since = -1, 0.0
        self._testified: dict[tuple[str, str, int], int] = {}  # the suspicion's revision

    def asks(self, node: Node) -> None:
        """Check that a node does not count on heartbeat confirmations that it never got. Called at each heartbeat.

        The node believes that a majority of the voters has been confirming its heartbeats since a certain time; see
        `Node.support`. The run fails if more than half of the voters have in fact confirmed no heartbeat since then.
        """
        core, now = node.log.core, self._world.now
        if self._voters_index < core.log.configuration_index and not core.is_changing:
            self._voters, self._voters_since = core.configuration.voters, now
            self._voters_index = core.log.configuration_index
        incarnation, since = node.support
        since = now - (node.process.time() - since) / node.process.rate - _ROUNDING
        if since > self._voters_since:
            others = [voter.key for voter in self._voters if voter.key != node.name]
            silent = [name for name in others if self._supported.get((name, node.name, incarnation), 0.0) < since]
            if 2 * len(silent) > len(self._voters) and not self._are_voters_changing():
                self._world.fail(
                    "support", f"{node.name} counts on support that {', '.join(sorted(silent))} did not give"
                )

    def _are_voters_changing(self) -> bool:
        return any(node.log.core.log.configuration_index > self._voters_index for node in self._nodes.values())

    def answered(self, witness: Node, request: Renew | Testify, answer: Answer) -> None:
        """Check the answer that the voter `witness` gives to a request about another node's lease.

        A `Renew` is a heartbeat of that node. A `Testify` asks the witness how long the node has been silent. The
        witness must not overstate that silence. Once it has answered a `Testify`, it must not confirm the node's
        heartbeats any more, until the node's record in the log changes.
        """
        if answer.silence is None:
            return
        name, now = request.node_id.key, self._world.now
        key, entry = (witness.name, name, request.incarnation), self._entries.get(name)
        if isinstance(request, Testify):
            self._testified[key] = request.revision
            if key in self._supported and answer.silence > (silence := now - self._supported[key]) + _ROUNDING:
                self._world.fail(
                    "testimony", f"{witness.name} supported {name} {silence:.2f} s ago, not {answer.silence:.2f}"
                )
            return
        self._supported[key] = now
        if entry and (entry.incarnation, entry.revision) == (request.incarnation, self._testified.get(key)):
            self._world.fail("testimony", f"{witness.name} supports {name} after it has testified")

    def committed(self, node: Node, entry: Register | None) -> None:
        """Check that a committed change of the lease of `node` follows the rules of the lease protocol.

        For example, the lease must not expire while the node still counts on it. This method is called once for each
        such log entry, when the first replica applies it.

        Args:
            entry: the node's new record in the directory, or None if the directory has removed the node.
        """
        before, self._entries[node.name] = self._entries.get(node.name), entry
        if entry is not None and before is not None and is_expiry(entry) and not is_suspected(before):
            self._world.fail("verdict", f"{node.name} expires, although it has registered again")
        if not node.process.is_alive:
            return
        left = (node.works_until - node.process.time()) / node.process.rate
        if left > _ROUNDING and (entry is None or is_expiry(entry)):
            self._world.fail("verdict", f"{node.name} expires, although it counts on {left:.2f} s more")
        is_new_registration = entry is not None and before is not None and entry.incarnation > before.incarnation
        if node.is_ending and (is_new_registration or (entry is not None and entry.info.status is NodeStatus.STOPPED)):
            self._world.fail("vacancy", f"{node.name} frees its actors, which may run for {left:.2f} s more")
        left = (node.lease_ends + GRACE - node.process.time()) / node.process.rate
        for each in (before, entry):
            if each is not None and left > length_of(each) + _ROUNDING:
                self._world.fail(
                    "length", f"{node.name} counts on {left:.2f} s, and has registered {length_of(each):g} s"
                )

"""Keeps a call that is meant for a member of one cluster from running in another cluster.

Names prove nothing: a copy of the database has the cluster's name, its members and their addresses, and platforms
reuse addresses. So nodes identify each other by *membership tokens*, which no copy can issue:

- A node with a `directory` draws a random token at each start, and publishes it in the key that its lease keeps.
- The members of a Raft group share one token, the group's founding id. A restore draws a new founding id.

Each call to a member's address carries the token that the caller expects the receiver to have, and the caller's own
tokens. The receiver refuses the call unless it has the expected token, and knows one of the caller's tokens. A client
sends only the expected token, when it calls an actor's node directly. Calls without tokens are accepted: they come from
earlier releases, or go to addresses that a user has configured. This stops mistakes, not forgery.

A stale name can lead a caller to the wrong node, and its pool would keep that connection. So a node that gets a call
that is meant for another node asks the caller to reconnect, which looks the name up again.

A node refuses a call with a wrong membership token before it runs, and the caller retries. Calls to a configured
address, such as a client's URL, a seed or a partner, carry no token. Raft clusters that were founded with the same list
and cluster id share a token.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, Final, cast

from orbit_lite._base.caches import lru_cache
from orbit_lite.errors import ClusterError, ConfigurationError, ParseError, Status
from orbit_lite.model import NodeId, NodeInfo, NodeView
from orbit_lite.model.formats import MEMBERSHIP_TAG, TO_METADATA
from orbit_lite.model.shards import read_ports
from orbit_lite.rpc import Endpoint, Metadata, ServerCall
from orbit_lite.rpc.link.server_connection import ServerConnection
from orbit_lite.rpc.wire.errors import EXECUTED_METADATA
from orbit_lite.rpc.wire.metadata import NOTHING

#: Metadata with the sender's membership tokens, separated by spaces.
_FROM_METADATA: Final = "orbit-from"
#: Methods that need no valid token, because they only ask which node answers at an address.
_FOR_ALL: Final = frozenset({"/orbit.lite.Diagnosis/Examine", "/orbit.lite.Shards/Describe"})
#: The age in seconds at which a connection to the wrong node is retired. This limits how often its caller dials.
_REDIAL_AGE: Final = 1.0


class MembershipTokens:
    """Adds membership tokens to a node's outgoing calls, and checks the tokens of incoming calls.

    A membership token is a random id that shows that a node belongs to this cluster. Names cannot show that, because a
    second cluster that runs on a copy of the database has the same names. Each event loop of a node has one instance of
    this class. Call `update` whenever the cluster's list of members changes.

    Calls from members that have just left are still accepted, so that these members can finish their transactions.
    """

    def __init__(self, node_id: NodeId, members: Callable[[], Sequence[NodeView]]) -> None:
        #: Returns the founding id of the node's Raft group, or "" if the node has none, or none yet.
        self.founding: Callable[[], str] = str
        #: Called when a sender is refused. The sender may be a new member.
        self.on_stranger: Callable[[], None] = lambda: None
        self._node_id = node_id
        self._members = members
        self._by_node: dict[NodeId, str] = {}
        self._by_address: dict[tuple[str | None, int | None], str] = {}
        self._own: list[str] = []
        self._known: set[str] = set()
        self._addresses_of_others: set[str] = set()  # as in the header :authority
        self._misdirected: set[ServerConnection] = set()  # until they are retired

    def with_token(self, node: NodeInfo) -> NodeInfo:
        """Return a copy of a member's `NodeInfo` that has the member's membership token among its tags.

        In a Raft cluster, the token is the id that the Raft group got when it was founded. Only a node's shard 0
        knows that id, so it sends such copies to the node's other shards.
        """
        tags = {MEMBERSHIP_TAG: self.founding(), **node.capabilities.tags}
        return replace(node, capabilities=replace(node.capabilities, tags=tags))

    def update(self) -> None:
        """Reload the membership tokens (random ids that identify members) from the cluster's current member list."""
        founding = self.founding()
        # Of two members at one address, the running one counts.
        nodes = [view.node for view in sorted(self._members(), key=lambda view: view.reachable)]
        self._by_node = {node.id: node.capabilities.tags.get(MEMBERSHIP_TAG, founding) for node in nodes}
        self._by_address = {address: self._by_node[node.id] for node in nodes for address in _addresses(node)}
        self._own = sorted({self._by_node.get(self._node_id, ""), founding} - {""})
        self._known = {*self._by_node.values(), founding}
        own_addresses = {address for node in nodes if node.id == self._node_id for address in _addresses(node)}
        self._addresses_of_others = {f"{host}:{port}" for host, port in self._by_address.keys() - own_addresses}

    def for_clients(self, node_id: NodeId) -> str:
        """Return the membership token that a client must send with its calls to the member `node_id`.

        The token lets the member check that the call was meant for it. If the member has no membership token, return a
        hash of its id instead.
        """
        self.update()
        return self._by_node.get(node_id) or _token_of_id(node_id)

    def metadata_for(self, endpoint: Endpoint, is_new: bool) -> Metadata:
        """Return the metadata that this node adds to its calls to `endpoint`.

        The metadata has two entries. One is the membership token of the member that this node expects at that address.
        The other lists this node's own tokens. The metadata is empty if no member with a token has that address.

        Args:
            is_new: whether this is the first call to the endpoint. If so, the list of members is read again first,
                since the endpoint may belong to a member that has just joined.
        """
        if is_new:
            self.update()
        if not (token := self._by_address.get((endpoint.host, endpoint.port))):
            return NOTHING
        return Metadata({TO_METADATA: token, _FROM_METADATA: " ".join(self._own)})

    def check(self, call: ServerCall[Any, Any]) -> None:
        """Raise ClusterError if a call is meant for another node, or comes from another cluster."""
        receiver = call.metadata.get(TO_METADATA)
        if receiver is None:
            return
        if call._head._authority in self._addresses_of_others:  # the members of a Raft group have the same token
            self.ask_to_reconnect(call)
        senders = str(call.metadata.get(_FROM_METADATA) or "").split()
        if (self._is_own(receiver) and self._knows(senders)) or call.method.path in _FOR_ALL:
            return
        try:
            self.update()
        except ConfigurationError:  # the node listens before its consensus starts
            raise _refusal(f"{self._node_id} is starting, and does not know its cluster yet") from None
        if not self._is_own(receiver):
            self.ask_to_reconnect(call)
            raise _refusal(f"the call is meant for another node than {self._node_id}, which has this address now")
        self.check_sender(senders)

    def ask_to_reconnect(self, call: ServerCall[Any, Any]) -> None:
        """Retire the connection of a call that is meant for another node. Its running calls finish."""
        connection = cast(ServerConnection, call.stream.connection)
        if connection not in self._misdirected:
            self._misdirected.add(connection)
            connection.loop.call_at(connection.made_at + _REDIAL_AGE, self._retire, connection)

    def _retire(self, connection: ServerConnection) -> None:
        self._misdirected.remove(connection)
        connection.retire()

    def own(self) -> list[str]:
        """Return this node's membership tokens: the random ids that show that it belongs to this cluster."""
        if not self._own:
            self.update()
        return self._own

    def check_sender(self, senders: list[str]) -> None:
        """Raise ClusterError if the membership tokens that a caller has sent show that it is not part of this cluster.

        A membership token is a random id of a cluster member. The check passes if one of `senders` belongs to a member,
        or if the list is empty.
        """
        if not self._knows(senders):
            self.on_stranger()
            raise _refusal(
                f"{self._node_id} does not know the caller as a member: it has not registered yet, or uses a copy of "
                "this cluster's directory"
            )

    def _is_own(self, token: object) -> bool:
        return token in self._own or token == _token_of_id(self._node_id)

    def _knows(self, senders: list[str]) -> bool:
        return not senders or not self._known.isdisjoint(senders)


@lru_cache(1_000)
def _token_of_id(node_id: NodeId) -> str:
    return hashlib.sha256(ascii(str(node_id)).encode()).hexdigest()[:16]


def _addresses(node: NodeInfo) -> list[tuple[str | None, int | None]]:
    """Return host and port of a node, and of its shards."""
    try:
        main = _parse(node.url)
        return [(main.host, port) for port in (main.port, *read_ports(node.capabilities.tags)) if port]
    except ParseError:  # the cluster knows no address of it
        return []


#: Cached, because each change of one member parses the addresses of all members.
_parse = lru_cache(4_096)(Endpoint.parse)


def _refusal(problem: str) -> ClusterError:
    return ClusterError(problem, code=Status.UNAVAILABLE, retryable=True, metadata={EXECUTED_METADATA: "no"})

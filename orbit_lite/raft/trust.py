"""Which nodes to trust: only members, and only with the store that they had when they made their promises.

The metadata of each request names the cluster, node and store of its sender, and the receiver's as the sender knows
them. The receiver checks that before it decodes the request, so a stranger costs next to nothing and changes nothing.
An answer is valid only on a connection on which the peer has introduced itself.

A store has an id, generated when it is created, and an incarnation, generated at each start: a growing number and a
random part. Members remember durably which store each of them last had. So they recognise

- a node that lost its store: the id differs;
- a node that runs on an older copy of its store, such as a restored disk image: its incarnation is earlier than the
  remembered one, or has the same number and another random part. The leader also recognises such a copy by its log,
  which ends before the entries that the node confirmed.

Both have forgotten votes and entries that others rely on. They are refused until they are removed from the cluster and
added again. A crash alone never looks like that: confirmed entries are durable, and so is the incarnation.

An Orbit-RS node sends none of this and acknowledges entries without storing them: it is never trusted.

This protects the cluster from misconfigured nodes and lost disks, and from everybody who does not know the members'
names and stores. Only certificates protect it from an attacker who does.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Protocol
from urllib.parse import quote as percent_encoded
from urllib.parse import unquote

from orbit_lite.errors import ParseError, quote
from orbit_lite.model import LiteKind, NodeId
from orbit_lite.raft.core.errors import WIPED, ClusterMismatch, FoundedApart, WipedNode

CLUSTER = "orbit-cluster"
FOUNDING = "orbit-raft-founding"
NODE = "orbit-raft-node"
REMOVAL = "orbit-raft-removal"
STORE = "orbit-raft-store"
TO_NODE = "orbit-raft-to-node"
TO_STORE = "orbit-raft-to-store"

#: Printable ASCII characters that need no encoding: all but "%" and the blank, which may not begin or end a value.
_SAFE = "!\"#$&'()*+,/:;<=>?@[\\]^`{|}"

#: Later than every real incarnation of a store.
_NO_INCARNATION = (1 << 63) - 1
_MOST_DIGITS = 19

_WHAT_TO_DO = "remove it from the cluster, then add it again with an empty directory"


class Said(Protocol):
    """The metadata of a request, in which the calling node names its cluster, id and store."""

    def get(self, name: str, /) -> str | bytes | None: ...


@dataclass(frozen=True, slots=True)
class Introduction:
    """A node's answer when a peer asks who it is.

    Attributes:
        store: the name of the node's log store, which includes the store's id; see `store_name`.
        founding: the id that distinguishes the node's cluster from others of the same name; empty if it has none.
        position: the node's term and the last durable index of its log, or None.
        members: the members in the node's configuration, each with the name of its log store, or with "" if that is
            unknown.
        kinds: the kinds of log entries that the node can apply, mostly names of state machines.
        lacks: why the node does not have the whole replicated state yet; empty once it does.
        addresses: the addresses that the node uses for those members whose addresses are not in the configuration.
        removals: for each member whose name was removed and added again, the index of the entry that last removed it.
        max_sessions: the limit under which the node applies its log; 0 if it has no log yet, or does not say.
    """

    cluster_id: str
    node_id: str
    store: str
    founding: str = ""
    position: tuple[int, int] | None = None
    members: Mapping[str, str] = field(default_factory=dict)
    kinds: frozenset[str] = frozenset(LiteKind)  # earlier versions send none, and know these
    lacks: str = ""
    addresses: Mapping[str, str] = field(default_factory=dict)
    removals: Mapping[str, int] = field(default_factory=dict)
    max_sessions: int = 0


# ---------------------------------------------------------------- stores and their incarnations


def store_name(store_id: str, life: str) -> str:
    """Return the name by which peers remember a log store: `store_id/life`, or only `store_id` if `life` is empty.

    Args:
        life: the store's incarnation, a text of the form `NUMBER-RANDOM` that is new each time the store is opened.
    """
    return f"{store_id}/{life}" if life else store_id


def without_future(store: str) -> str:
    """Return a store name that, once remembered for a member, makes this node refuse that member's log store for good.

    This is for a member that was found to run on an outdated copy of its store.

    A store's name includes its incarnation, a number that grows at each start. A node refuses a member whose number is
    lower than the remembered one. The returned name has a higher number than any real store can reach.
    """
    return store_name(_parts(store)[0], f"{_NO_INCARNATION}-")


def _parts(store: str) -> tuple[str, int, str]:
    """Split a log store's name, which has the form `ID/NUMBER-RANDOM`, into those three parts.

    NUMBER grows each time that the store is opened. A name of any other form gives (name, 0, "").
    """
    store_id, slash, incarnation = store.rpartition("/")
    number, dash, random_part = incarnation.partition("-")
    if slash and dash and number.isascii() and number.isdigit() and len(number) <= _MOST_DIGITS:
        return store_id, int(number), random_part
    return store, 0, ""


def is_news(remembered: str | None, store: str) -> bool:
    """Return whether to save `store` as the name of a member's log store, in place of `remembered`.

    That is so if no name is remembered, or if `store` names a later incarnation (start) of the same store.
    """
    if remembered is None or remembered == store:
        return remembered is None
    (known_id, known_number, _), (store_id, number, _) = _parts(remembered), _parts(store)
    return known_id == store_id and known_number < number


def is_copy(store: str, other: str) -> bool:
    """Return whether two store names have the same store id, but different incarnations.

    A store gets a new incarnation each time it is opened. So the names come from different starts, or copies, of one
    store.
    """
    return store != other and _parts(store)[0] == _parts(other)[0]


def has_forgotten(confirmed: tuple[int, int], position: tuple[int, int]) -> bool:
    """Return whether a node has lost log entries that it had acknowledged to its leader.

    That is so if the node is now in an earlier term, or if it is in the same term with a shorter log. Within one term,
    only the leader changes the node's log, and it never removes acknowledged entries.

    If the node is in a later term, the result is False, because a new leader may have truncated its log legitimately.

    Args:
        confirmed: the leader's term, and the index up to which the node has acknowledged the leader's log.
        position: the node's current term, and the last durable index of its log.
    """
    return position < confirmed


def check_store(node_id: NodeId, store: str, remembered: str | None, who: str | None) -> None:
    """Raise WipedNode if a node has lost its log store, or runs on an outdated copy of it.

    Args:
        store: the name of the store that the node has now. It consists of the store's id and its incarnation, which
            grows at each start.
        remembered: the name that was last seen for the node, or None. `store` must have the same id, and the same or a
            later incarnation.
        who: "sender" or "receiver": which side of a request the node is, for the error's metadata. None adds no
            metadata.
    """
    if remembered is None or remembered == store:
        return
    known_id, known_number, known_random = _parts(remembered)
    store_id, number, random_part = _parts(store)
    if known_id != store_id:
        reason = f"{node_id} is known with another store: it has lost its data; {_WHAT_TO_DO}"
    elif (number, random_part) != (known_number, known_random) and number <= known_number:
        reason = f"{node_id} runs on an older copy of its store, which lacks what it has promised; {_WHAT_TO_DO}"
    else:
        return
    raise WipedNode(reason, metadata={} if who is None else {WIPED: who})


# ---------------------------------------------------------------- requests


def introduce(
    cluster_id: str, node_id: NodeId, store: str, to: NodeId, to_store: str | None, *, founding: str = ""
) -> dict[str, str]:
    """Return the metadata for an outgoing Raft request. It identifies both this node and the intended receiver.

    Args:
        store: the name of this node's log store.
        to_store: the name of the receiver's log store, if known.
        founding: the id that distinguishes this node's cluster from others of the same name.
    """
    said = {CLUSTER: cluster_id, NODE: str(node_id), STORE: store, TO_NODE: str(to)}
    if founding:
        said[FOUNDING] = founding
    if to_store is not None:
        said[TO_STORE] = to_store
    # Percent-encode everything but printable ASCII: names are Unicode, but metadata is not.
    return {name: percent_encoded(value, safe=_SAFE) for name, value in said.items()}


def _read(metadata: Said, name: str) -> str | None:
    value = metadata.get(name)
    if not isinstance(value, str):
        return None
    return unquote(value) if "%" in value else value


def check_founding(node_id: NodeId, theirs: str, ours: str) -> None:
    """Raise FoundedApart if a peer's cluster and ours have different founding ids.

    An id is empty on a node that has not joined yet, and in a cluster that is older than these ids. Then nothing is
    compared.

    Args:
        theirs: the `founding_id` in the peer's configuration.
        ours: the `founding_id` in this node's configuration.
    """
    if theirs and ours and theirs != ours:
        raise FoundedApart(
            f"{node_id} and this node are of two clusters of the same name, which were founded apart. Decide which "
            "one to keep, and start the nodes of the other one with an empty data directory and --join HOST:PORT"
        )


def claimant(metadata: Said, cluster_id: str, node_id: NodeId, founding: str) -> NodeId | None:
    """Return a request's sender if it takes this node for a member of its cluster, which has another founding."""
    is_claimed = (_read(metadata, CLUSTER), _read(metadata, TO_NODE)) == (cluster_id, str(node_id))
    sender = _read(metadata, NODE)
    return _parsed(sender) if sender and is_claimed and _read(metadata, FOUNDING) != founding else None


def check_sender(
    metadata: Said,
    cluster_id: str,
    known: Mapping[NodeId, str],
    *,
    founding: str = "",
) -> tuple[NodeId, str]:
    """Check the sender's cluster and log store, as a request's metadata names them.

    Return the sender's node id and the name of its log store. This does not check that the sender is a member.

    Args:
        known: the name of the log store that this node remembers for each member.
        founding: the id that distinguishes this node's cluster from others of the same name.

    Raises:
        ClusterMismatch: the sender belongs to a cluster of another name, or does not identify itself.
        FoundedApart: the sender belongs to another cluster of the same name.
        WipedNode: the sender has lost its log store, or runs on an outdated copy of it.
    """
    theirs, text, store = _read(metadata, CLUSTER), _read(metadata, NODE), _read(metadata, STORE)
    if theirs is not None and theirs != cluster_id:
        raise ClusterMismatch(f"this is cluster {cluster_id!r}, the sender is of {quote(theirs)!r}")
    if theirs is None or not text or not store:
        raise ClusterMismatch("the sender does not say which node and store it is; Orbit-RS nodes cannot take part")
    node_id = _parsed(text)
    check_founding(node_id, _read(metadata, FOUNDING) or "", founding)
    check_store(node_id, store, known.get(node_id), "sender")
    return node_id, store


def reported_removal(metadata: Said) -> int:
    """Return the index of the entry that removed the member that a request's sender has replaced, or else 0."""
    text = _read(metadata, REMOVAL) or ""
    return int(text) if text.isascii() and text.isdigit() and len(text) <= _MOST_DIGITS else 0


def check_receiver(metadata: Said, node_id: NodeId, store: str) -> None:
    """Check that a request's metadata names this node and its log store as the intended receiver.

    Raises ClusterMismatch if the request is meant for another node. Raises WipedNode if this node has lost the log
    store that the sender expects, or runs on an outdated copy of it.
    """
    meant, meant_store = _read(metadata, TO_NODE), _read(metadata, TO_STORE)
    if meant is not None and meant != str(node_id):
        raise ClusterMismatch(f"this is {node_id}, not {quote(meant)}")
    check_store(node_id, store, meant_store, "receiver")


# ---------------------------------------------------------------- answers


def check_peer(said: Introduction, cluster_id: str, expected: NodeId, remembered: str | None) -> None:
    """Check that a peer's self-description `said` names the expected cluster, node and log store.

    Args:
        remembered: the name of the log store that the peer had before, if known.

    Raises:
        ClusterMismatch: the peer is another node, belongs to another cluster, or names no store.
        WipedNode: the peer has lost its store, or runs on an outdated copy of it.
    """
    if said.cluster_id != cluster_id:
        raise ClusterMismatch(f"{expected}: it is of cluster {quote(said.cluster_id)!r}, this is {cluster_id!r}")
    if (node_id := _parsed(said.node_id)) != expected:
        raise ClusterMismatch(f"{node_id} answers where {expected} was expected")
    if not said.store:
        raise ClusterMismatch(f"{expected} does not say which store it has")
    check_store(expected, said.store, remembered, None)


def _parsed(text: str) -> NodeId:
    try:
        return NodeId.parse(text)
    except ParseError as error:
        raise ClusterMismatch(f"a node's name cannot be read: {error.message}") from error

"""How the shards of a node are named, and which of them runs an actor.

The directory knows only nodes. Calls and transactions must name the event loop that holds an actor, so each shard has
an id of the same type: shard 0 has the node's own, and shard 3 of `(default:a)` is `(default:a/shard-3)`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Final

from orbit_lite._base.caches import lru_cache
from orbit_lite.errors import ParseError, quote
from orbit_lite.model.identifiers import AddressableReference, NodeId

MAX_SHARDS: Final = 256

#: The tag in a node's capabilities that lists the ports of its shards, from shard 1 on: `50052,50053`.
_TAG: Final = "orbit-lite.shard-ports"
_PORTS: Final = re.compile(rf"[0-9]{{1,5}}(,[0-9]{{1,5}}){{0,{MAX_SHARDS - 2}}}")
_SHARD: Final = re.compile(r"(.*[^)])/shard-([1-9][0-9]{0,2})", re.DOTALL)


def shard_of(reference: AddressableReference, count: int) -> int:
    """Return the shard that runs the actor on a node with `count` shards: the CRC-32 of `Type:key`, modulo `count`.

    The kind of key is ignored, because callers may send a 32-bit key as a 64-bit one.
    """
    return reference.checksum() % count


def shard_id(node_id: NodeId, index: int) -> NodeId:
    """Return the id of the node's shard with the number `index`. Shard 0 has the same id as the node.

    Raises ParseError if the id would be too long.
    """
    return NodeId(f"{node_id.key}/shard-{index}", node_id.namespace) if index else node_id


@lru_cache(4_096)
def split_shard(shard: NodeId) -> tuple[NodeId, int]:
    """Split a shard's id into the id of its node and the shard's number. A plain node id stands for shard 0."""
    match = _SHARD.fullmatch(shard.key) if "/" in shard.key else None
    return (shard, 0) if match is None else (NodeId(match[1], shard.namespace), int(match[2]))


def node_of(shard: NodeId) -> NodeId:
    """Return the node to which a shard belongs."""
    return split_shard(shard)[0]


def shard_tags(ports: Sequence[int]) -> dict[str, str]:
    """Return the tags (key-value labels) with which a node announces its shards' ports to other nodes.

    Args:
        ports: the port of each shard, starting with shard 1.
    """
    return {_TAG: ",".join(map(str, ports))} if ports else {}


def read_ports(tags: Mapping[str, str]) -> tuple[int, ...]:
    """Return the ports of a node's shards, from shard 1 on, as its tags announce them. Raises ParseError.

    The tuple is empty for a node with one shard.
    """
    if (text := tags.get(_TAG)) is None:
        return ()
    ports = tuple(map(int, text.split(","))) if _PORTS.fullmatch(text) else ()
    if not ports or not all(0 < port < 1 << 16 for port in ports):
        raise ParseError(f"tag {_TAG}={quote(text)!r}: expected up to {MAX_SHARDS - 1} ports, separated by commas")
    return ports

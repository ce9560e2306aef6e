"""Convert node ids, capabilities, statuses and leases."""

from __future__ import annotations

from orbit_lite._base.kinds import check_kind
from orbit_lite.converters.derived import Converter, Field
from orbit_lite.converters.forms import node_id_from_text
from orbit_lite.converters.presence import build, domain, enum_number, fields, text
from orbit_lite.errors import ConversionError, quote
from orbit_lite.model import AddressableLease, NodeCapabilities, NodeId, NodeInfo, NodeLease, NodeStatus
from orbit_lite.model.identifiers import LONGEST_NODE_ID
from orbit_proto.orbit.shared import (
    AddressableLeaseProto,
    NodeCapabilitiesProto,
    NodeIdProto,
    NodeInfoProto,
    NodeLeaseProto,
    NodeStatusProto,
)

#: Limits for a node's description of itself, because other nodes store and forward it. More is an error.
_MOST_TYPES, _LONGEST_TYPE = 1000, 255
_MOST_TAGS, _LONGEST_TAG = 100, 1000
_LONGEST_URL = 500


class NodeIdConverter(Converter[NodeId, NodeIdProto]):
    """Converts a NodeId to and from NodeIdProto, and to and from its text form in Raft and transaction messages."""

    @staticmethod
    def to_proto(value: NodeId) -> NodeIdProto:
        try:
            return build(NodeIdProto, key=value.key, namespace=value.namespace)
        except AttributeError:
            check_kind("value", value, NodeId)
            raise

    @staticmethod
    def from_proto(proto: NodeIdProto) -> NodeId:
        """Convert a NodeIdProto to a NodeId, and strip stray parentheses from its namespace and key.

        Orbit-RS leaves those parentheses in when it parses an id from the text form `(namespace:key)`.
        """
        try:
            state = fields(proto)
            key, namespace = text(state, "key", LONGEST_NODE_ID), text(state, "namespace", LONGEST_NODE_ID)
            at_fault = "namespace" if key.rstrip(")") else "key"
            return domain(at_fault, NodeId.normalized, key, namespace)
        except KeyError:
            check_kind("proto", proto, NodeIdProto)
            raise

    @staticmethod
    def to_text(value: NodeId) -> str:
        """Return Orbit-RS's Display form, `(namespace:key)`."""
        return str(value)

    @staticmethod
    def from_text(value: str, field: str = "node_id") -> NodeId:
        """Parse a node id in any text form that `NodeId.parse` accepts. Raises ConversionError for `field`."""
        return node_id_from_text(value, field)


_STATUSES = {status.value: status for status in NodeStatus}


class NodeStatusConverter:
    """Converts between NodeStatus and the protobuf type NodeStatusProto.

    An unknown number raises ConversionError. It is not read as the default, ACTIVE, because the node may not be active.
    """

    @staticmethod
    def to_proto(value: NodeStatus) -> NodeStatusProto:
        try:
            return NodeStatusProto(value.value)
        except AttributeError:
            check_kind("value", value, NodeStatus)
            raise

    @staticmethod
    def from_proto(proto: NodeStatusProto | int) -> NodeStatus:
        return enum_number({"": proto}, "", _STATUSES)


class NodeCapabilitiesConverter(Converter[NodeCapabilities, NodeCapabilitiesProto]):
    """Converts between NodeCapabilities and the protobuf type NodeCapabilitiesProto."""

    addressable_types = Field(most=_MOST_TYPES, longest=_LONGEST_TYPE)
    tags = Field(most=_MOST_TAGS, longest=_LONGEST_TAG)


class NodeLeaseConverter(Converter[NodeLease, NodeLeaseProto]):
    """Converts between NodeLease and the protobuf type NodeLeaseProto. Both timestamps are required."""


class AddressableLeaseConverter(Converter[AddressableLease, AddressableLeaseProto]):
    """Converts between AddressableLease and the protobuf type AddressableLeaseProto. Both timestamps are required."""


class NodeInfoConverter(Converter[NodeInfo, NodeInfoProto], checked="port"):
    """Converts between NodeInfo and the protobuf type NodeInfoProto.

    The id and the capabilities are required, and a lease must belong to this node.
    """

    url = Field(longest=_LONGEST_URL)

    @classmethod
    def to_proto(cls, value: NodeInfo) -> NodeInfoProto:
        proto = super().to_proto(value)
        _check_lease(value.id, value.lease)
        return proto

    @classmethod
    def from_proto(cls, proto: NodeInfoProto) -> NodeInfo:
        value = super().from_proto(proto)
        _check_lease(value.id, value.lease)
        return value


def _check_lease(node_id: NodeId, lease: NodeLease | None) -> None:
    if lease is not None and lease.node_id != node_id:
        problem = f"contradictory: {quote(str(lease.node_id))} in the information on {quote(str(node_id))}"
        raise ConversionError("lease.node_id", problem)

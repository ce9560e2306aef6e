"""Protobuf messages are arguments, results and states of actors."""

from __future__ import annotations

import pytest

from orbit_lite import OrbitNode, actor
from orbit_lite.actors.values.messages.protobuf import ProtobufCodec
from orbit_lite.errors import InvocationFailed, SerializationError
from orbit_proto.orbit.shared import NodeIdProto


@actor("Nodes")
class Nodes:
    async def rename(self, nodes: list[NodeIdProto], key: str) -> list[NodeIdProto]:
        return [NodeIdProto(key=key, namespace=node.namespace) for node in nodes]


async def test_actors_take_and_return_messages() -> None:
    async with OrbitNode(port=0, bind="127.0.0.1", actors=[Nodes]) as node:
        nodes = [NodeIdProto(key="a", namespace="x"), NodeIdProto(key="b")]
        renamed = await node.actor(Nodes, "all").rename(nodes, "c")
        assert renamed == [NodeIdProto(key="c", namespace="x"), NodeIdProto(key="c")]
        by_name = node.actor("Nodes", "all")
        assert await by_name.invoke("rename", [{"namespace": "x"}], "c") == [{"key": "c", "namespace": "x"}]
        with pytest.raises(InvocationFailed, match=r"nodes\[0\] is refused: .*key"):
            await by_name.invoke("rename", [{"key": 5}], "c")


def test_only_messages_are_written() -> None:
    codec = ProtobufCodec()
    assert codec.knows(NodeIdProto)
    assert not codec.knows(int)
    assert not codec.knows(list[NodeIdProto])
    with pytest.raises(SerializationError, match="int is not a protobuf message"):
        codec.to_json(5)

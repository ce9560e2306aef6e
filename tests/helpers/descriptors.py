"""Classes of messages, made from descriptors that a test writes by hand."""

from __future__ import annotations

from typing import Any

import betterproto
import betterproto.lib.google.protobuf as pb

from orbit_lite.codec import encode
from orbit_lite.codec.descriptors import DescriptorPool

T = pb.FieldDescriptorProtoType


def file_of(*messages: pb.DescriptorProto, name: str = "a.proto", package: str = "a", **more: Any) -> bytes:
    """Return a serialized proto3 file of these messages."""
    return encode(
        pb.FileDescriptorProto(name=name, package=package, syntax="proto3", message_type=list(messages), **more)
    )


def field(name: str, number: int, kind: int = T.TYPE_INT32, label: int = 1, **more: Any) -> pb.FieldDescriptorProto:
    types: dict[str, Any] = {"type": T.try_value(kind), "label": pb.FieldDescriptorProtoLabel(label)}
    return pb.FieldDescriptorProto(name=name, number=number, **types, **more)


def class_of(*fields: pb.FieldDescriptorProto, name: str = "M", **more: Any) -> type[betterproto.Message]:
    pool = DescriptorPool()
    pool.add(file_of(pb.DescriptorProto(name=name, field=list(fields), **more)))
    return pool.message(f"a.{name}")

"""Finds the descriptors that reflection needs for a user's services."""

from __future__ import annotations

import logging
from collections.abc import Iterable, Iterator
from contextlib import suppress
from importlib import import_module
from typing import Any

from orbit_lite.codec.descriptors import DescriptorError
from orbit_lite.codec.extensions.options import descriptor_set_of
from orbit_lite.rpc.server.routes import Servable
from orbit_lite.services.reflection import shipped_descriptors

_log = logging.getLogger("orbit_lite.run")


def descriptors_of(services: Iterable[Servable]) -> list[bytes]:
    """Return the serialized FileDescriptorSets of these services. Log a warning for each service that has none."""
    found = []
    for service in services:
        sets = list(_of_generated_packages(service)) or list(_of_google_protobuf(service))
        if not sets:
            _log.warning(
                "reflection cannot describe %s: %s is missing. `orbit-lite generate` writes that file, and so does "
                "`protoc --include_imports -o`. To put it into a wheel, see docs/grpc/ship.md",
                type(service).__name__,
                _expected_file(service),
            )
        found += sets
    return [descriptors for descriptors in dict.fromkeys(found) if descriptors != shipped_descriptors()]


def _expected_file(service: Servable) -> str:
    """Return the path at which a service's descriptors belong, relative to a folder of `sys.path`."""
    bases = [base for base in type(service).__mro__ if "__mapping__" in vars(base)]
    method_path = next(iter(service.__mapping__()), None)
    if not bases or method_path is None:
        return "descriptors.binpb"
    # A generated module's name is that of its output folder, followed by that of its protobuf package.
    depth = method_path.split("/")[1].count(".")
    parts = bases[-1].__module__.split(".")
    return "/".join([*parts[: max(len(parts) - depth, 0)], "descriptors.binpb"])


def _of_generated_packages(service: Servable) -> Iterator[bytes]:
    for base in type(service).__mro__:
        if "__mapping__" in vars(base):
            with suppress(DescriptorError):
                yield descriptor_set_of(base.__module__)


def _of_google_protobuf(service: Servable) -> Iterator[bytes]:
    """Yield the descriptors of a service from grpclib's generator, whose messages are those of google.protobuf."""
    files: dict[str, bytes] = {}

    def add(file: Any) -> None:
        if file.name not in files:
            for dependency in file.dependencies:
                add(dependency)
            files[file.name] = file.serialized_pb

    for path, handler in service.__mapping__().items():
        with suppress(AttributeError, KeyError):  # another kind of message, or a service without a .proto file
            add(handler.request_type.DESCRIPTOR.file.pool.FindServiceByName(path.split("/")[1]).file)
    if files:
        proto = import_module("google.protobuf.descriptor_pb2")
        parsed = [proto.FileDescriptorProto.FromString(file) for file in files.values()]
        yield proto.FileDescriptorSet(file=parsed).SerializeToString()

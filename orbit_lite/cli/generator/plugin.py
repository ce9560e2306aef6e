"""The program `protoc-gen-orbit-lite`, which protoc and buf start. It needs no compiled extension.

Source: https://github.com/protocolbuffers/protobuf/blob/main/src/google/protobuf/compiler/plugin.proto.
"""

from __future__ import annotations

import sys
from dataclasses import dataclass

import betterproto

from orbit_lite.cli.generator.modules import files_of
from orbit_lite.codec import Message, decode, encode
from orbit_lite.codec.editions import LAST_EDITION, PROTO2
from orbit_lite.errors import ConfigurationError, OrbitError, quote

_PROTO3_OPTIONAL, _EDITIONS = 1, 2


@dataclass(eq=False, repr=False)
class _Request(Message):
    file_to_generate: list[str] = betterproto.string_field(1)
    parameter: str = betterproto.string_field(2)
    proto_file: list[bytes] = betterproto.bytes_field(15)


@dataclass(eq=False, repr=False)
class _File(Message):
    name: str = betterproto.string_field(1)
    content: bytes | None = betterproto.bytes_field(15, optional=True)


@dataclass(eq=False, repr=False)
class _Response(Message):
    error: str = betterproto.string_field(1)
    supported_features: int = betterproto.uint64_field(2)
    minimum_edition: int = betterproto.int32_field(3)
    maximum_edition: int = betterproto.int32_field(4)
    file: list[_File] = betterproto.message_field(15)


def _options(parameter: str) -> tuple[bool, list[str]]:
    """Return whether unset fields read as None, and the options to redact by. Raises ConfigurationError."""
    nullable = False
    redact = []
    for given in filter(None, parameter.split(",")):
        name, _, value = given.partition("=")
        if name == "redact":
            redact.append(value)
        elif given in ("unset=default", "unset=none"):
            nullable = value == "none"
        else:
            raise ConfigurationError(f"the plugin takes unset=none and redact=OPTION, and it got {quote(given)!r}")
    return nullable, redact


def main() -> None:
    """Read a CodeGeneratorRequest from stdin, and write the CodeGeneratorResponse to stdout."""
    if sys.argv[1:] or sys.stdin.isatty():
        sys.exit("this is a plugin of protoc and buf: protoc --orbit-lite_out=OUT_DIR FILE...")
    response = _Response("", _PROTO3_OPTIONAL | _EDITIONS, PROTO2, LAST_EDITION)
    try:
        request = decode(_Request, sys.stdin.buffer.read())
        nullable, redact = _options(request.parameter)
        files = files_of(request.proto_file, request.file_to_generate, nullable=nullable, redact=redact)
        response.file = [_File(path.as_posix(), content) for path, content in files.items()]
    except OrbitError as error:
        response.error = str(error)
    sys.stdout.buffer.write(encode(response))

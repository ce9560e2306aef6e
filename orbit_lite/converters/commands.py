"""Convert Raft commands to the JSON text of Orbit-RS's wire, or to bytes, and back.

The text is what serde derives for Orbit-RS's enum: `"HeartBeat"`, or an object whose only name is the variant. The
field order is fixed, and there is no white space and no escape for Unicode. Orbit-RS has a second dialect, in which
node ids are plain strings; we read both and write the first. Like serde, we ignore unknown fields of a known object.

The variant `Lite` is our own; Orbit-RS refuses it. Unknown fields in it are errors: all replicas must understand an
entry in the same way, so a node that is too old for an entry must stop rather than guess.

Any other text is an error, and is never read as a heartbeat: a misread log entry would make replicas differ for good.

The store, backups and the streams between members hold commands as bytes. A `Lite` command has a binary form there,
without base64. Other commands keep their JSON text.
"""

from __future__ import annotations

import base64
import binascii
import re
import struct
from collections.abc import Mapping
from typing import Final

from orbit_lite._base.caches import lru_cache
from orbit_lite.converters.json_text import dump_json, load_json_strictly
from orbit_lite.converters.presence import domain
from orbit_lite.errors import ConfigurationError, ConversionError, ParseError, quote
from orbit_lite.model import (
    CoordinatorAssignment,
    ElectLeader,
    HeartBeat,
    Json,
    LiteCommand,
    LiteKind,
    NodeId,
    NodeJoin,
    NodeLeave,
    RaftCommand,
)
from orbit_lite.model.formats import NEWER
from orbit_lite.model.raft import is_kind

_NODE_VARIANTS: dict[str, type[ElectLeader | NodeJoin | NodeLeave]] = {
    "ElectLeader": ElectLeader,
    "NodeJoin": NodeJoin,
    "NodeLeave": NodeLeave,
}

#: Text that JSON writes without escapes. More characters would qualify; these suffice for the names of sessions.
_is_plain = re.compile(r"[ !#-\[\]-~]*").fullmatch
_LITE_END = '"}}'


class RaftCommandConverter:
    """Converts between RaftCommand and JSON text.

    Errors name the path inside the text, such as `NodeJoin.key`.
    """

    @staticmethod
    def to_proto(value: RaftCommand) -> str:
        if isinstance(value, LiteCommand):
            client = f'"{value.client}"' if _is_plain(value.client) else dump_json("", value.client)
            encoded = binascii.b2a_base64(value.data, newline=False).decode("ascii")
            since = f'"since":{value.since},' if value.since else ""
            return (
                f'{{"Lite":{{"kind":"{value.kind}","client":{client},'
                f'"seq":{value.seq},{since}"data":"{encoded}{_LITE_END}'
            )
        return dump_json("", _to_json(value))

    @staticmethod
    def from_proto(proto: str) -> RaftCommand:
        document = load_json_strictly("", proto)
        if isinstance(document, str):
            variant, content = document, None
        elif isinstance(document, dict) and len(document) == 1:
            [(variant, content)] = document.items()
        else:
            raise ConversionError("", f"expected one variant, found {quote(proto, 80)!r}")
        return _from_json(variant, content)


def _to_json(value: HeartBeat | ElectLeader | NodeJoin | NodeLeave | CoordinatorAssignment) -> Json:
    match value:
        case HeartBeat():
            return "HeartBeat"
        case ElectLeader(node) | NodeJoin(node) | NodeLeave(node):
            return {type(value).__name__: _node_to_json(node)}
        case CoordinatorAssignment(transaction_id, coordinator):
            content: Json = {"transaction_id": transaction_id, "coordinator": _node_to_json(coordinator)}
            return {"CoordinatorAssignment": content}


def _from_json(variant: str, content: Json) -> RaftCommand:
    if variant == "HeartBeat":
        if content is not None:
            raise ConversionError(variant, "expected no content")
        return HeartBeat()
    if variant in _NODE_VARIANTS:
        return _NODE_VARIANTS[variant](_node_from_json(variant, content))
    if variant == "CoordinatorAssignment":
        members = _members(variant, content)
        transaction_id = _text(variant, members, "transaction_id")
        coordinator = _member(variant, members, "coordinator")
        return CoordinatorAssignment(transaction_id, _node_from_json(f"{variant}.coordinator", coordinator))
    if variant == "Lite":
        return _lite_from_json(_members(variant, content))
    raise ConversionError("", f"unknown variant {quote(variant, 80)!r}")


def _node_to_json(node: NodeId) -> Json:
    return {"key": node.key, "namespace": node.namespace}


def _node_from_json(path: str, content: Json) -> NodeId:
    if isinstance(content, str):
        return domain(path, NodeId.parse, content)
    members = _members(path, content)
    return domain(path, NodeId.normalized, _text(path, members, "key"), _text(path, members, "namespace"))


def _lite_from_json(members: dict[str, Json]) -> LiteCommand:
    if unknown := members.keys() - {"kind", "client", "seq", "since", "data"}:
        raise ConversionError(f"Lite.{quote(min(unknown), 80)}", "unknown field")
    kind = _text("Lite", members, "kind")
    if not is_kind(kind):
        raise ConversionError("Lite.kind", f"{quote(kind, 80)!r} is not a valid name of a state machine")
    seq, since = _integer(members, "seq"), _integer({"since": 0} | members, "since")
    try:
        data = base64.b64decode(_text("Lite", members, "data"), validate=True)
    except (binascii.Error, ValueError) as error:  # ValueError: text that is not ASCII
        raise ConversionError("Lite.data", f"not base64: {error}") from error
    return LiteCommand(kind, _text("Lite", members, "client"), seq, data, since)


def _integer(members: dict[str, Json], name: str) -> int:
    number = _member("Lite", members, name)
    if not isinstance(number, int) or isinstance(number, bool):
        raise ConversionError(f"Lite.{name}", f"expected an integer, found {type(number).__name__}")
    if not 0 <= number < 1 << 64:
        raise ConversionError(f"Lite.{name}", f"{number}: out of range of uint64")
    return number


def _members(path: str, content: Json) -> dict[str, Json]:
    if not isinstance(content, dict):
        raise ConversionError(path, f"expected an object, found {type(content).__name__}")
    return content


def _member(path: str, members: dict[str, Json], name: str) -> Json:
    if name not in members:
        raise ConversionError(f"{path}.{name}", "missing")
    return members[name]


def _text(path: str, members: dict[str, Json], name: str) -> str:
    value = _member(path, members, name)
    if not isinstance(value, str):
        raise ConversionError(f"{path}.{name}", f"expected text, found {type(value).__name__}")
    return value


# ---------------------------------------------------------------- bytes

_LITE: Final = struct.Struct(">cBQI")  # "L", kind, seq, length of the client's name
_AGED: Final = struct.Struct(">cBQIQ")  # "S", the same, since; or "M" with the length of the kind, which follows
_AGED_BYTES: Final = _AGED.size
#: How many pairs of a kind and a client are cached in each direction.
_CACHED_NAMES: Final = 64
_KINDS: Final = (LiteKind.DATA, LiteKind.NOOP, LiteKind.CONFIG, LiteKind.DIRECTORY)
_NUMBERS: Final[Mapping[str, int]] = {kind: number for number, kind in enumerate(_KINDS)}


def dump_command(command: RaftCommand) -> bytes:
    """Return the command as bytes. Raises ConversionError for text that JSON cannot hold."""
    if type(command) is not LiteCommand:
        return b"J" + RaftCommandConverter.to_proto(command).encode()
    letter, kind, length, names = _names(command.kind, command.client)
    if letter == b"S" and not command.since:
        return _LITE.pack(b"L", kind, command.seq, length) + names + command.data
    return _AGED.pack(letter, kind, command.seq, length, command.since) + names + command.data


@lru_cache(_CACHED_NAMES)
def _names(kind: str, client: str) -> tuple[bytes, int, int, bytes]:
    """Return what a session's commands share: the letter, the field `kind`, the client's length, and the names."""
    name = client.encode("utf-8", "surrogatepass")
    if kind in _NUMBERS:
        return b"S", _NUMBERS[kind], len(name), name
    return b"M", len(kind.encode()), len(name), kind.encode() + name


def load_command(data: bytes) -> RaftCommand:
    """Parse the bytes that `dump_command` returned. Raises OrbitError, struct.error or ValueError for other bytes.

    The first byte is a letter that identifies the format. An unknown letter is taken for the format of a newer release,
    and raises ConfigurationError. Damaged data could look the same, so the caller must verify the data's checksum
    first.
    """
    letter = data[:1]
    if letter == b"M":
        _, size, seq, length, since = _AGED.unpack_from(data)
        begin, known_kind = _AGED_BYTES, ""
    elif letter in {b"L", b"S"} and (head := _LITE.unpack_from(data))[1] < len(_KINDS):
        known_kind, size, seq, length = _KINDS[head[1]], 0, head[2], head[3]
        begin, since = (_LITE.size, 0) if letter == b"L" else (_AGED.size, _AGED.unpack_from(data)[4])
    elif letter == b"J":
        return RaftCommandConverter.from_proto(data[1:].decode())
    elif letter.isupper() and letter not in b"LS":
        raise ConfigurationError(f"a command of the log has the form {letter.decode()}; {NEWER}")
    else:
        raise ParseError(f"command of unknown form {data[: _LITE.size].hex()}")
    end = begin + size + length
    if end > len(data):
        raise ParseError(f"command of {len(data)} bytes, {end} expected")
    kind, client = _decoded_names(data[begin:end], size)
    return LiteCommand(known_kind or kind, client, seq, data[end:], since)


@lru_cache(_CACHED_NAMES)  # so the entries of a session also share their texts in memory
def _decoded_names(names: bytes, kind_bytes: int) -> tuple[str, str]:
    """Return the kind and the client, which follow each other in `names`."""
    return names[:kind_bytes].decode("ascii"), names[kind_bytes:].decode("utf-8", "surrogatepass")

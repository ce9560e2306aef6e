"""What a peer sends is read in time that grows with its size, and not with the square of it.

Each case is a parser and the input that is hardest for it: whatever makes it look back at what it has read, try again,
or copy the rest. It is read at one size and at sixteen times that size. Where the cost grows with the square, it grows
by 256; the limit lies well between, and CPU time of this thread counts, at its best of several attempts, so that a busy
machine fails no test.

A parser that is added gets its cases here.
"""

from __future__ import annotations

import gc
import json
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from decimal import Decimal
from typing import Any, TypeVar

import betterproto.lib.google.protobuf as pb
import pytest
from hpack import Encoder

from orbit_lite import converters
from orbit_lite.actors.raised import read_exception
from orbit_lite.actors.values.arguments import parse_arguments
from orbit_lite.actors.values.forms import form_of
from orbit_lite.actors.wire.calls import read_call, read_result
from orbit_lite.codec import decode, encode
from orbit_lite.codec.descriptors import DescriptorPool
from orbit_lite.codec.json import from_json
from orbit_lite.codec.text import from_text
from orbit_lite.codec.wire import varint
from orbit_lite.converters.json_text import load_json, load_json_strictly
from orbit_lite.converters.raft_lite import IntroductionConverter
from orbit_lite.directory.replicated.commands import decode_command, decode_reply
from orbit_lite.directory.replicated.machine import DirectoryMachine
from orbit_lite.errors import OrbitError, from_description, quote
from orbit_lite.http2 import Http2Config
from orbit_lite.http2.connection import Connection
from orbit_lite.http2.fields import HeaderBlock
from orbit_lite.http2.hpack import HpackFault, Reader, ReadTable
from orbit_lite.http2.reading import FrameReader
from orbit_lite.model import AddressableReference, Key, KeyKind, NodeId, StringKey
from orbit_lite.raft.core.configurations import decode_configuration
from orbit_lite.rpc import Endpoint
from orbit_lite.rpc.wire.compression import accepts
from orbit_lite.rpc.wire.details import decode_details
from orbit_lite.rpc.wire.framing import MessageReader
from orbit_lite.rpc.wire.grpc_web import Base64Reader, ResponseReader, trailers_frame
from orbit_lite.rpc.wire.headers import read_outcome, read_request
from orbit_lite.rpc.wire.metadata import Metadata, decode_message
from orbit_lite.rpc.wire.timeouts import decode_timeout
from orbit_lite.services.reflection import reflection_services
from orbit_lite.telemetry.logs import redact
from orbit_proto.grpc.reflection import v1
from orbit_proto.orbit import consensus, lite, shared, transactions
from tests.helpers.frames import frame

SMALL, FACTOR = 1 << 13, 16  # bytes of input, and how much more is read the second time
#: Seconds at the larger size below which growth does not matter: at the largest message it is a fraction of a second.
CHEAP = 0.002
ATTEMPTS = 5

_Text = TypeVar("_Text", bytes, str)
Case = tuple[Callable[[int], Any], Callable[[Any], object]]


def field(number: int, content: bytes) -> bytes:
    """A field of wire type LEN."""
    return varint(number << 3 | 2) + varint(len(content)) + content


def times(piece: _Text, size: int) -> _Text:
    """The piece as often as it fits into the size."""
    return piece * (size // len(piece))


def members(size: int, entry: Callable[[int], str]) -> str:
    """A JSON object of about that many bytes."""
    return "{" + ",".join(entry(number) for number in range(size // len(entry(1)))) + "}"


def every_name_once_but_the_last(size: int) -> str:
    return members(size, lambda number: f'"{number}":0')[:-1] + ',"1":0}'


# ---------------------------------------------------------------- protobuf


def reads(cls: Any) -> Callable[[bytes], object]:
    return lambda data: decode(cls, data)


def merged(piece: bytes) -> Callable[[int], bytes]:
    """One field that holds one message, sent again and again: each part is merged with what came before."""
    return lambda size: times(field(1, piece), size)


def deep(size: int) -> bytes:
    """Many values, each nested as deeply as is allowed."""
    value = b""
    for _ in range(40):
        value = field(6, field(1, value))  # Value.list_value.values
    return times(field(1, value), size)


PROTOBUF: dict[str, Case] = {
    "protobuf: fields of a repeated message": (lambda size: times(field(1, b"\x0a\x01x"), size), reads(pb.Struct)),
    "protobuf: unknown fields": (lambda size: times(field(900, b"x"), size), reads(shared.NodeInfoProto)),
    "protobuf: unknown groups": (lambda size: times(b"\xfb\x38\xfc\x38", size), reads(shared.NodeInfoProto)),
    "protobuf: a long unknown group": (
        lambda size: b"\xfb\x38" + times(b"\x08\x01", size) + b"\xfc\x38",
        reads(shared.NodeInfoProto),
    ),
    "protobuf: merged messages with unknown fields": (merged(field(900, b"x" * 9)), reads(shared.NodeInfoProto)),
    "protobuf: merged messages with lists": (merged(field(1, b"\x0a\x01x")), reads(lite.AnnounceRequest)),
    "protobuf: a oneof that changes its mind": (
        lambda size: times(field(1, b"x") + b"\x10\x01", size),
        reads(shared.KeyProto),
    ),
    "protobuf: fields out of order": (
        lambda size: times(b"\x18\x01" + field(2, b"x"), size),
        reads(shared.NodeInfoProto),
    ),
    "protobuf: tags longer than needed": (
        lambda size: times(b"\x92\x80\x80\x80\x00\x01x", size),
        reads(shared.NodeInfoProto),
    ),
    "protobuf: packed numbers": (
        lambda size: field(10, times(b"\xff\xff\xff\xff\x0f", size)),
        reads(pb.FileDescriptorProto),
    ),
    "protobuf: a map with many names": (
        lambda size: b"".join(field(3, field(1, b"%d" % number)) for number in range(size // 8)),
        reads(shared.NodeCapabilitiesProto),
    ),
    "protobuf: a map with one name": (
        lambda size: times(field(3, field(1, b"x")), size),
        reads(shared.NodeCapabilitiesProto),
    ),
    "protobuf: nested to the limit": (deep, reads(pb.ListValue)),
    "protobuf: broken behind a long list": (
        lambda size: times(field(1, b"x"), size) + b"\x0a\x05x",
        reads(shared.NodeCapabilitiesProto),
    ),
}


# ---------------------------------------------------------------- JSON


def load_as(annotation: Any, value: Any) -> object:
    form = form_of(annotation)
    assert form is not None
    return form.load(value, "value")


JSON: dict[str, Case] = {
    "JSON: names that are repeated": (every_name_once_but_the_last, lambda text: load_json_strictly("x", text)),
    "JSON: one name again and again": (
        lambda size: members(size, lambda _: '"a":0'),
        lambda text: load_json("x", text),
    ),
    "JSON: escapes": (lambda size: f'"{times(chr(92) + "u00e9", size)}"', lambda text: load_json("x", text)),
    "JSON: an integer without end": (lambda size: "9" * size, lambda text: load_json("x", text)),
    "JSON: long integers": (lambda size: f"[{times('9' * 4000 + ',', size)}0]", lambda text: load_json("x", text)),
    "JSON: a fraction without end": (lambda size: "0." + "9" * size, lambda text: load_json("x", text)),
    "JSON: open brackets": (lambda size: "[" * size, lambda text: load_json("x", text)),
    "JSON: broken in the last line": (lambda size: "[" + "\n" * size, lambda text: load_json("x", text)),
    "JSON: arguments of a call": (lambda size: f"[{times('{},', size)}1]", parse_arguments),
    "JSON: arguments with escapes": (lambda size: f'["{times(chr(92) + "u00e9", size)}"]', parse_arguments),
    "JSON: a decimal that an actor takes": (lambda size: "9" * size, lambda text: load_as(Decimal, text)),
    "JSON: a map that an actor takes": (
        lambda size: json.loads(members(size, lambda number: f'"{number}":"1s"')),
        lambda value: load_as(dict[int, timedelta], value),
    ),
    "JSON: an exception of an actor": (
        lambda size: f'["KeyError",[{times("1,", size)}1],{{}}]',
        lambda text: read_exception(text, [KeyError]),
    ),
    "JSON: a message's numbers as text": (
        lambda size: {"typeUrl": "0." + "9" * size},
        lambda value: from_json(pb.Int64Value, value["typeUrl"]),
    ),
    "JSON: a message's base64": (lambda size: "A" * size + "!", lambda value: from_json(pb.BytesValue, value)),
    "JSON: a message's field mask": (
        lambda size: times("aB,", size) + "_",
        lambda value: from_json(pb.FieldMask, value),
    ),
    "JSON: a message's map": (
        lambda size: json.loads(members(size // 4, lambda number: f'"{number}":0')),
        lambda value: from_json(pb.Struct, value),
    ),
}


# ---------------------------------------------------------------- the text format


def in_text(head: str, piece: str, tail: str = "") -> Case:
    return lambda size: head + times(piece, size // 4) + tail, lambda text: from_text(pb.Value, text)


TEXT: dict[str, Case] = {
    "text: comments": in_text("", "# \n", "!"),
    "text: adjacent strings": in_text("string_value: ", "'a' "),
    "text: escapes in an open string": in_text("string_value: '", "\\101"),
    "text: an integer without end": in_text("null_value: ", "9"),
    "text: almost a float": in_text("number_value: ", "9", "e+x"),
    "text: almost a bool": in_text("bool_value: ", "0", "2"),
    "text: a name without end": in_text("[", "a/", "]"),
    "text: a long list": in_text("list_value { values [", "{},", "{}] }"),
    "text: a map": in_text("struct_value {", "fields { key: 'a' }", "}"),
}


# ---------------------------------------------------------------- HTTP/2 and gRPC


def connection(step: int | None = None) -> Callable[[bytes], object]:
    """A server's connection that is given the bytes whole, or in steps."""

    def receive(data: bytes) -> None:
        end = FrameReader(Connection(Http2Config(max_frame_size=1 << 20), client=False, now=0.0))
        end.receive(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(4, 0, 0, b""), 0.0)
        for at in range(0, len(data), step or len(data)):
            end.receive(data[at : at + step] if step else data, 0.0)
            while end.has_more:
                end.receive(b"", 0.0)

    return receive


def request(size: int) -> bytes:
    """One request with a body in small frames."""
    fields = [(":method", "POST"), (":scheme", "http"), (":path", "/s/M"), (":authority", "a")]
    return frame(1, 4, 1, Encoder().encode(fields)) + times(frame(0, 0, 1, b"x"), min(size, 1 << 19))


def read_messages(data: bytes) -> None:
    reader = MessageReader(1 << 24, "gzip")
    reader.feed(data)
    while reader.next() is not None:
        pass


def read_in_steps(data: bytes) -> None:
    reader = MessageReader(1 << 24)
    for at in range(0, len(data), 16):
        reader.feed(data[at : at + 16])
        reader.next()


def read_block(data: bytes) -> None:
    data = data[: len(data) // 8]  # a connection takes 32 KiB at most
    with suppress(HpackFault):
        Reader(ReadTable(), 1 << 30).decode(data)


def check_block(fields: tuple[tuple[str, str], ...]) -> None:
    block = HeaderBlock(((":method", "POST"), (":scheme", "http"), (":path", "/s/M"), *fields))
    block.check("request")
    with suppress(Exception):
        read_request(block, {"/s/M": None})


def outcome(*fields: tuple[str, str]) -> object:
    return read_outcome(HeaderBlock((("grpc-status", "2"), *fields)))


TRANSPORT: dict[str, Case] = {
    "gRPC-Web: empty messages": (bytes, lambda body: ResponseReader().feed(body)),
    "gRPC-Web: many trailers": (
        lambda size: trailers_frame([("a", "b")] * (size // 16)),
        lambda body: ResponseReader().feed(body),
    ),
    "gRPC-Web: base64 with much padding": (
        lambda size: times(b"AA==", size),
        lambda body: Base64Reader().feed(body, True),
    ),
    "HTTP/2: small frames": (request, connection()),
    "HTTP/2: small frames, a few bytes at a time": (request, connection(step=11)),
    "HTTP/2: one frame, a few bytes at a time": (lambda size: frame(9, 0, 1, b"x" * size), connection(step=16)),
    "HPACK: an integer without end": (lambda size: b"\x00\x7f" + b"\xff" * size, read_block),
    "HPACK: a size update without end": (lambda size: b"\x3f" + b"\xff" * size, read_block),
    "HPACK: entries that push each other out": (lambda size: times(b"\x40\x01a\x01b", size), read_block),
    "HPACK: references": (lambda size: b"\x40\x01a\x01b" + b"\xbe" * size, read_block),
    "HPACK: Huffman's code": (lambda size: b"\x00\x01a" + b"\xff" + varint(size - 127) + b"\x1f" * size, read_block),
    "headers: many": (lambda size: tuple((f"x-{number}", "y") for number in range(size // 8)), check_block),
    "headers: a long value": (lambda size: (("x", "y " * (size // 2) + "z"),), check_block),
    "headers: a long name": (lambda size: (("x" * size, ""),), check_block),
    "metadata: base64 with commas": (lambda size: [("x-bin", times("QQ,", size))], Metadata.decode),
    "metadata: base64 that is none": (lambda size: [("x-bin", "=" * size + "!")], Metadata.decode),
    "grpc-message: escapes": (lambda size: times("%41", size), decode_message),
    "grpc-message: broken escapes": (lambda size: "%" * size, decode_message),
    "grpc-timeout": (lambda size: "0" * size + "S", decode_timeout),
    "grpc-status": (lambda size: "9" * size, lambda text: read_outcome(HeaderBlock((("grpc-status", text),)))),
    "grpc-status-details-bin": (lambda size: times(field(3, field(1, b"x")), size // 8), decode_details),
    "grpc-accept-encoding": (lambda size: " ," * (size // 2), lambda text: accepts(text, "gzip")),
    "messages: many in one piece": (lambda size: times(b"\0\0\0\0\1x", size), read_messages),
    "messages: many that are compressed": (lambda size: times(b"\1\0\0\0\1x", 4 * size), read_messages),
    "messages: one, a few bytes at a time": (lambda size: b"\0" + size.to_bytes(4, "big") + b"x" * size, read_in_steps),
}


# ---------------------------------------------------------------- names, texts, commands


def announcement(size: int) -> shared.NodeInfoProto:
    types = [str(number) for number in range(size // 8)]
    return shared.NodeInfoProto(
        id=shared.NodeIdProto("n", "default"),
        url="http://h:1",
        capabilities=shared.NodeCapabilitiesProto(types, 1, dict.fromkeys(types, "")),
    )


def prepare(size: int) -> transactions.TransactionMessageProto:
    transaction_id = transactions.TransactionIdProto("t", "n", 1)
    operation = transactions.TransactionOperationProto("o", "T", "k", "x", "{}", None)
    message = transactions.PrepareMessage(transaction_id, [operation] * (size // 32), 0)
    return transactions.TransactionMessageProto(prepare=message)


def snapshot(size: int) -> bytes:
    machine = DirectoryMachine()
    document = json.loads(b"".join(machine.snapshot()))
    register = {"node": "(default:n)", "url": "", "port": 1, "types": ["T"], "max": None, "tags": {}}
    register |= {"status": "active", "incarnation": 1, "revision": 1, "lease_ms": 1000, "expires_ms": 1}
    document["nodes"] = [register]
    document["actors"] = [["T", "string", str(number), "(default:n)", number] for number in range(size // 32)]
    return json.dumps(document).encode()


def configuration(size: int) -> bytes:
    member = {"address": "", "key": "n", "namespace": "", "voter": True}
    document = {"cluster_id": "c", "members": [member | {"key": str(number)} for number in range(size // 64)]}
    return json.dumps(document, separators=(",", ":"), sort_keys=True).encode()


def register_command(size: int) -> bytes:
    types = [str(number) for number in range(size // 8)]
    document = {"op": "register", "node": "(default:n)", "url": "", "port": 1, "types": types, "max": None, "tags": {}}
    document |= {"status": "active", "incarnation": 1, "revision": 1, "lease_ms": 1000}
    return json.dumps(document, separators=(",", ":"), sort_keys=True).encode()


NAMES: dict[str, Case] = {
    "node id: parentheses": (lambda size: "(" * size + ":", NodeId.parse),
    "node id: colons": (lambda size: "a:" * (size // 2), NodeId.parse),
    "node id: beyond ASCII": (lambda size: "é" * (size // 2), NodeId.parse),
    "reference: colons": (lambda size: ":" * size, AddressableReference.parse),
    "key: digits": (lambda size: "9" * size, lambda text: Key.parse(text, KeyKind.INT64)),
    "key: beyond ASCII": (lambda size: "é" * (size // 2), StringKey),
    "endpoint: a long host": (lambda size: "http://" + "a" * size + ":1", Endpoint.parse),
    "endpoint: a long scheme": (lambda size: "a" * size, Endpoint.parse),
    "endpoint: beyond ASCII": (lambda size: "http://" + "é" * (size // 2) + ":1", Endpoint.parse),
    "endpoint: labels beyond ASCII": (lambda size: "http://" + "é." * (size // 3) + "b:1", Endpoint.parse),
    "endpoint: IPv6": (lambda size: "http://[" + ":" * size + "]:1", Endpoint.parse),
    "endpoint: digits of a port": (lambda size: "http://a:" + "1" * size, Endpoint.parse),
    "quote: control characters": (lambda size: "\n" * size, quote),
    "error of a peer": (lambda size: "Invocation failed: " + " - " * (size // 3), from_description),
    "log line: names of secrets": (lambda size: times("token=", size), redact),
    "log line: words that might be names": (lambda size: "a" * size, redact),
    "log line: keys": (lambda size: times("-----BEGIN PRIVATE KEY-----", size), redact),
    "directory: a command": (register_command, decode_command),
    "directory: a reply": (lambda size: b'{"refused":"full","message":"' + b"x" * size + b'"}', decode_reply),
    "directory: a snapshot": (snapshot, lambda data: DirectoryMachine().restore(data)),
    "raft: a configuration": (configuration, decode_configuration),
}


# ---------------------------------------------------------------- descriptors and reflection


def file_of(*parts: bytes, package: bytes = b"p") -> bytes:
    """A serialized FileDescriptorProto."""
    return field(1, b"f") + field(2, package) + b"".join(parts) + field(12, b"proto3")


def message_of(names: list[str]) -> bytes:
    fields = (
        field(2, field(1, name.encode()) + b"\x18" + varint(number) + b"\x20\x01\x28\x05")
        for number, name in enumerate(names, 1)
    )
    return field(4, field(1, b"M") + b"".join(fields))


def alike(size: int) -> bytes:
    """Fields that are all named a_b_c… in Python: here each letter is large or small."""
    letters = "abcdefghijklmnop"
    return file_of(
        message_of(
            [
                "_".join(letter.upper() if number >> place & 1 else letter for place, letter in enumerate(letters))
                for number in range(size // 128)
            ]
        )
    )


def add_file(data: bytes) -> DescriptorPool:
    pool = DescriptorPool()
    pool.add(data)
    return pool


def scopes(size: int) -> bytes:
    """A service in a long package, whose method names its types without their package."""
    method = field(1, b"m") + field(2, b"T") + field(3, b"T")
    return file_of(field(6, field(1, b"S") + field(2, method)), package=b"a." * (size // 2) + b"a")


def ask_for(name: str) -> Callable[[str], object]:
    service: Any = reflection_services(())[0]
    return lambda value: service._answer(v1, name, value, set())


def long_packages(size: int) -> bytes:
    messages = b"".join(field(4, field(1, b"M%d" % number)) for number in range(size // 32))
    return file_of(messages, package=b"a" * (size // 2))


REFLECTION: dict[str, Case] = {
    "descriptor: many messages": (
        lambda size: file_of(*(field(4, field(1, b"M%d" % number)) for number in range(size // 16))),
        add_file,
    ),
    "descriptor: many messages in a long package": (long_packages, add_file),
    "descriptor: a type looked for in a long package": (
        scopes,
        lambda data: (pool := add_file(data)).service(pool.services()[0]),
    ),
    "descriptor: fields with the same name in Python": (alike, lambda data: add_file(data).message("p.M")),
    "reflection: a long symbol": (lambda size: "a" * size, ask_for("file_containing_symbol")),
    "reflection: a symbol of many parts": (lambda size: "a." * (size // 2), ask_for("file_containing_symbol")),
    "reflection: a long file name": (lambda size: "a" * size, ask_for("file_by_filename")),
}


# ---------------------------------------------------------------- converters


def encoded(message: Any) -> Any:
    """The message as it comes from the wire."""
    return decode(type(message), encode(message))


def invocation(size: int) -> shared.MessageProto:
    """A message with a path of many nodes."""
    path = [shared.NodeIdProto(str(number), "default") for number in range(size // 16)]
    target = shared.MessageTargetProto(routed_unicast_target=shared.MessageTargetProtoRoutedUnicast(path))
    content = shared.MessageContentProto(info_request=shared.ConnectionInfoRequestProto())
    return shared.MessageProto(message_id=1, target=target, content=content)


def append(size: int) -> consensus.AppendEntriesRequestProto:
    entries = [consensus.LogEntryProto(1, number, '"HeartBeat"', 1) for number in range(1, size // 16)]
    return consensus.AppendEntriesRequestProto(1, "n", 0, 0, entries, 0)


CONVERTERS: dict[str, Case] = {
    "NodeInfoConverter": (lambda size: encoded(announcement(size)), converters.NodeInfoConverter.from_proto),
    "TransactionMessageConverter": (
        lambda size: encoded(prepare(size)),
        converters.TransactionMessageConverter.from_proto,
    ),
    "MessageConverter": (lambda size: encoded(invocation(size)), converters.MessageConverter.from_proto),
    "AppendEntriesRequestConverter": (
        lambda size: encoded(append(size)),
        converters.AppendEntriesRequestConverter.from_proto,
    ),
    "a call of an actor that says everything again and again": (
        lambda size: times(field(1, b"T") + field(5, b"m") + field(6, b"[]") + b"\x38\x01", size),
        read_call,
    ),
    "an actor's result with many homes": (lambda size: times(field(2, field(1, b"n")), size), read_result),
    "IntroductionConverter": (
        lambda size: encoded(lite.IdentifyResponse(members={str(number): "" for number in range(size // 16)})),
        IntroductionConverter.from_proto,
    ),
    "RaftCommandConverter": (
        lambda size: '{"Lite":{"kind":"command","client":"' + "\\\\" * (size // 2) + '","seq":1,"data":""}}',
        converters.RaftCommandConverter.from_proto,
    ),
}

CASES = PROTOBUF | JSON | TEXT | TRANSPORT | NAMES | REFLECTION | CONVERTERS


@contextmanager
def no_collection() -> Iterator[None]:
    """Keep the garbage collector, whose work grows with all that is alive, out of the figures."""
    gc.disable()
    try:
        yield
    finally:
        gc.enable()


def cost(parse: Callable[[Any], object], value: Any) -> float:
    """CPU seconds that this thread takes to read the value, whatever becomes of it."""
    began = time.thread_time()
    with suppress(OrbitError, ValueError):
        parse(value)
    return time.thread_time() - began


@pytest.mark.parametrize("name", CASES)
def test_the_cost_of_reading_grows_with_the_size(name: str) -> None:
    make, parse = CASES[name]
    small, large = make(SMALL), make(FACTOR * SMALL)
    least = most = float("inf")
    with no_collection():
        for _ in range(ATTEMPTS):
            least, most = min(least, cost(parse, small)), min(most, cost(parse, large))
            if most < max(CHEAP, 2.5 * FACTOR * least):
                return
    pytest.fail(f"{FACTOR} times the size costs {most / least:.0f} times as much: {most * 1000:.0f} ms")

"""Encode, decode and validate header blocks (RFC 9113 §8), with a cache that makes repeated blocks cheap.

Most blocks of a connection are repetitions: the same method, the same answer. A block means the same as long as HPACK's
dynamic table does not change (RFC 7541 §2.3). So the cache (`HeaderMemory`) maps bytes to fields and fields to bytes,
separately for each state of the table. A cached block also keeps what was found out about it, such as whether it is
valid and which method it calls.

A request with a trace, an id or an inherited deadline never repeats, but its *shape* does: the names of all its fields,
and the values that depend only on the method and the client. So a shape is checked and parsed once, whatever the table.

A server's connections share one cache. Clients of the same kind send the same first blocks, so their connections share
the tables and the cached blocks, and an idle connection holds no table of its own.

Nearly all calls of a connection pass the very same tuple of fields as earlier calls did. So a `ReadyBlock` is found by
identity, without hashing ten pairs of text for each request, and a single `pack` writes it.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from struct import Struct
from typing import Any, Generic, TypeVar

from orbit_lite._base.caches import lru_cache
from orbit_lite._base.fast import FAST
from orbit_lite.http2.errors import ConnectionFault, ErrorCode
from orbit_lite.http2.frames import HEADERS
from orbit_lite.http2.hpack import (
    TABLE_SIZE,
    Field,
    Fields,
    HpackFault,
    ListTooLarge,
    Reader,
    ReadTable,
    Writer,
    WriteTable,
)

#: Largest block to remember, in bytes: a token of 4 KB, and the other fields of its request.
_LARGEST = 5 * 1024 if FAST else -1
#: The most bytes in a HeaderMemory. Each block and each table counts with the overhead below.
_ROOM = 1 << 20
_BLOCK, _TABLE = 512, 1024
#: Only this many table changes from the start of a connection are cached. Later changes hardly ever match those of
#: another connection.
_SHARED = 8
#: Once a table has this many blocks, most new blocks never come again, like those with request ids. From then on, only
#: one in _SAMPLE is cached, and a block that comes twice in a row, as when a handler passes its caller's id on.
_MANY, _SAMPLE = 64, 17

#: The fields whose values belong to a request's shape. They include each field whose value has a rule in `_check`.
_FIXED = frozenset({
    ":authority",
    ":method",
    ":path",
    ":protocol",
    ":scheme",
    "content-length",
    "content-type",
    "grpc-accept-encoding",
    "grpc-encoding",
    "grpc-status",
    "te",
    "user-agent",
})  # fmt: skip

_TOKEN = re.compile(r"[!#$%&'*+\-.^_`|~0-9a-z]+")  # RFC 9110 §5.6.2, without capitals (RFC 9113 §8.2.1)
_NAME = re.compile(r"[0-9a-z_.-]+")  # names that gRPC allows in requests
_CONTROL = re.compile("[\x00-\x08\x0a-\x1f\x7f]")
_BLANK = " \t"
_LENGTH = re.compile("[0-9]{1,18}", re.ASCII)
_STATUS = re.compile("[1-9][0-9][0-9]", re.ASCII)
_CONNECTION = frozenset({"connection", "keep-alive", "proxy-connection", "transfer-encoding", "upgrade"})
_REQUEST = frozenset({":method", ":scheme", ":path", ":authority", ":protocol"})
_RESPONSE = frozenset({":status"})
_NONE: frozenset[str] = frozenset()
_BARE_PATH = "pseudo-header ':path' is without its slash"
#: Every peer accepts frames of this size (RFC 9113 §4.2).
_FITS = 1 << 14


class Malformed(Exception):
    """HTTP/2 does not allow this header block: the stream ends with PROTOCOL_ERROR (RFC 9113 §8.1.1)."""


class HeaderBlock:
    """The decoded fields of a header block.

    When the peer sends the same block again, the decoder's cache returns the same object. So callers can store what
    they have derived from the fields in the attribute `memo`, and reuse it.
    """

    __slots__ = ("_problems", "_split", "content_length", "fields", "is_oversized", "memo", "plain")

    def __init__(self, fields: Fields, is_oversized: bool = False) -> None:
        self.fields = fields
        #: Whether it exceeds the limit that we advertised. The user of the connection should refuse it.
        self.is_oversized = is_oversized
        self.content_length: int | None = None
        #: The kind that `check` confirmed. It stays None for an oversized or interim block, or with a content-length.
        self.plain: str | None = None
        #: Anything that the user of the connection learned from the fields.
        self.memo: Any = None
        #: For a request of a known shape: the shape's block with the fields in `_FIXED`, and this block's other fields.
        self._split: tuple[HeaderBlock, list[Field]] | None = None
        self._problems: dict[str, str | None] = {}

    def check(self, kind: str, allows_bare_paths: bool = False) -> None:
        """Raise Malformed unless the fields are valid for a `request`, `response` or `trailers`."""
        if self._split is not None and kind == "request":  # its shape has passed
            return
        try:
            problem = self._problems[kind]
        except KeyError:
            problem = self._problems[kind] = self._check(kind)
        if problem is not None and not (allows_bare_paths and problem is _BARE_PATH):
            raise Malformed(problem)
        if self.content_length is None and not self.is_oversized and not (kind == "response" and self.is_interim):
            self.plain = kind

    @property
    def is_interim(self) -> bool:
        """Whether this block is an interim (1xx) response (RFC 9113 §8.1). Ask this only of responses."""
        return self.fields[0][1].startswith("1")

    def _check(self, kind: str) -> str | None:
        allowed = _REQUEST if kind == "request" else _RESPONSE if kind == "response" else _NONE
        seen: dict[str, str] = {}
        regular = False
        for name, value in self.fields:
            if _CONTROL.search(value):
                return f"forbidden character in the value of {name!r}"
            # RFC 9113 §8.2.1 forbids this for all values, but gRPC's grammar allows it for metadata and messages.
            if value != value.strip(_BLANK) and (name.startswith(":") or name == "grpc-status"):
                return f"the value of {name!r} begins or ends with a blank"
            if name.startswith(":"):
                if regular or name not in allowed or name in seen:
                    return f"pseudo-header {name!r} is unknown, repeated or late"
                seen[name] = value
                continue
            regular = True
            if not (_NAME if kind == "request" else _TOKEN).fullmatch(name):
                return f"header name {name!r} is not allowed"
            if name in _CONNECTION or (name == "te" and value != "trailers"):
                return f"header {name!r} is not allowed in HTTP/2"
            if name == "content-length":
                if not _LENGTH.fullmatch(value) or seen.setdefault(name, value) != value:
                    return "content-length is not a number, or has two values"
                self.content_length = int(value)
        if kind == "request":
            return _check_request(seen)
        if kind == "response" and not _STATUS.fullmatch(seen.get(":status", "")):
            return ":status is missing or invalid"
        return None


def _check_request(pseudo: dict[str, str]) -> str | None:
    if not pseudo.get(":method"):
        return "pseudo-header ':method' is missing"
    if pseudo[":method"] == "CONNECT" and ":protocol" not in pseudo:
        return None if ":path" not in pseudo and ":scheme" not in pseudo else "CONNECT with a path or a scheme"
    if not pseudo.get(":scheme"):
        return "pseudo-header ':scheme' is missing"
    path = pseudo.get(":path", "")
    if not path.startswith("/") and not (path == "*" and pseudo[":method"] == "OPTIONS"):
        return _BARE_PATH if path else "pseudo-header ':path' is missing or empty"
    return None


T = TypeVar("T")
K = TypeVar("K")
V = TypeVar("V")


class _Lexicon(Generic[T, K, V]):
    """The part of the header cache that is valid for one state of HPACK's dynamic table.

    It maps header blocks to their encoded or decoded form.

    Attributes:
        table: that state of the table.
        depth: how often the table has changed since the start of the connection.
        known: the entries for blocks that leave the table unchanged.
        steps: the entries for blocks that change the table. Each also has the `_Lexicon` for the table's new state.
    """

    __slots__ = ("depth", "known", "steps", "table")

    def __init__(self, table: T, depth: int) -> None:
        self.table = table
        self.depth = depth
        self.known: dict[K, V] = {}
        self.steps: dict[K, tuple[V, _Lexicon[T, K, V]]] = {}


_Heard = _Lexicon[ReadTable, bytes, HeaderBlock]
_Said = _Lexicon[WriteTable, Fields, bytes]


class HeaderMemory:
    """A cache of encoded and decoded header blocks, which connections can share. When it is full, it is cleared.

    Args:
        limit: the largest size of a header list, in bytes, that the connections advertise.
        most: the most fields that a header list may have.
    """

    __slots__ = ("_filled", "_left", "_shapes", "_skipped", "_skips", "heard", "limit", "most", "said")

    def __init__(self, limit: int, most: int) -> None:
        self.limit = limit
        self.most = most
        #: The tables with which every connection begins: for received and for sent blocks.
        self.heard: _Heard = _Lexicon(ReadTable(), 0)
        self.said: _Said = _Lexicon(WriteTable(), 0)
        self._filled: list[dict[Any, Any]] = []
        self._left = _ROOM
        #: For the shape of each valid request: a block with its fields in `_FIXED`, and the positions of the others.
        self._shapes: dict[tuple[Field | str, ...], tuple[HeaderBlock, list[int]]] = {}
        self._skipped: object = None  # the key of the last block that was not cached
        self._skips = 0  # the number of such blocks since one was cached

    def keep(self, where: dict[K, V], key: K, value: V, size: int) -> None:
        """Store an entry in the dict `where`, and count its `size` in bytes. If the cache is full, clear it first."""
        self._left -= size
        if self._left < 0:
            self.forget()
            self._left -= size
        if not where:
            self._filled.append(where)
        where[key] = value

    def forget(self) -> None:
        """Clear the cache. Connections keep their current HPACK tables, and fill the cache again."""
        for where in self._filled:
            where.clear()
        self._filled.clear()
        self._left = _ROOM

    def learn(
        self, here: _Lexicon[T, K, V], key: K, size: int, value: V, table: T, _held: int = 0
    ) -> _Lexicon[T, K, V]:
        """Cache the result of encoding or decoding a header block. Return the `_Lexicon` for the next block.

        A lexicon is the part of the cache that belongs to one state of HPACK's dynamic table.

        Args:
            here: the lexicon of the table with which the block was encoded or decoded.
            size: the encoded block's size in bytes.
            table: the table after the block.
            _held: the bytes that the block's fields take besides.
        """
        if table is here.table:
            if size > _LARGEST:
                return here
            if len(here.known) < _MANY or self._skips == _SAMPLE - 1 or key == self._skipped:
                self.keep(here.known, key, value, size + _held + _BLOCK)
                self._skips = 0
            else:
                self._skipped = key
                self._skips += 1
            return here
        there: _Lexicon[T, K, V] = _Lexicon(table, here.depth + 1)
        if size <= _LARGEST and here.depth < _SHARED:
            self.keep(here.steps, key, (value, there), size + _held + _BLOCK + _TABLE)
        return there

    def _recognize(self, block: HeaderBlock, size: int) -> None:
        """Mark a request as valid and split it, if a valid request had its shape. Else check and cache the shape.

        Args:
            block: is not oversized, and has only printable characters.
            size: the bytes of its fields.
        """
        fields = block.fields
        shape = tuple([field[0] if field[0] not in _FIXED else field for field in fields])
        if (known := self._shapes.get(shape)) is not None:
            fixed, positions = known
            block.plain = "request"
            block._split = fixed, [fields[position] for position in positions]
            return
        with suppress(Malformed):  # the reader of the frame checks again, and resets the stream
            block.check("request")
        if block.plain is not None:
            fixed = HeaderBlock(tuple([field for field in fields if field[0] in _FIXED]))
            positions = [position for position, field in enumerate(fields) if field[0] not in _FIXED]
            self.keep(self._shapes, shape, (fixed, positions), size + _BLOCK)


class HeaderDecoder:
    """Decodes the header blocks that one connection receives, from the cache if possible."""

    __slots__ = ("_here", "_memory", "_reader", "recall")

    def __init__(self, memory: HeaderMemory) -> None:
        self._memory = memory
        self._reader: Reader | None = None  # has the table of `_here`; created for a block that is not remembered
        self._go_to(memory.heard)

    def _go_to(self, here: _Heard) -> None:
        self._here = here
        #: Returns a remembered block for its bytes, if it does not change the table. This is the dictionary's own
        #: method, for speed.
        self.recall: Callable[[bytes], HeaderBlock | None] = here.known.get

    def decode(self, data: bytes) -> HeaderBlock:
        """Decode an HPACK header block.

        Raises ConnectionFault if the block is invalid. The whole connection must end then, because our copy of the
        dynamic table no longer matches the peer's.
        """
        here = self._here
        if (block := here.known.get(data)) is not None:
            return block
        if (step := here.steps.get(data)) is not None:
            block, there = step
            self._go_to(there)
            self._reader = None
            return block
        memory = self._memory
        reader = self._reader
        if reader is None:
            reader = self._reader = Reader(here.table, 4 * memory.limit)
        try:
            fields = reader.decode(data)
        except ListTooLarge as error:
            raise ConnectionFault(
                ErrorCode.ENHANCE_YOUR_CALM, str(error), b"header_list_too_large", setting="max_header_list_size"
            ) from error
        except HpackFault as error:
            raise ConnectionFault(ErrorCode.COMPRESSION_ERROR, f"header block: {error}") from error
        size = reader.size  # RFC 9113 §6.5.2
        block = HeaderBlock(fields, size > memory.limit or len(fields) > memory.most)
        if FAST and fields and fields[0][0] in _REQUEST and reader.is_printable and not block.is_oversized:
            memory._recognize(block, size)
        there = memory.learn(here, data, len(data), block, reader.table, size)
        if there is not here:
            self._go_to(there)
        return block


class HeaderEncoder:
    """Encodes the header blocks that one connection sends, from the cache if possible."""

    __slots__ = ("_memory", "_writer", "lexicon")

    def __init__(self, memory: HeaderMemory) -> None:
        self._memory = memory
        #: Blocks known for the current table. When the table changes, this is another object.
        self.lexicon = memory.said
        self._writer: Writer | None = None  # has the table of `lexicon`; created for fields that are not remembered

    def limit_table(self, size: int) -> None:
        """Apply the peer's SETTINGS_HEADER_TABLE_SIZE. Our table never exceeds 4096 bytes."""
        size = min(size, TABLE_SIZE)
        if size != self.lexicon.table.limit:
            self.lexicon = _Lexicon(WriteTable.limited(size), _SHARED)
            self._writer = None

    def encode(self, fields: Fields) -> bytes:
        """Return the block for the fields, which must be latin-1 text."""
        here = self.lexicon
        if (block := here.known.get(fields)) is not None:
            return block
        if here.steps and (step := here.steps.get(fields)) is not None:
            block, self.lexicon = step
            self._writer = None
            return block
        writer = self._writer
        if writer is None:
            writer = self._writer = Writer(here.table)
        block = writer.encode(fields)
        self.lexicon = self._memory.learn(here, fields, len(block), block, writer.table, len(block))
        return block


class ReadyBlock:
    """An encoded header block, prepared so that a single `struct` call builds its HEADERS frame for any stream.

    Attributes:
        fields: the fields that the block encodes.
        lexicon: identifies the state of the HPACK table for which the block was encoded. The block may be sent again
            only while the encoder's `lexicon` is this object.
        word: the first four bytes of the HEADERS frame (length and type), as one number.
        write: a function of `(word, flags, stream, block)` that returns the HEADERS frame. If the object was created
            with `before_data`, the function also appends the header of a DATA frame. It then takes three more arguments
            for that frame: `size << 8, flags, stream`. `write` is None if the block may be too large for one frame.
    """

    __slots__ = ("block", "fields", "lexicon", "word", "write")

    def __init__(self, encoder: HeaderEncoder, fields: Fields, before_data: bool) -> None:
        before = encoder.lexicon
        self.block = block = encoder.encode(fields)
        self.fields = fields
        # A block that changed the table would be decoded differently the next time.
        self.lexicon = before if encoder.lexicon is before else None
        size = len(block)
        self.word = size << 8 | HEADERS
        self.write = _writer(size, before_data) if size <= _FITS else None


@lru_cache(512)
def _writer(size: int, before_data: bool) -> Callable[..., bytes]:
    return Struct(f">IBI{size}sIBI" if before_data else f">IBI{size}s").pack

"""Header compression (HPACK). Section numbers are those of RFC 7541.

A header block is a series of fields. The high bits of a field's first byte say what follows (§6):

    1xxxxxxx  the index of a whole field in the table
    01xxxxxx  a literal field that enters the table
    001xxxxx  no field, but a new size limit of the table
    0001xxxx  a literal field that no proxy may enter into a table either
    0000xxxx  a literal field that does not enter the table

The low bits begin an integer (§5.1). In a literal field, that is the index of an entry with the same name, or 0 if the
name follows as a string (§5.2). Then comes the value as a string. Indices 1 to 61 are the static table, and the dynamic
table follows with its newest entry first (§2.3.3).

The meaning of a block depends only on the dynamic table before it. So here a table is an immutable value: reading or
writing a block with one table gives the table for the next block. Decoded blocks can then be cached, and shared between
connections whose peers send the same blocks.

No such cache helps a block with a request id or an inherited deadline, and the hpack library needs longer for that
block than we need for a whole call. So we take only the RFC's tables from the library. Tests compare the rest with it.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import TypeAlias

from hpack.table import HeaderTable

from orbit_lite._base.caches import Memo
from orbit_lite.http2.huffman import decode_huffman

Field: TypeAlias = tuple[str, str]
Fields: TypeAlias = tuple[Field, ...]

#: Largest dynamic table in both directions, whatever the peer offers (§4.2).
TABLE_SIZE = 4096

#: Fields that are worth an entry in the peer's table: they have few values and are in nearly every block.
_ENTERED = frozenset({
    ":authority",
    ":method",
    ":path",
    ":scheme",
    ":status",
    "accept-encoding",
    "content-type",
    "grpc-accept-encoding",
    "grpc-encoding",
    "grpc-status",
    "te",
    "user-agent",
})  # fmt: skip

_STATIC: Fields = tuple([(name.decode("ascii"), value.decode("ascii")) for name, value in HeaderTable.STATIC_TABLE])
_STATIC_COUNT = len(_STATIC)
#: Bytes that a field counts besides its name and value (§4.1).
_OVERHEAD = 32
#: A reader remembers strings of these lengths, such as tokens, up to _ROOM encoded bytes in all.
_LONG = range(128, 4097)
_ROOM = 8192
#: It finds them by so many of their last bytes, where a token has its signature. Hashing all would take far longer.
_TAIL = 32
#: A reader also remembers so many short names that come as strings.
_MOST_NAMES = 32


class HpackFault(Exception):
    """A header block cannot be decoded. From then on, our copy of the peer's dynamic table is unreliable."""


class ListTooLarge(HpackFault):
    """The decoded fields of a header block exceed the size limit."""


# ---------------------------------------------------------------- reading


@dataclass(slots=True, eq=False, repr=False)
class ReadTable:
    """One state of the HPACK dynamic table with which the peer encodes its header blocks.

    Attributes:
        entries: the names and values in the table, newest first.
        limit: the table's largest size, in bytes as RFC 7541 §4.1 counts them.
    """

    entries: Fields = ()
    limit: int = TABLE_SIZE


def _with_sizes(fields: Fields) -> list[tuple[Field, int]]:
    return [(field, len(field[0]) + len(field[1]) + _OVERHEAD) for field in fields]


_STATIC_ENTRIES = _with_sizes(_STATIC)


class Reader:
    """Decodes the peer's header blocks, in the order in which they were sent.

    Args:
        table: the dynamic table for the first block.
        largest: the most bytes that the fields of one block may have, counted as in the table.

    Attributes:
        table: the dynamic table for the next block. It stays the same object until a block changes the table.
        size: the bytes that the fields of the last block have, counted as in the table.
        is_printable: whether the last block, and the table before it, had only printable characters. The reader looks
            at each string only when it arrives, so a token in the table is not checked again for each block.
    """

    __slots__ = ("_entries", "_largest", "_long", "_long_size", "_names", "_used", "is_printable", "size", "table")

    def __init__(self, table: ReadTable, largest: int) -> None:
        self.table = table
        self.size = 0
        self.is_printable = False
        self._largest = largest
        self._entries = _STATIC_ENTRIES + _with_sizes(table.entries)
        self._used = list_size(table.entries)
        self._names: dict[bytes, str] = {}  # recent printable names, by their encoded form
        self._long: dict[bytes, tuple[bytes, str]] = {}  # recent long and printable strings, encoded and decoded
        self._long_size = 0

    def decode(self, block: bytes) -> Fields:
        """Return the block's fields as latin-1 text, which can hold any bytes. Raises HpackFault."""
        if not self.is_printable:
            self.is_printable = all(name.isprintable() and value.isprintable() for name, value in self.table.entries)
        try:
            return self._read_fields(block)
        except IndexError:
            raise HpackFault("it is cut off, or has an index outside the table") from None

    def _read_fields(self, block: bytes) -> Fields:
        entries = self._entries
        largest = self._largest
        limit = self.table.limit
        fields: list[Field] = []
        updates = added = size = at = 0
        end = len(block)
        while at < end:
            first = block[at]
            if 0x80 < first < 0xFF:  # an index that fits one byte (§6.1)
                field, field_size = entries[first - 0x81]
                at += 1
            elif first >= 0x80:  # a longer index
                index, at = _read_integer(block, at, 0x7F)
                if index == 0:
                    raise HpackFault("it has the index 0")
                field, field_size = entries[index - 1]
            elif first < 0x20 or first >= 0x40:  # a literal (§6.2)
                mask = 0x0F if first < 0x20 else 0x3F
                if first & mask:
                    index, at = _read_integer(block, at, mask)
                    name = entries[index - 1][0][0]
                else:
                    name_end = at + 2 + (block[at + 1] & 0x7F)  # if the name is short
                    if known := self._names.get(block[at + 1 : name_end]):
                        name = known
                        at = name_end
                    else:
                        name, at = self._read_name(block, at + 1)
                value, at = self._read_string(block, at)
                field = name, value
                field_size = len(name) + _OVERHEAD + len(value)
                if first >= 0x40:  # it enters the table (§6.2.1)
                    entries.insert(_STATIC_COUNT, (field, field_size))
                    self._used += field_size
                    self._evict(limit)
                    added += 1
            else:  # a new limit (§6.3), at most twice and before the first field (§4.2)
                limit, at = _read_integer(block, at, 0x1F)
                updates += 1
                if updates > 2:
                    raise HpackFault("more than two table size updates")
                if fields or limit > TABLE_SIZE:
                    raise HpackFault(f"a table size update follows a field, or is over {TABLE_SIZE} bytes")
                self._evict(limit)
                continue
            fields.append(field)
            size += field_size
            if size > largest:
                raise ListTooLarge(f"header list over {largest} bytes")
        self.size = size
        if added or updates:
            dynamic = tuple([field for field, _ in entries[_STATIC_COUNT:]])
            if dynamic != self.table.entries or limit != self.table.limit:
                self.table = ReadTable(dynamic, limit)
        return tuple(fields)

    def _evict(self, limit: int) -> None:
        """Drop the oldest entries until the table has at most `limit` bytes (§4.3, §4.4)."""
        while self._used > limit:
            _, size = self._entries.pop()
            self._used -= size

    def _read_name(self, block: bytes, at: int) -> tuple[str, int]:
        """Return what `_read_string` does, and remember the name if it is short and printable."""
        name, end = self._read_string(block, at)
        if end - at < 0x7F and name.isprintable():
            if len(self._names) >= _MOST_NAMES:
                self._names.clear()
            self._names[block[at:end]] = name
        return name, end

    def _read_string(self, block: bytes, at: int) -> tuple[str, int]:
        """Return the string that begins at `at`, and the position after it (§5.2)."""
        first = block[at]
        begin = at + 1
        end = begin + first
        if first < 0x7F and end <= len(block):  # short and without Huffman coding, like nearly all that we send
            text = block[begin:end].decode("latin-1")
            if not text.isprintable():
                self.is_printable = False
            return text, end
        length, begin = _read_integer(block, at, 0x7F)
        end = begin + length
        if end > len(block):
            raise HpackFault("a string is cut off")
        known = self._long.get(block[end - _TAIL : end])
        if known is not None and block.startswith(known[0], at):
            return known[1], end
        decoded = decode_huffman(block[begin:end]) if first >= 0x80 else block[begin:end].decode("latin-1")
        if decoded is None:
            raise HpackFault("a string has an invalid Huffman code")
        if not decoded.isprintable():
            self.is_printable = False
        elif length in _LONG:
            self._remember(block[at:end], decoded)
        return decoded, end

    def _remember(self, encoded: bytes, text: str) -> None:
        self._long_size += len(encoded)
        if self._long_size > _ROOM:
            self._long.clear()
            self._long_size = len(encoded)
        self._long[encoded[-_TAIL:]] = encoded, text


def _read_integer(block: bytes, at: int, mask: int) -> tuple[int, int]:
    """Return the integer that begins in the bits `mask` of `block[at]`, and the position after it (§5.1).

    If all these bits are set, further bytes add seven bits each, the lowest first. The last byte is below 0x80.
    """
    number = block[at] & mask
    if number < mask:
        return number, at + 1
    for shift in (0, 7, 14, 21, 28):
        at += 1
        byte = block[at]
        number += (byte & 0x7F) << shift
        if byte < 0x80:
            return number, at + 1
    raise HpackFault("an integer is too long")


# ---------------------------------------------------------------- writing


@dataclass(slots=True, eq=False, repr=False)
class WriteTable:
    """One state of the HPACK dynamic table with which we encode header blocks.

    The table only grows: a field that would evict an entry is not added.

    Attributes:
        entries: the fields in the table, oldest first.
        limit: the table's largest size in bytes.
        room: the bytes that are still free.
        updates: the table sizes that the next block must announce before its fields.
    """

    entries: Fields = ()
    limit: int = TABLE_SIZE
    room: int = TABLE_SIZE
    updates: tuple[int, ...] = ()

    @classmethod
    def limited(cls, limit: int) -> WriteTable:
        """Return an empty table with a maximum size of `limit` bytes.

        The next header block will begin with two table size updates. The first sets the size to 0, which makes the peer
        drop its old entries too. The second sets it to `limit`. These two suffice however often the limit has changed
        since the last block, and RFC 7541 §4.2 allows no more.
        """
        return cls((), limit, limit, (0, limit) if limit else (0,))


class Writer:
    """Encodes our header blocks, in the order in which they are sent.

    Attributes:
        table: the dynamic table for the next block. It stays the same object until a block changes the table.
    """

    __slots__ = ("_dynamic", "_indexed", "table")

    def __init__(self, table: WriteTable) -> None:
        self._use(table)

    def _use(self, table: WriteTable) -> None:
        self.table = table
        self._dynamic = _indices(table.entries[::-1], _STATIC_COUNT + 1)
        #: The encoded form of each field that is in the static or the dynamic table.
        self._indexed = _STATIC_INDEXED | _encoded(self._dynamic)

    def encode(self, fields: Fields) -> bytes:
        """Encode header fields, which must be latin-1 text, as an HPACK block.

        Huffman coding is not used, since it would take longer than sending the extra bytes. Fields with gRPC metadata
        are marked "never indexed" (RFC 7541 §7.1.3), so that proxies also keep them out of their dynamic tables.
        """
        before = self.table
        try:
            return "".join(self._parts(fields)).encode("latin-1")
        except UnicodeEncodeError:  # the peer gets no block, so its table stays as it is
            self._use(before)
            raise

    def _parts(self, fields: Fields) -> list[str]:
        """Return the pieces of a block as latin-1 text, which spares encoding each name and value by itself."""
        parts = []
        table = self.table
        if table.updates:
            parts += [_integer(0x20, 0x1F, limit) for limit in table.updates]
            self._use(WriteTable(table.entries, table.limit, table.room))
        for field in fields:
            indexed = self._indexed.get(field)
            if indexed is not None:
                parts.append(indexed)
                continue
            name, value = field
            parts.append(self._begin_entered(field) if name in _ENTERED else _BEGINNINGS[name])
            parts.append(_LENGTHS[len(value)])
            parts.append(value)
        return parts

    def _begin_entered(self, field: Field) -> str:
        """Add a field to the table if that has room. Return what precedes the field's value in the block."""
        name = field[0]
        index = _STATIC_INDICES.get(name) or self._dynamic.get(name, 0)
        return _beginning(name, index, is_entered=self._enter(field))

    def _enter(self, field: Field) -> bool:
        """Add a field to the table, and return True. Return False if the table has no room for it."""
        table = self.table
        room = table.room - len(field[0]) - len(field[1]) - _OVERHEAD
        if room >= 0:
            self._use(WriteTable((*table.entries, field), table.limit, room))
        return room >= 0


def _integer(flags: int, mask: int, number: int) -> str:
    """Return an integer as latin-1 text. It begins in the bits `mask` of a byte whose other bits are `flags` (§5.1)."""
    if number < mask:
        return chr(flags | number)
    text = chr(flags | mask)
    number -= mask
    while number > 0x7F:
        text += chr(0x80 | number & 0x7F)
        number >>= 7
    return text + chr(number)


def _indices(entries: Fields, first: int) -> dict[Field | str, int]:
    """Return the lowest index of each field and of each name in `entries`, which begin with the index `first`."""
    indices: dict[Field | str, int] = {}
    for index, field in enumerate(entries, first):
        indices.setdefault(field, index)
        indices.setdefault(field[0], index)
    return indices


def _encoded(indices: dict[Field | str, int]) -> dict[Field, str]:
    """Return the encoded form of each whole field among the result of `_indices` (§6.1)."""
    return {key: _integer(0x80, 0x7F, index) for key, index in indices.items() if isinstance(key, tuple)}


def _beginning(name: str, index: int, *, is_entered: bool = False) -> str:
    """Return what precedes the value of a literal field. `index` is that of an entry with this name, or 0 (§6.2)."""
    first = _integer(0x40, 0x3F, index) if is_entered else _integer(0x10, 0x0F, index)
    return first if index else "".join([first, _LENGTHS[len(name)], name])


_STATIC_INDICES = _indices(_STATIC, 1)
_STATIC_INDEXED = _encoded(_STATIC_INDICES)
_LENGTHS: Memo[int, str] = Memo(partial(_integer, 0, 0x7F), 1024)
#: By name, for the fields that never enter the dynamic table. So the state of that table does not matter.
_BEGINNINGS: Memo[str, str] = Memo(lambda name: _beginning(name, _STATIC_INDICES.get(name, 0)), 64)


def list_size(fields: Fields) -> int:
    """Return the size of a header list, as SETTINGS_MAX_HEADER_LIST_SIZE counts it (RFC 9113 §6.5.2)."""
    size = 0
    for name, value in fields:  # `sum` takes half as long again
        size += len(name) + len(value)
    return size + len(fields) * _OVERHEAD

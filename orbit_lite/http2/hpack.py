"""Header compression (HPACK, RFC 7541) with immutable tables, so that the results for header blocks can be cached.

The hpack library does the work, but its decoders and encoders change their state with each block. The meaning of a
block depends only on the dynamic table before it. So here a table is a value: reading or writing a block with one table
gives the table for the next block. Decoded blocks can then be cached, and shared between connections whose peers send
the same blocks.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TypeAlias

from hpack import Decoder, Encoder
from hpack.exceptions import HPACKError, OversizedHeaderListError
from hpack.table import HeaderTable

__all__ = ["TABLE_SIZE", "Field", "Fields", "HpackFault", "ListTooLarge", "ReadTable", "Reader", "WriteTable", "Writer"]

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

_STATIC = frozenset((name.decode("ascii"), value.decode("ascii")) for name, value in HeaderTable.STATIC_TABLE)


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

    entries: tuple[tuple[bytes, bytes], ...] = ()
    limit: int = TABLE_SIZE


class Reader:
    """Decodes the peer's header blocks, in the order in which they were sent.

    Args:
        table: the dynamic table for the first block.
        largest: the most bytes that the fields of one block may have, counted as in the table.

    Attributes:
        table: the dynamic table for the next block. It stays the same object until a block changes the table.
    """

    __slots__ = ("_decoder", "_largest", "table")

    def __init__(self, table: ReadTable, largest: int) -> None:
        self.table = table
        self._largest = largest
        self._decoder = decoder = Decoder(max_header_list_size=largest)
        decoder.max_allowed_table_size = TABLE_SIZE
        decoder.header_table_size = table.limit
        for name, value in reversed(table.entries):
            decoder.header_table.add(name, value)

    def decode(self, block: bytes) -> Fields:
        """Return the block's fields as latin-1 text, which can hold any bytes. Raises HpackFault."""
        entries = self._decoder.header_table.dynamic_entries
        count, newest = len(entries), entries[0] if entries else None
        try:
            has_updates = _check_size_updates(block)
            decoded = self._decoder.decode(block, raw=True)
        except OversizedHeaderListError as error:
            raise ListTooLarge(f"header list over {self._largest} bytes") from error
        except HPACKError as error:
            raise HpackFault(str(error)) from error
        except (ValueError, IndexError, OverflowError) as error:  # the library may raise these for a hostile block
            raise HpackFault("it cannot be decoded") from error
        entries = self._decoder.header_table.dynamic_entries
        if has_updates or count != len(entries) or (entries and entries[0] is not newest):
            now, limit = tuple(entries), self._decoder.header_table_size
            if (now, limit) != (self.table.entries, self.table.limit):
                self.table = ReadTable(now, limit)
        return tuple((bytes(name).decode("latin-1"), bytes(value).decode("latin-1")) for name, value in decoded)


def _check_size_updates(block: bytes) -> bool:
    """Return whether a header block begins with an update of the size of HPACK's dynamic table.

    Raises HpackFault if there are more than two such updates (RFC 7541 §4.2).
    """
    at = updates = 0
    while at < len(block) and block[at] & 0xE0 == 0x20:
        updates += 1
        if updates > 2:
            raise HpackFault("more than two table size updates")
        if block[at] & 0x1F == 0x1F:
            at += 1
            while at < len(block) and block[at] & 0x80:
                at += 1
        at += 1
    return updates > 0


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

    __slots__ = ("_encoder", "_entered", "table")

    def __init__(self, table: WriteTable) -> None:
        self.table = table
        self._entered = set(table.entries)
        self._encoder = encoder = Encoder()
        encoder.header_table_size = 0
        encoder.header_table_size = table.limit
        encoder.table_size_changes[:] = table.updates
        encoder.header_table.resized = bool(table.updates)
        for name, value in table.entries:
            encoder.header_table.add(name.encode("latin-1"), value.encode("latin-1"))

    def encode(self, fields: Fields) -> bytes:
        """Encode header fields, which must be latin-1 text, as an HPACK block.

        Huffman coding is not used, since it would take longer than sending the extra bytes. Fields with gRPC metadata
        are marked "never indexed" (RFC 7541 §7.1.3), so that proxies also keep them out of their dynamic tables.
        """
        table = self.table
        new: list[Field] = []
        room = table.room
        marked = []
        for field in fields:
            name, value = field
            is_known = field in _STATIC or field in self._entered or field in new
            if not is_known and name in _ENTERED and (size := len(name) + len(value) + 32) <= room:
                room -= size
                new.append(field)
                is_known = True
            marked.append((name.encode("latin-1"), value.encode("latin-1"), not is_known))
        block: bytes = self._encoder.encode(marked, huffman=False)
        if new or table.updates:
            self._entered.update(new)
            self.table = WriteTable((*table.entries, *new), table.limit, room)
        return block

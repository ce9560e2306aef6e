"""Our reader and writer agree with the hpack library: on fields, on tables, and on which blocks are invalid."""

import hpack
import pytest
from hpack.exceptions import HPACKError
from hpack.huffman import HuffmanEncoder
from hpack.huffman_constants import REQUEST_CODES, REQUEST_CODES_LENGTH
from hpack.huffman_table import decode_huffman as their_huffman
from hpack.table import HeaderTable
from hypothesis import example, given
from hypothesis import strategies as st

from orbit_lite.http2.hpack import HpackFault, Reader, ReadTable, Writer, WriteTable
from orbit_lite.http2.huffman import decode_huffman

pytestmark = pytest.mark.pypy

LARGEST = 12_000
#: The only names that may enter the peer's table.
ENTERED = {":authority", ":path", ":status", "content-type", "user-agent"}
TOKENS = ["Bearer " + "aB3-_" * 240, "t" * 127, "u" * 128, "v" * 4096, "w" * 4097, "\n" * 200]

LATIN = st.characters(max_codepoint=255)
NAMES = st.sampled_from([*sorted(ENTERED), "authorization", "cookie", "x-id", "n" * 200]) | st.text(LATIN, max_size=4)
VALUES = st.sampled_from(["", "200", "/", *TOKENS]) | st.text(LATIN, max_size=40) | st.integers(0, 99).map(str)
FIELDS = st.lists(st.tuples(NAMES, VALUES), max_size=8).map(tuple)
LIMITS = st.sampled_from([0, 34, 100, 1300, 4096])


def as_bytes(fields):
    return [(name.encode("latin-1"), value.encode("latin-1")) for name, value in fields]


def as_text(fields):
    return tuple((bytes(name).decode("latin-1"), bytes(value).decode("latin-1")) for name, value in fields)


@st.composite
def foreign_blocks(draw):
    """The blocks of a connection, as the library writes them. It enters each field that is not marked as sensitive."""
    encoder = hpack.Encoder()
    blocks = []
    if draw(st.booleans()):  # enough entries for indices of two bytes
        blocks.append(encoder.encode([(b"a", b"%d" % number) for number in range(90)]))
    for fields in draw(st.lists(FIELDS | st.just((("a", "1"),)), min_size=1, max_size=8)):
        if draw(st.integers(0, 4)) == 0:
            encoder.header_table_size = draw(LIMITS)
        marked = [(name, value, draw(st.booleans())) for name, value in as_bytes(fields)]
        blocks.append(encoder.encode(marked, huffman=draw(st.booleans())))
    return blocks


def assert_read_alike(blocks):
    """Read blocks until the first invalid block. A second reader starts anew from the table before each block."""
    ours = Reader(ReadTable(), LARGEST)
    theirs = hpack.Decoder(max_header_list_size=LARGEST)
    for block in blocks:
        anew = Reader(ours.table, LARGEST)
        try:
            expected = as_text(theirs.decode(block, raw=True))
        except HPACKError:
            expected = None
        if expected is None or has_three_updates(block):
            for reader in (ours, anew):
                with pytest.raises(HpackFault):
                    reader.decode(block)
            return
        for reader in (ours, anew):
            assert reader.decode(block) == expected
            assert reader.table.entries == as_text(theirs.header_table.dynamic_entries)
            assert reader.table.limit == theirs.header_table_size
            assert reader.size == sum(len(name) + len(value) + 32 for name, value in expected)
            assert not reader.is_printable or all((name + value).isprintable() for name, value in expected)


def has_three_updates(block):
    """The library takes any number of size updates, but RFC 7541 §4.2 has a use for only two."""
    for _ in range(3):
        if not block or block[0] & 0xE0 != 0x20:
            return False
        block = block[hpack.hpack.decode_integer(block, 5)[1] :]
    return True


@given(foreign_blocks())
def test_valid_blocks_are_read_alike(blocks):
    assert_read_alike(blocks)


@given(foreign_blocks(), st.data())
def test_cut_blocks_are_read_alike(blocks, data):
    *before, last = blocks
    for length in data.draw(st.lists(st.integers(0, len(last)), min_size=1, max_size=5)):
        assert_read_alike([*before, last[:length], last])


@given(foreign_blocks(), st.data())
def test_mutated_blocks_are_read_alike(blocks, data):
    for _ in range(data.draw(st.integers(1, 3))):
        number = data.draw(st.integers(0, len(blocks) - 1))
        block = blocks[number]
        at = data.draw(st.integers(0, min(len(block), 40)) | st.integers(0, len(block)))
        blocks[number] = block[:at] + data.draw(st.binary(max_size=3)) + block[at + data.draw(st.integers(0, 3)) :]
    assert_read_alike(blocks)


@given(st.lists(st.binary(max_size=12), max_size=4))
@example([b"\x3f\x80\x80\x80\x80\x00"])  # the longest integer
@example([b"\x3f\x80\x80\x80\x80\x80\x00"])
@example([b"\x20\x20", b"\x20\x20\x20"])
@example([b"\x3f\xe2\x1f\x20"])  # over the limit, although the last update is not
@example([b"\x00\x80\x80"])  # empty strings in Huffman's code
@example([b"\x40\x01a\x01\n", b"\x82", b"\xbe"])  # a control character comes back from the table
def test_any_bytes_are_read_alike(blocks):
    assert_read_alike(blocks)


@given(st.lists(FIELDS | LIMITS, max_size=12))
@example([tuple((":path", str(number)) for number in range(120))] * 2)  # fills the table
def test_blocks_are_written_alike_and_without_metadata_in_the_table(steps):
    ours = Writer(WriteTable())
    theirs = hpack.Encoder()
    reader = hpack.Decoder(max_header_list_size=1 << 20)
    for step in steps:
        if isinstance(step, int):
            ours = Writer(WriteTable.limited(step))
            theirs = hpack.Encoder()
            theirs.header_table_size = step
            theirs.table_size_changes[:] = ours.table.updates
            theirs.header_table.resized = True
            continue
        anew = Writer(ours.table).encode(step)
        block = ours.encode(step)
        known = {*ours.table.entries, *as_text(HeaderTable.STATIC_TABLE)}
        marked = [(*raw, field not in known) for field, raw in zip(step, as_bytes(step), strict=True)]
        expected = theirs.encode(marked, huffman=False)
        assert as_text(reader.decode(block, raw=True)) == step
        assert block == anew
        assert as_text(reader.header_table.dynamic_entries) == ours.table.entries[::-1]
        assert as_text(theirs.header_table.dynamic_entries) == ours.table.entries[::-1]
        assert {name for name, _ in ours.table.entries} <= {*ENTERED, "te"}
        if all(value for _, value in step):  # the library sends an empty value even if the table has it
            assert block == expected


def test_a_field_that_cannot_be_written_leaves_the_table_as_it_is():
    writer = Writer(WriteTable.limited(100))
    table = writer.table
    with pytest.raises(UnicodeEncodeError):
        writer.encode(((":path", "/new"), ("x", "€")))
    assert writer.table is table
    assert as_text(hpack.Decoder().decode(writer.encode(((":path", "/new"),)), raw=True)) == ((":path", "/new"),)


HUFFMAN = HuffmanEncoder(REQUEST_CODES, REQUEST_CODES_LENGTH)


@given(st.binary().map(HUFFMAN.encode) | st.binary(max_size=6), st.sampled_from([b"", b"", b"\xff", b"\xff" * 4]))
@example(HUFFMAN.encode(bytes(range(256))), b"")
def test_huffman_strings_are_read_alike(data, tail):
    try:
        expected = their_huffman(data + tail).decode("latin-1")
    except HPACKError:
        expected = None
    assert decode_huffman(data + tail) == expected

"""The entries of the log about certificates."""

from __future__ import annotations

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.errors import ParseError
from orbit_lite.node.security.record import Enrol, Invite, Issue, Revoke, Trust, Withdraw, decode, encode

ENTRIES = [
    Trust("PEM", 5),
    Withdraw("abc"),
    Invite("proof", "voter+node", 7, once=True),
    Enrol("proof", "shop", "né", "1f", 7, 5),
    Issue("orbit://shop/x?roles=client", "1f", 7, "", 5),
    Revoke("x", 5),
]


@pytest.mark.parametrize("entry", ENTRIES, ids=lambda entry: type(entry).__name__)
def test_an_entry_is_read_as_it_was_written(entry: Trust) -> None:
    assert decode(encode(entry)) == entry


@pytest.mark.parametrize(
    "data",
    [b"", b"[]", b"{}", b'["Trust"]', b'["Trust", 5, 5]', b'["Trust", "PEM", true]', b'["Other", 1]', b"[[], 1]"],
)
def test_anything_else_is_refused(data: bytes) -> None:
    with pytest.raises(ParseError):
        decode(data)


@given(st.binary(max_size=100))
def test_any_bytes_are_an_entry_or_refused(data: bytes) -> None:
    with suppress(ParseError):
        assert type(decode(data)) in map(type, ENTRIES)

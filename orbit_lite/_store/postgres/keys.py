"""Builds the ids of rows in the database. Each table has one index, on its id, so no plan can choose a wrong index.

Ids sort as bytes, and stay below the 2,704 bytes that PostgreSQL allows in an index entry.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable
from functools import lru_cache
from typing import Final

from orbit_lite._store.index_entries import entries_of, reservations_of, signatures_of
from orbit_lite.model._actor_text import key_of

#: Bytes of the digest of a name, and of the id of a space.
DIGEST: Final = 16


@lru_cache(1024)
def digest(name: str) -> bytes:
    """Return the 16-byte hash that stands for an index's name, or for a set of such names, in the ids of rows."""
    return hashlib.sha256(name.encode(errors="surrogatepass")).digest()[:DIGEST]


def past(prefix: bytes) -> bytes:
    """Return the exclusive upper bound of the row ids that begin with `prefix`: a `digest`, or a row space's id."""
    return (int.from_bytes(prefix) + 1).to_bytes(DIGEST)


def position(index: str, key: bytes) -> bytes:
    """Return the prefix of the ids of an index's entries with this key. The actor's id follows the prefix.

    The key is written in groups of eight bytes, and the last group is padded with zeros. After each group comes one
    byte with the group's length before padding. This encoding keeps the order of keys, and no encoded key is a prefix
    of another. A long key grows by only an eighth, whereas escaping its zero bytes could double its size.
    """
    groups = (key[at : at + 8] for at in range(0, len(key) + 1, 8))
    return digest(index) + b"".join([group.ljust(8, b"\0") + bytes([len(group)]) for group in groups])


def digests(names: Iterable[str]) -> bytes:
    """Return the concatenated digests of these index names, in which SQL can search for one index."""
    return b"".join(map(digest, names))


def stored_entries(actor: str, packed: bytes | None) -> set[tuple[str, bytes]]:
    """Return an actor's index entries as PostgreSQL stores them, each as (stored name of the index, key).

    One entry is the actor's signature, whose key lists the actor's indexes. The result differs from `entries_of` in one
    case: if the actor has only keys that a two-phase commit has reserved, its signature is not empty here. So an empty
    signature always means that the actor has no keys at all, which can be checked against the actor's record.
    """
    entries = entries_of(actor, packed)
    if packed and (empty := (signatures_of(actor), b"")) in entries:  # all its keys are reserved
        entries ^= {empty, (empty[0], b'[""]')}
    return entries


def entry_rows(actor: str, entries: Iterable[tuple[str, bytes]]) -> list[tuple[bytes, bytes, bytes]]:
    """Convert some of an actor's index entries, from `stored_entries`, to rows of the table `index_entries`."""
    rows, actor_id = [], key_of(actor)
    for index, key in entries:
        if index != signatures_of(actor):
            rows.append((position(index, key) + actor_id, key, actor_id))
        else:  # a signature, which may have any length
            names = digests(json.loads(key or "[]"))
            rows.append((digest(index) + digest(key.decode()) + actor_id, names, actor_id))
    return rows


def all_entry_rows(actor: str, packed: bytes) -> list[tuple[bytes, bytes, bytes]]:
    """Return the rows of the table `ENTRIES` for a saved actor with these index keys."""
    return entry_rows(actor, stored_entries(actor, packed))


def guard_of(index: str, key: bytes) -> bytes:
    """Return the id of a unique key's guard: the row by which nodes that race for the key detect each other.

    The id is not valid UTF-8, so it never collides with an id that is text. Reserving the key uses the same guard.
    """
    return b"\xff" + hashlib.sha256(digest(index.removeprefix(reservations_of(""))) + key).digest()

"""Builds the ids of rows in the database. Each table has one index, on its id, so no plan can choose a wrong index.

Ids sort as bytes, and stay below the 2,704 bytes that PostgreSQL allows in an index entry.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable
from typing import Final

from orbit_lite._base.caches import lru_cache
from orbit_lite.actors.store.index_entries import entries_of, reservations_of, signatures_of
from orbit_lite.model.actor_text import key_of

#: Bytes of the digest of a name, and of the id of a space.
DIGEST: Final = 16


@lru_cache(1024)
def digest(name: str) -> bytes:
    """Hash an index's name, or a JSON list of such names, to 16 bytes. The hash becomes part of the ids of rows."""
    return hashlib.sha256(name.encode(errors="surrogatepass")).digest()[:DIGEST]


def past(prefix: bytes) -> bytes:
    """Return an exclusive upper bound for a scan of all row ids that begin with `prefix`.

    The prefix must be 16 bytes long, as are a `digest` and the id of a row space (a named group of an actor's rows).
    """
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
    """Hash each of these index names, and concatenate the hashes.

    SQL can then test whether an index is in the list, by searching the bytes for that index's hash.
    """
    return b"".join(map(digest, names))


def stored_entries(actor: str, packed: bytes | None) -> set[tuple[str, bytes]]:
    """Return an actor's index entries as PostgreSQL stores them, each as (stored name of the index, key).

    One extra entry, the signature, lists the indexes in which the actor appears. In PostgreSQL, an empty signature
    must always mean that the actor's record has no index keys at all.

    That rule causes the only difference from `entries_of`. An actor may have only keys that are reserved for an
    unfinished two-phase commit. `entries_of` gives such an actor an empty signature, whereas this function puts a dummy
    index into the signature.

    Args:
        packed: The actor's index keys, as they are encoded in its record.
    """
    entries = entries_of(actor, packed)
    if packed and (empty := (signatures_of(actor), b"")) in entries:  # all its keys are reserved
        entries ^= {empty, (empty[0], b'[""]')}
    return entries


def entry_rows(actor: str, entries: Iterable[tuple[str, bytes]]) -> list[tuple[bytes, bytes, bytes]]:
    """Convert index entries of an actor to rows of the table `index_entries`.

    Each entry is a pair (stored name of the index, key), as `stored_entries` returns them.
    """
    rows, actor_id = [], key_of(actor)
    for index, key in entries:
        if index != signatures_of(actor):
            rows.append((position(index, key) + actor_id, key, actor_id))
        else:  # a signature, which may have any length
            names = digests(json.loads(key or "[]"))
            rows.append((digest(index) + digest(key.decode()) + actor_id, names, actor_id))
    return rows


def all_entry_rows(actor: str, packed: bytes) -> list[tuple[bytes, bytes, bytes]]:
    """Return all rows that a saved actor needs in the table `index_entries`.

    Args:
        packed: The actor's index keys, as they are encoded in its record.
    """
    return entry_rows(actor, stored_entries(actor, packed))


def guard_of(index: str, key: bytes) -> bytes:
    """Return the id of the guard row for a key in a unique index.

    Every node that takes the key must write this row, so nodes that race for the key detect each other. A two-phase
    commit that only reserves the key writes the same row.

    The id is not valid UTF-8, so it never collides with an id that is text.
    """
    return b"\xff" + hashlib.sha256(digest(index.removeprefix(reservations_of(""))) + key).digest()

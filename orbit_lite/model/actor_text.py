"""The text that names an actor in the store, such as `Account:s:alice`. The store also sorts actors by this text."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from typing import Final

from orbit_lite._base.caches import lru_cache
from orbit_lite.errors import ParseError, quote
from orbit_lite.model.identifiers import AddressableReference, Int32Key, Int64Key, Key, NoKey, StringKey

_KINDS: Final[Mapping[type[Key], str]] = {StringKey: "s", Int32Key: "i", Int64Key: "l", NoKey: "n"}
#: Bytes of a text that PostgreSQL stores unhashed.
PLAIN: Final = 1024
#: Few, since a name may be long.
_REMEMBERED: Final = 2_048


@lru_cache(_REMEMBERED)
def actor_to_text(actor: AddressableReference) -> str:
    """Return the actor's name in the store, such as `Account:s:alice`. Raises ParseError if its type has a ':'."""
    name, key = actor.addressable_type, actor.key
    if ":" in name:
        raise ParseError(f"actor type {quote(name)!r}: must be a name without ':'")
    value = key.value
    return f"{name}:{_KINDS[type(key)]}:{'' if value is None else value}"


def key_of(text: str) -> bytes:
    """Return the bytes by which PostgreSQL identifies an actor, from its name, such as `Account:s:alice`.

    A long name is truncated, and the SHA-256 digest of the whole name is appended.
    """
    key = text.encode(errors="surrogatepass")
    return key if len(key) <= PLAIN else key[:PLAIN] + hashlib.sha256(key).digest()


@lru_cache(_REMEMBERED)
def actor_from_text(text: str) -> AddressableReference:
    """Parse an actor's name in the store, such as `Account:s:alice`. Raises ParseError."""
    name, _, rest = text.partition(":")
    kind, colon, value = rest.partition(":")
    key: Key | str | int
    try:
        match kind:
            case "s":
                key = value
            case "i":
                key = Int32Key(int(value))
            case "l":
                key = int(value)
            case "n" if colon and not value:
                key = NoKey()
            case _:
                raise ValueError("unknown kind of key")
        return AddressableReference.of(name, key)
    except ValueError as error:
        raise ParseError(f"actor {quote(text)!r}: {error}") from error

"""What a certificate says, and the key that belongs to it."""

from __future__ import annotations

from dataclasses import dataclass, field

__all__ = ["Pair", "Subject"]


@dataclass(frozen=True, slots=True)
class Pair:
    """A private key and its certificate, as PEM."""

    key: str = field(repr=False)
    certificate: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Subject:
    """The subject of a certificate.

    name: human-readable. serial: a positive number of at most 159 bits. expires: seconds since 1970. uri: the identity,
    or "" for a CA. hosts: names and addresses that clients may verify. serves: it may act as a server.
    """

    name: str
    serial: int
    expires: int
    uri: str = ""
    hosts: tuple[str, ...] = ()
    serves: bool = False

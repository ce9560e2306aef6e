"""The values that signing works with: the subject of a certificate, and a key with its certificate."""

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
    """The contents of a certificate that is to be signed.

    Attributes:
        name: the human-readable common name.
        serial: the serial number: positive, and of at most 159 bits.
        expires: when the certificate expires, in seconds since 1970.
        uri: the holder's identity, or "" for a CA.
        hosts: names and addresses that clients may verify.
        serves: whether the holder may act as a server.
    """

    name: str
    serial: int
    expires: int
    uri: str = ""
    hosts: tuple[str, ...] = ()
    serves: bool = False

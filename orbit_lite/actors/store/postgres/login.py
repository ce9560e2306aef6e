"""Answers a server's requests for authentication as libpq does: by password, MD5 or SCRAM (RFC 5802, RFC 7677). No I/O.

The driver's own answers refuse many passwords that PostgreSQL takes, and cannot insist on channel binding.
"""

from __future__ import annotations

import hashlib
import hmac
import stringprep
import unicodedata
from base64 import b64decode, b64encode
from collections.abc import Generator
from contextlib import suppress
from typing import Final

from asn1crypto.x509 import Certificate

from orbit_lite.actors.store.postgres.address import Address

_OK, _CLEARTEXT, _MD5, _SASL, _SASL_CONTINUE, _SASL_FINAL = 0, 3, 5, 10, 11, 12
#: The first request of each method, and its name in `require_auth`.
_METHODS: Final = {_OK: "none", _CLEARTEXT: "password", _MD5: "md5", _SASL: "scram-sha-256"}
_SCRAM, _SCRAM_BOUND = b"SCRAM-SHA-256", b"SCRAM-SHA-256-PLUS"
_PROHIBITED: Final = (
    stringprep.in_table_a1,
    stringprep.in_table_c21_c22,
    stringprep.in_table_c3,
    stringprep.in_table_c4,
    stringprep.in_table_c5,
    stringprep.in_table_c6,
    stringprep.in_table_c7,
    stringprep.in_table_c8,
    stringprep.in_table_c9,
)


class Refused(Exception):
    """The server is incompatible with the settings in the URL, so retrying will not help."""


class Login:
    """Computes the client's answers during one login to a PostgreSQL server.

    Args:
        password: The password; empty if there is none.
        certificate: The server's certificate in DER, or None without TLS.
        nonce: Random printable ASCII without commas, for SCRAM.
    """

    def __init__(self, address: Address, password: bytes, certificate: bytes | None, nonce: bytes) -> None:
        #: Whether the server has accepted the login, and met all demands of the URL.
        self.is_done = False
        self._address = address
        self._password = password
        self._certificate = None if address.channel_binding == "disable" else certificate
        self._nonce = nonce
        self._exchange: Generator[bytes, tuple[int, bytes], None] | None = None

    def answer(self, request: bytes) -> bytes:
        """Return the answer to the server's `Authentication…` message; empty if it needs none. Raises Refused."""
        kind, data = int.from_bytes(request[:4]), request[4:]
        try:
            if self._exchange is not None:
                return self._exchange.send((kind, data))
            self._exchange = self._log_in(kind, data)
            return next(self._exchange)
        except StopIteration:
            return b""

    def _log_in(self, kind: int, data: bytes) -> Generator[bytes, tuple[int, bytes], None]:
        self._check(kind, data)
        if kind == _CLEARTEXT:
            kind, _ = yield self._password + b"\0"
        elif kind == _MD5:
            kind, _ = yield b"md5" + _md5(_md5(self._password + raw(self._address.user)) + data) + b"\0"
        elif kind == _SASL:
            yield from self._scram(is_bound=self._can_bind(data))
            kind, _ = yield b""
        self.is_done = kind == _OK

    def _check(self, kind: int, data: bytes) -> None:
        """Raise Refused if this node cannot or may not use the authentication method that the server asks for.

        This runs before the password, or anything derived from it, is sent.
        """
        if kind not in _METHODS or (kind == _SASL and _SCRAM not in data.split(b"\0")):
            raise Refused("it asks for a login by Kerberos or OAuth, and nodes know only passwords and certificates")
        if _METHODS[kind] not in self._address.require_auth:
            raise Refused(f"its method of login is {_METHODS[kind]}, which require_auth excludes")
        if self._address.channel_binding == "require" and not (kind == _SASL and self._can_bind(data)):
            raise Refused("channel_binding=require, but it does not offer that: it needs TLS, and a login by SCRAM")
        if kind != _OK and not self._password:
            raise Refused("password authentication failed: put a password into the URL, PGPASSWORD or a password_file")

    def _can_bind(self, mechanisms: bytes) -> bool:
        return self._certificate is not None and _SCRAM_BOUND in mechanisms.split(b"\0")

    def _scram(self, *, is_bound: bool) -> Generator[bytes, tuple[int, bytes], None]:
        # "y": this side could bind. A server that has offered it then knows that somebody removed the offer.
        header, binding = b"n,," if self._certificate is None else b"y,,", b""
        if is_bound and self._certificate is not None:
            header, binding = b"p=tls-server-end-point,,", _end_point(self._certificate)
        first = b"n=,r=" + self._nonce  # the server knows the user already
        mechanism = _SCRAM_BOUND if is_bound else _SCRAM
        kind, challenge = yield mechanism + b"\0" + len(header + first).to_bytes(4) + header + first
        told = {part[:2]: part[2:] for part in challenge.split(b",")}
        if kind != _SASL_CONTINUE or not told.get(b"r=", b"").startswith(self._nonce):
            raise Refused("it does not follow the rules of SCRAM")
        salted = hashlib.pbkdf2_hmac("sha256", _prepared(self._password), b64decode(told[b"s="]), int(told[b"i="]))
        last = b"c=" + b64encode(header + binding) + b",r=" + told[b"r="]
        exchanged, key = b",".join((first, challenge, last)), _hmac(salted, b"Client Key")
        proof = bytes(a ^ b for a, b in zip(key, _hmac(hashlib.sha256(key).digest(), exchanged), strict=True))
        kind, verdict = yield last + b",p=" + b64encode(proof)
        expected = b"v=" + b64encode(_hmac(_hmac(salted, b"Server Key"), exchanged))
        if kind != _SASL_FINAL or not hmac.compare_digest(verdict, expected):
            raise Refused("it has not proved that it knows the password")


def raw(text: str) -> bytes:
    """Encode a part of a URL or an environment variable to its original bytes, which need not be valid UTF-8."""
    return text.encode(errors="surrogateescape")


def _prepared(password: bytes) -> bytes:
    """Return the password after SASLprep (RFC 4013), or unchanged if that refuses it.

    This follows PostgreSQL's `pg_saslprep`, which unlike the RFC checks the characters before it normalizes them.
    """
    given = password.decode(errors="surrogateescape")
    text = "".join(" " if stringprep.in_table_c12(one) else "" if stringprep.in_table_b1(one) else one for one in given)
    if not text or any(is_prohibited(one) for one in text for is_prohibited in _PROHIBITED):
        return password
    right_to_left = [stringprep.in_table_d1(one) for one in text]
    if any(right_to_left) and (any(map(stringprep.in_table_d2, text)) or not (right_to_left[0] and right_to_left[-1])):
        return password
    return unicodedata.normalize("NFKC", text).encode()


def _end_point(certificate: bytes) -> bytes:
    """Return the digest that binds a login to the server's certificate (RFC 5929 §4.1)."""
    with suppress(ValueError):
        algorithm = Certificate.load(certificate).hash_algo
        return hashlib.new("sha256" if algorithm in ("md5", "sha1") else algorithm, certificate).digest()
    raise Refused("the signature of its certificate does not allow channel binding: add channel_binding=disable")


def _hmac(key: bytes, message: bytes) -> bytes:
    return hmac.digest(key, message, "sha256")


def _md5(data: bytes) -> bytes:
    return hashlib.md5(data).hexdigest().encode()  # noqa: S324  # the server's choice

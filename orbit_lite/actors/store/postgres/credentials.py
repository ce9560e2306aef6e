"""Reads the passwords and certificates for a database. Each new connection reads them, so they can be rotated."""

from __future__ import annotations

import logging
import os
import re
import ssl
from codecs import BOM_UTF8
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Final

from orbit_lite._base.system.files import mode_allows, settings_folder
from orbit_lite._base.system.tls import add_missing_roots
from orbit_lite._base.text import SETTINGS_LIMIT, decode, path_of, read_small, read_text
from orbit_lite.actors.store.postgres.address import Address
from orbit_lite.actors.store.postgres.login import raw
from orbit_lite.errors import ConfigurationError

_log = logging.getLogger("orbit_lite.records")

#: A line of .pgpass: host, port, database, user and password. A backslash escapes the next character.
_ENTRY: Final = re.compile(rb":".join([rb"((?:\\.|[^:])*)"] * 5))


def read_password(address: Address, host: str, port: int) -> bytes:
    """Return the password for a host, from `password_file`, the address or .pgpass; empty if there is none.

    Raises OSError or ValueError if `password_file` cannot be read, and ValueError if the host's line of .pgpass is no
    UTF-8. The other lines may serve other programs, and libpq takes any bytes in them.
    """
    if address.password_file:
        with _naming(address.password_file):
            return read_text(path_of(address.password_file)).strip("\n").encode()
    if address.password:
        return raw(address.password)
    try:
        about = path_of(address.passfile).stat()
    except (OSError, ValueError):
        return b""  # most users have none
    if mode_allows(about, 0o077):
        _log.warning("%s is ignored, because others may use it: chmod 600 it", address.passfile)
        return b""
    hosts = (host, "localhost") if host.startswith("/") else (host,)
    wanted = hosts, (str(port),), (address.dbname or address.user,), (address.user,)
    try:
        with _naming(address.passfile), path_of(address.passfile).open("rb") as file:
            return _password_in(read_small(file, SETTINGS_LIMIT), wanted)
    except OSError:
        return b""  # as in libpq


def _password_in(passfile: bytes, wanted: Sequence[Sequence[str]]) -> bytes:
    """Return the password of the first line whose fields have the `wanted` values. Raises ValueError like `decode`."""
    for above, line in enumerate(passfile.splitlines()):
        entry = _ENTRY.match(line.removeprefix(BOM_UTF8))
        is_wanted = entry is not None and all(
            field == b"*" or _unescaped(field) in map(raw, names)
            for field, names in zip(entry.groups(), wanted, strict=False)
        )
        if is_wanted or b"\0" in line:  # no line of UTF-16 would match
            decode(b"\n" * above + line)  # its error has the line's number
        if entry and is_wanted:
            return _unescaped(entry[5])
    return b""


def with_default_files(address: Address) -> Address:
    """Return the address with libpq's default files for TLS, where they exist and the address names no others.

    The source is "SSL Support" in libpq's manual.
    """
    roots = address.sslrootcert or _default_file("root.crt")
    revoked = address.sslcrl
    if roots not in ("", "system") and not revoked and not address.sslcrldir:
        revoked = _default_file("root.crl")
    certificate = address.sslcert
    if not certificate and address.sslcertmode != "disable":
        certificate = _default_file("postgresql.crt")
    return replace(address, sslrootcert=roots, sslcrl=revoked, sslcert=certificate)


def _default_file(name: str) -> str:
    """Return the path of a file in libpq's folder of this user, or "" if the user can see no such file."""
    path = os.path.join(settings_folder("postgresql"), name)
    return path if os.path.exists(path) else ""


def tls_context(address: Address) -> ssl.SSLContext:
    """Build the TLS context for connecting to PostgreSQL, from the address's `ssl…` parameters.

    Raises ConfigurationError.
    """
    try:
        return _tls_context(address)
    except (OSError, ValueError) as error:
        names = address.sslrootcert, address.sslcrl, address.sslcrldir, address.sslcert, address.sslkey
        files = ", ".join(filter(None, names))
        raise ConfigurationError(f"cannot read the certificates for the database ({files}): {error}") from error


def _tls_context(address: Address) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = address.sslmode == "verify-full"
    if address.sslrootcert not in ("", "system"):
        context.load_verify_locations(path_of(address.sslrootcert))
    elif address.sslrootcert or address.sslmode.startswith("verify"):
        context.check_hostname = True  # public CAs sign for anybody
        context.load_default_certs()
        add_missing_roots(context)
    else:
        context.verify_mode = ssl.CERT_NONE
    if address.sslcrl or address.sslcrldir:
        file, folder = (path_of(name) if name else None for name in (address.sslcrl, address.sslcrldir))
        context.load_verify_locations(file, folder)
        context.verify_flags |= ssl.VERIFY_CRL_CHECK_CHAIN
    if address.sslcert and address.sslcertmode != "disable":
        key = path_of(address.sslkey or _key_file(address.sslcert))
        context.load_cert_chain(path_of(address.sslcert), key, raw(address.sslpassword))  # never ask at the terminal
    if address.ssl_min_protocol_version == "TLSv1.3":  # Python allows nothing before 1.2
        context.minimum_version = ssl.TLSVersion.TLSv1_3
    if address.ssl_max_protocol_version not in ("", "TLSv1.3"):
        context.maximum_version = ssl.TLSVersion.TLSv1_2
    if address.sslnegotiation == "direct":
        context.set_alpn_protocols(["postgresql"])
    return context


def _key_file(certificate: str) -> str:
    """Return the file with the key of a client certificate: the certificate's own file, or else libpq's default."""
    if b"PRIVATE KEY-----" in path_of(certificate).read_bytes():
        return certificate
    return _default_file("postgresql.key") or certificate


@contextmanager
def _naming(name: str) -> Iterator[None]:
    """Put a file's name before the message of a ValueError."""
    try:
        yield
    except ValueError as error:
        raise ValueError(f"{name} {error}") from None


def _unescaped(field: bytes) -> bytes:
    return re.sub(rb"\\(.)", rb"\1", field)

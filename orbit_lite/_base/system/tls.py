"""Giving `ssl` the usual root certificates, and keys and roots that are in memory."""

from __future__ import annotations

import errno
import os
import re
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Final

from orbit_lite._base.patterns import late_pattern
from orbit_lite._base.system import IS_WINDOWS

if TYPE_CHECKING:
    import ssl

_CERTIFICATE: Final = late_pattern(rb"-----BEGIN ((?:TRUSTED |X509 )?CERTIFICATE)-----.*?-----END \1-----", re.DOTALL)
_LOCKED_KEY: Final = late_pattern(rb"-----BEGIN ENCRYPTED PRIVATE KEY-----|Proc-Type: 4,ENCRYPTED")
#: OpenSSL's reasons for another certificate's key: of the same kind, and of another kind.
_OTHER_KEY: Final = late_pattern("KEY_VALUES_MISMATCH|NO_CERTIFICATE_ASSIGNED")
#: OpenSSL's reasons for a text in which it finds no key or certificate.
_UNREADABLE: Final = late_pattern("PEM|no start line|NO_CERTIFICATE_OR_CRL_FOUND")


def add_missing_roots(context: ssl.SSLContext) -> None:
    """If the system has no root certificates, load those of the package certifi into the context, if available.

    For example, python.org's Python for macOS finds no root certificates.
    """
    if not _has_roots():
        with suppress(ImportError):
            context.load_verify_locations(import_module("certifi").where())


def _has_roots() -> bool:
    """Return whether the system has root certificates, or the user has chosen some."""
    import ssl  # noqa: PLC0415  # a restricted host may lack it

    paths = ssl.get_default_verify_paths()
    if paths.cafile or os.environ.get(paths.openssl_cafile_env) or os.environ.get(paths.openssl_capath_env):
        return True
    with suppress(OSError):
        if paths.capath and os.listdir(paths.capath):
            return True
        if sys.platform == "win32":
            return bool(ssl.enum_certificates("ROOT"))
    return False


def load_roots(context: ssl.SSLContext, roots: bytes | Path) -> None:
    """Let a TLS context trust the PEM in memory or in a file. Raises OSError, or ValueError for no bytes."""
    if isinstance(roots, bytes):
        context.load_verify_locations(cadata=roots.decode("ascii", "ignore"))  # bundles have comments in UTF-8
    else:
        context.load_verify_locations(roots)


def refuse_password() -> str:
    """Raise OSError. This is OpenSSL's password callback, so that an encrypted key causes no prompt."""
    raise OSError("the key has a password: decrypt it first")


def load_key_file(context: ssl.SSLContext, chain: str | Path, key: str | Path | None) -> None:
    """Load the files of a certificate chain and its key, without a prompt. Raises OSError.

    An encrypted key loads if its password is empty, as in grpcio.
    """
    is_encrypted = False

    def empty_password() -> str:
        nonlocal is_encrypted
        is_encrypted = True
        return ""

    try:
        context.load_cert_chain(chain, key, password=empty_password)
    except OSError:
        if is_encrypted:
            refuse_password()
        raise


def why_unusable(error: OSError) -> str:
    """Return why a key or certificate has failed to load, with OpenSSL's reason. It never quotes their content."""
    import ssl  # noqa: PLC0415  # a restricted host may lack it

    if not isinstance(error, ssl.SSLError):
        return error.strerror or str(error)
    reason = "OpenSSL says " + re.sub(r" \(_ssl\.c:\d+\)", "", str(error))
    if _OTHER_KEY.search(reason):
        return f"the key belongs to another certificate ({reason})"
    if _UNREADABLE.search(reason):
        form = "whole, in UTF-8, without indentation, and with LF or CRLF as real line breaks"
        return f"no usable PEM ({reason}): it must be {form}"
    return reason


def load_key(context: ssl.SSLContext, chain: bytes, key: bytes) -> None:
    """Load a certificate chain and its unencrypted key, both PEM, from memory into a TLS context. Raises OSError.

    `ssl` can load them only by path. So they are passed through pipes, if the system gives pipes a path. Otherwise they
    are written to temporary files. In its file, the key is encrypted with a password that never leaves memory.
    """
    with ExitStack() as pipes:
        chain_path = pipes.enter_context(_piped(chain))
        key_path = pipes.enter_context(_piped(key))
        if chain_path and key_path:
            try:
                load_key_file(context, chain_path, key_path)
            except OSError as error:
                if error.errno != errno.ESPIPE:
                    raise
                _repeat_for_reason(context, chain, key)
            return
    _load_from_files(context, chain, key)


def _repeat_for_reason(context: ssl.SSLContext, chain: bytes, key: bytes) -> None:
    """Raise OpenSSL's error for a key that it has refused. After a pipe, `ssl` reports only a failed seek."""
    import ssl  # noqa: PLC0415  # a restricted host may lack it

    try:
        _load_from_files(context, chain, key)
    except ssl.SSLError:
        raise
    except OSError as error:
        raise OSError("OpenSSL refuses the key, and tells its reason only if there is a temporary folder") from error


@contextmanager
def _piped(data: bytes) -> Iterator[str | None]:
    """Write the data into a new pipe, and yield a path under /dev/fd from which it can be read.

    Yield None if this system has no such paths, or if the data does not fit into the pipe's buffer.
    """
    if IS_WINDOWS or not os.path.isdir("/dev/fd"):
        yield None
        return
    reader, writer = os.pipe()
    with open(reader, "rb", buffering=0):
        with open(writer, "wb", buffering=0) as pipe:
            if sys.platform != "win32":
                os.set_blocking(writer, False)
            is_whole = pipe.write(data) == len(data)
        path = f"/dev/fd/{reader}"
        yield path if is_whole and os.path.exists(path) else None


def _load_from_files(context: ssl.SSLContext, chain: bytes, key: bytes) -> None:
    import tempfile  # noqa: PLC0415  # few programs get here

    from orbit_lite._base.system.pem import encrypt_key  # noqa: PLC0415

    password = os.urandom(32).hex().encode()  # the module `secrets` would load hashlib into every client
    encrypted = encrypt_key(key, password, os.urandom(16))
    if not encrypted and _LOCKED_KEY.search(key):
        refuse_password()
    certificates = [block[0] for block in _CERTIFICATE.finditer(chain)]  # the chain's file may have the key, too
    with tempfile.TemporaryDirectory(prefix="orbit-", ignore_cleanup_errors=True) as folder:
        chain_path = Path(folder, "chain")
        chain_path.write_bytes(b"\n".join(certificates) + b"\n")
        key_path = Path(folder, "key")
        key_path.write_bytes(encrypted)
        context.load_cert_chain(chain_path, key_path, password)

"""Generates keys and signs certificates with the `openssl` program or the `cryptography` package.

Pure Python would leak the key through timing. All functions block for some milliseconds. Certificates are backdated by
an hour to allow for clock skew. A key reaches the program through a pipe, or in a file under a password that is
used once and never saved.
"""

from __future__ import annotations

import os
import secrets
import shutil
import subprocess
import tempfile
from datetime import UTC, datetime
from functools import cache, partial
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from orbit_lite._base.text import ip_of
from orbit_lite.errors import ConfigurationError, IoError, quote
from orbit_lite.security.certificates import Pair, Subject
from orbit_lite.security.cluster_file import blocks

BACKDATED: Final = 3600  # seconds
#: What to do on a machine that cannot sign.
SIGNING_ADVICE: Final = 'install the `openssl` program, or pip install "orbit-lite[security]"'
_LIMIT: Final = 30.0  # seconds for the program
_PASSWORD: Final = "ORBIT_KEY_PASSWORD"  # noqa: S105  # the environment variable that passes a password


def can_sign() -> bool:
    """Return whether this machine has a signing program or package."""
    return _openssl() is not None or find_spec("cryptography") is not None


@cache
def _openssl() -> str | None:
    return shutil.which("openssl")


def sign(subject: Subject, now: int, issuer: Pair | None = None, *, key: str = "") -> Pair:
    """Sign a certificate for a subject, and return the certificate with its key.

    Args:
        now: seconds since 1970.
        issuer: the signing CA. None makes a self-signed certificate.
        key: an existing key to certify, as PEM. If it is empty, a new key is generated.

    Raises:
        ConfigurationError: this machine cannot sign.
        IoError: the `openssl` program failed.
    """
    if (program := _openssl()) is not None:
        return _by_program(program, subject, now - BACKDATED, issuer, key)
    if find_spec("cryptography") is not None:
        from orbit_lite.security.signing.pyca import by_package  # noqa: PLC0415  # optional

        return by_package(subject, now - BACKDATED, issuer, key)
    raise ConfigurationError(f"this machine cannot sign certificates: {SIGNING_ADVICE}")


def with_password(key: str, *, before: str = "", after: str = "") -> str:
    """Decrypt a PEM private key with the password `before`, or encrypt it as PKCS #8 with the password `after`.

    Pass exactly one of the two passwords. The caller is responsible for choosing a strong password.

    Raises:
        ConfigurationError: this machine has no signing program or package.
        IoError: the `openssl` program failed.
    """
    if not can_sign():
        raise ConfigurationError(f"this machine cannot use a passphrase: {SIGNING_ADVICE}")
    if (program := _openssl()) is None:
        from orbit_lite.security.signing.pyca import convert_key  # noqa: PLC0415  # optional

        return convert_key(key, before, after)
    how = ("-v2", "aes-256-cbc", "-passout") if after else ("-nocrypt", "-passin")
    converted = _run(program, "pkcs8", "-topk8", *how, f"env:{_PASSWORD}", password=before + after, given=key + "\n")
    return blocks(converted, "ENCRYPTED PRIVATE KEY" if after else "PRIVATE KEY")[0]


# ---------------------------------------------------------------- the program

#: Without the second option, LibreSSL 3.3 (macOS) spells out the curve's parameters, and TLS refuses such a key.
_CURVE: Final = ("-pkeyopt", "ec_paramgen_curve:prime256v1", "-pkeyopt", "ec_param_enc:named_curve")

#: `openssl ca` is the only command that takes exact times in all versions, and LibreSSL has it, too.
_CONFIG = """
[req]
distinguished_name = subject
prompt = no
[subject]
CN = {name}
[ca]
default_ca = authority
[authority]
database = index.txt
serial = serial
new_certs_dir = .
default_md = sha256
policy = policy
unique_subject = no
email_in_dn = no
[policy]
commonName = supplied
[extensions]
subjectKeyIdentifier = hash
{extensions}
"""

_OF_AUTHORITY = """
basicConstraints = critical, CA:TRUE
keyUsage = critical, keyCertSign, cRLSign
"""

_OF_IDENTITY = """
basicConstraints = critical, CA:FALSE
keyUsage = critical, digitalSignature
authorityKeyIdentifier = keyid
extendedKeyUsage = {purposes}
subjectAltName = @names
[names]
URI.0 = {uri}
{hosts}
"""


def _by_program(program: str, subject: Subject, begins: int, issuer: Pair | None, key: str) -> Pair:
    with tempfile.TemporaryDirectory(prefix="orbit-") as name:  # only its owner may enter it
        folder = Path(name)
        _write(folder / "config", _CONFIG.format(name=subject.name, extensions=_extensions(subject)))
        _write(folder / "index.txt", "")
        _write(folder / "serial", f"{subject.serial:040x}\n")
        password, unlock = secrets.token_hex(32), ("-passin", f"env:{_PASSWORD}")
        run = partial(_run, program, folder=folder, password=password)
        request = ("req", "-new", "-config", "config", "-out", "request")
        if key:
            _write(folder / "key", with_password(key, after=password) + "\n")
            run(*request, "-key", "key", *unlock)
        else:
            key = blocks(run(*request, "-newkey", "ec", *_CURVE, "-nodes"), "PRIVATE KEY")[0]
        locked = with_password(issuer.key if issuer else key, after=password)
        _write(folder / "signer", f"{locked}\n{issuer.certificate if issuer else ''}")
        signer = ["-keyfile", "signer", *(("-cert", "signer") if issuer else ("-selfsign",))]
        times = ("-startdate", _moment(begins), "-enddate", _moment(subject.expires))
        options = ("-config", "config", "-extensions", "extensions", "-batch", "-notext", "-in", "request")
        return Pair(key, blocks(run("ca", *options, *times, *signer, *unlock), "CERTIFICATE")[0])


def _extensions(subject: Subject) -> str:
    if not subject.uri:
        return _OF_AUTHORITY
    purposes = "serverAuth, clientAuth" if subject.serves else "clientAuth"
    hosts = (f"{'IP' if ip_of(host) else 'DNS'}.{number} = {host}" for number, host in enumerate(subject.hosts))
    return _OF_IDENTITY.format(purposes=purposes, uri=subject.uri, hosts="\n".join(hosts))


def _moment(seconds: int) -> str:
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y%m%d%H%M%SZ")


def _write(path: Path, text: str) -> None:
    with open(path, "w", encoding="ascii", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
        file.write(text)


def _run(program: str, *arguments: str, password: str, folder: Path | None = None, given: str = "") -> str:
    """Run `openssl` with the text `given` as its standard input, and return its output. Raises IoError."""
    environ = {name: value for name, value in os.environ.items() if name != "OPENSSL_CONF"} | {_PASSWORD: password}
    try:
        done = subprocess.run(  # noqa: S603  # the arguments are our own; what comes from peers is in the files
            (program, *arguments),
            cwd=folder,
            env=environ,
            input=given.encode(),
            capture_output=True,
            timeout=_LIMIT,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise IoError(f"{program} {arguments[0]}: {error}") from error
    if done.returncode:
        words = " / ".join(done.stderr.decode(errors="replace").split("\n"))
        raise IoError(f"{program} {arguments[0]} failed: {quote(words, 500)}")
    return done.stdout.decode().replace("\r\n", "\n")

"""Finds the credentials for clusters that this user has founded or joined on this machine, through `bookmarks`."""

from __future__ import annotations

import hashlib
import logging
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from orbit_lite._base.runtime.host import ssl
from orbit_lite._base.system.sockets import connect
from orbit_lite._base.text import ip_of
from orbit_lite.errors import OrbitError
from orbit_lite.model import Role
from orbit_lite.node.security.bookmarks import bookmarks, folder
from orbit_lite.rpc import Endpoint
from orbit_lite.security.cluster_file import ClusterFile, header, read_private
from orbit_lite.security.credentials import ClusterCredentials, CredentialFiles

_log = logging.getLogger("orbit_lite.security")


_HERE: Final = "localhost"
#: Seconds for a local server's first byte.
_PATIENCE: Final = 2.0
#: The first byte of an alert and of a handshake (RFC 8446, section 5.1).
_TLS_RECORDS: Final = b"\x15", b"\x16"


def credentials_of(path: Path) -> tuple[ClusterFile | None, ClusterCredentials]:
    """Read a cluster file, and return its content and its credentials. Raises ConfigurationError, IoError.

    The content is None if the file is plain PEM from another CA: a key, its certificate, and the CA's certificate.
    """
    files, text = CredentialFiles(certificate=path, key=path, roots=path), read_private(path)
    if "PRIVATE KEY-----" in text and "identity" not in header(text):
        credentials = ClusterCredentials(files, None)
        credentials.for_client()  # raises now, and not at the first call
        return None, credentials
    file = ClusterFile.read(path)
    return file, ClusterCredentials(files, file.identity.cluster)


def remember(path: Path, url: str = "") -> None:
    """Record the path of a cluster file in the user's folder of bookmarks, where the command line looks for it.

    If that fails, the error is only logged, and the user has to pass `--cluster-file` to commands.

    Args:
        url: the URL of the node that owns the file. It is recorded too, because the file itself might not list
            this URL yet.
    """
    text = str(path.absolute())
    try:
        folder().mkdir(parents=True, exist_ok=True)
        name = hashlib.sha256(text.encode()).hexdigest()[:16]
        (folder() / name).write_text(f"{text}\n{url}", encoding="utf-8")
    except (OSError, RuntimeError) as error:  # RuntimeError: the user has no home
        _log.info("the command line will need --cluster-file %s: %s", text, error)


def known() -> Iterator[tuple[Path, ClusterFile]]:
    """Yield the cluster files on this machine that this user can read, newest first."""
    for path, url in bookmarks():
        try:
            file = ClusterFile.read(path)
        except OrbitError as error:
            _log.info("%s", error)
        else:
            yield path, replace(file, endpoints=tuple(dict.fromkeys(filter(None, (url, *file.endpoints)))))


def find(url: str) -> Path | None:
    """Return the path of a cluster file with credentials for the node at `url`, or None if this machine has none.

    If several files list that URL, these criteria decide, in this order: the certificate has not expired, it has
    the operator role, the file is that node's own, the file is the newest.

    Also return None if `url` is on this machine, and the server there does not speak TLS. The files then belong to
    an earlier node that had the same address.
    """
    wanted = _place(url)
    found = [(path, file) for path, file in known() if wanted in map(_place, file.endpoints)]
    if not found or (wanted[0] == _HERE and _answers_in_plain_text(url)):
        return None
    now = time.time()

    def rank(known: tuple[Path, ClusterFile]) -> tuple[bool, bool, bool]:
        _, file = known
        return file.expires < now, Role.OPERATOR not in file.identity.roles, _place(file.endpoints[0]) != wanted

    return min(found, key=rank)[0]


def nearby(url: str) -> tuple[Path | None, tuple[str, ...]]:
    """Return the path of the cluster file for the local node at `url`, and the URLs of that cluster's nodes.

    The URLs are collected from all cluster files on this machine that belong to the same cluster. If there is no
    cluster file for the node, return `(None, (url,))`.
    """
    path, files = find(url), dict(known())
    if path is None or path not in files:
        return None, (url,)
    same = (file.endpoints for file in files.values() if file.roots[0] in files[path].roots)
    return path, tuple(dict.fromkeys(endpoint for endpoints in same for endpoint in endpoints))


def _answers_in_plain_text(url: str) -> bool:
    """Begin a TLS handshake with a local server, and return whether the server's answer is something other than TLS.

    Return False if the server does not answer in time, or closes the connection.
    """
    endpoint, hello = Endpoint.parse(url), ssl.MemoryBIO()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    with suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), hello).do_handshake()
    try:
        with connect(endpoint.host or "", endpoint.port or 0, _PATIENCE) as connection:
            connection.sendall(hello.read())
            return connection.recv(1) not in (b"", *_TLS_RECORDS)
    except OSError:
        return False


def _place(url: str) -> tuple[str | None, int | None]:
    """Return the host and port of a URL, for comparing addresses.

    Every loopback address, such as 127.0.0.1 or ::1, is replaced by the same placeholder, so that they compare equal.
    """
    endpoint = Endpoint.parse(url)
    address = ip_of(endpoint.host or "")
    return _HERE if address is not None and address.is_loopback else endpoint.host, endpoint.port

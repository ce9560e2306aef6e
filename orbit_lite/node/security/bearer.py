"""Authenticates clients that present a token instead of a certificate: `authorization: Bearer …` in the metadata.

A file has a line for each client: its name, its roles, and its token. Lines that begin with `#` are comments.

    shop     client            k3Xw…
    backup   operator+client   9fQe…

Tokens are compared by their digests, so timing reveals nothing about them.
"""

from __future__ import annotations

import hashlib
import logging
from collections.abc import Callable
from pathlib import Path
from typing import Final, TypeAlias

from orbit_lite._base.text import trim
from orbit_lite.errors import ConfigurationError, OrbitError
from orbit_lite.model import Identity, Role
from orbit_lite.security.cluster_file import read_private

_log = logging.getLogger("orbit_lite.security")

#: Returns a token's identity, or None. It runs on each call, so it must not block.
Authenticate: TypeAlias = Callable[[str], Identity | None]

#: Shorter tokens can be guessed.
_SHORTEST: Final = 20


class TokenFile:
    """Maps bearer tokens to identities, from a file. Raises ConfigurationError or IoError if the file is unusable."""

    def __init__(self, path: Path, cluster: str) -> None:
        self._path = path
        self._cluster = cluster
        self._text = read_private(path)
        self._known = _parse(self._text, cluster, path)

    def __call__(self, token: str) -> Identity | None:
        """Return the identity that a token stands for, or None if the token is unknown."""
        return self._known.get(_digest(token))

    def refresh(self) -> None:
        """Read the file again if it has changed. If it cannot be used, keep the old tokens and log the reason."""
        try:
            text = read_private(self._path)
            if text != self._text:
                self._text = text
                self._known = _parse(text, self._cluster, self._path)
                _log.info("%d tokens are valid now", len(self._known))
        except OrbitError as error:
            _log.error("%s. The old tokens stay valid", error.message)

    def __repr__(self) -> str:
        return f"<TokenFile {self._path}>"


def _digest(token: str) -> bytes:
    return hashlib.sha256(token.encode("utf-8", "surrogatepass")).digest()


def _parse(text: str, cluster: str, path: Path) -> dict[bytes, Identity]:
    found = {}
    for number, line in enumerate(text.splitlines(), 1):
        words = trim(line).split()  # `cat` leaves each file's byte order mark
        if not words or words[0].startswith("#"):
            continue
        problem = f"{path}, line {number}"  # omit the line, which may contain a token
        if len(words) != 3:
            raise ConfigurationError(f"{problem}: must be NAME ROLE+ROLE TOKEN")
        name, roles, token = words
        if len(token) < _SHORTEST:
            raise ConfigurationError(f"{problem}: a token has at least {_SHORTEST} characters")
        if not {*roles.split("+")} <= {Role.CLIENT.value, Role.OPERATOR.value}:
            raise ConfigurationError(f"{problem}: with a token one can be client or operator; nodes need a certificate")
        found[_digest(token)] = Identity(cluster, name, frozenset(map(Role, roles.split("+"))))
    return found

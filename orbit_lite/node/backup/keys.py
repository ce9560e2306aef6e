"""Saves a cluster's keys with a backup, and finds them for a restore, so that existing certificates stay valid.

The keys are the CA with its private key, and the other CAs that the cluster trusts. Their text is JSON. With a
passphrase, PBKDF2 derives two secrets. The first is the password of the CA's key, which the signing tool encrypts as
PKCS #8. The second authenticates the whole text by HMAC.
"""

from __future__ import annotations

import hashlib
import hmac
import json
import os
import secrets
import unicodedata
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from orbit_lite.actors.store.data_dir import CLUSTER_FILE
from orbit_lite.errors import ConfigurationError, ParseError
from orbit_lite.model.formats import check_format
from orbit_lite.model.json import parse_json
from orbit_lite.node.backup.archive import is_archive
from orbit_lite.node.backup.past import Past
from orbit_lite.node.security.origin import Origin
from orbit_lite.node.security.record import SecurityRecord
from orbit_lite.raft import StoreCorrupt, StoreFailed, StoreLocked
from orbit_lite.security.authority import Authority
from orbit_lite.security.certificates import Pair
from orbit_lite.security.cluster_file import AUTHORITY_FILE, ClusterFile, read_private
from orbit_lite.security.signing.tools import with_password
from orbit_lite.security.tokens import fingerprint
from orbit_lite.storage.backup import Backup, is_backup

_FORMAT: Final = 1
_ROUNDS: Final = 600_000


@dataclass(frozen=True, slots=True)
class Keys:
    """A cluster's certificate authority with its private key, as a backup saves it.

    Attributes:
        roots: The trusted CAs as PEM, oldest first; empty if they are unknown.
        realm: The cluster's name in its certificates.
    """

    authority: Authority
    roots: tuple[str, ...] = field(default=(), repr=False)
    realm: str = ""

    @classmethod
    def of_node(cls, cluster_file: Path) -> Keys | None:
        """Read the keys beside a node's cluster file, or return None if the node has no CA.

        Raises IoError, ConfigurationError.
        """
        if (authority := Authority.read(cluster_file.with_name(AUTHORITY_FILE))) is None:
            return None
        if not cluster_file.exists():
            return cls(authority)
        file = ClusterFile.read(cluster_file)
        return cls(authority, file.roots, file.identity.cluster)

    def dump(self, passphrase: str | None) -> str:
        """Encode the keys as JSON. With a passphrase, the private key is encrypted. This blocks.

        Raises:
            ConfigurationError: This machine has no program or package that can encrypt the key.
            IoError: The `openssl` program has failed.
        """
        authority = self.authority
        document: dict[str, object] = {
            "format": _FORMAT,
            "realm": self.realm,
            "roots": self.roots,
            "expires": authority.expires,
            "chain": (authority.pair.certificate, *authority.cross),
            "key": authority.pair.key,
        }
        if passphrase is not None:
            salt = secrets.token_hex(16)
            password, secret = _derive(passphrase, salt, _ROUNDS)
            document |= {"key": with_password(authority.pair.key, after=password), "salt": salt, "rounds": _ROUNDS}
            document["hmac"] = _authenticate(document, secret)
        return json.dumps(document, indent=1) + "\n"

    @classmethod
    def parse(cls, text: str, passphrase: Callable[[], str]) -> Keys:
        """Decode the keys that `dump` has encoded. This blocks.

        Args:
            passphrase: Returns the passphrase. It is called only if the keys are protected by one.

        Raises:
            ConfigurationError: The text is damaged or has a newer format, or the passphrase is wrong.
        """
        try:
            document: Any = parse_json(text)
            check_format("the keys", document["format"], _FORMAT)
            key, (certificate, *cross) = document["key"], document["chain"]
            if "hmac" in document:
                wanted = document.pop("hmac")
                password, secret = _derive(passphrase(), document["salt"], document["rounds"])
                if not hmac.compare_digest(wanted, _authenticate(document, secret)):
                    raise ConfigurationError("the passphrase is not that of the keys")
                key = with_password(key, before=password)
            authority = Authority.parse(Authority(Pair(key, certificate), document["expires"], tuple(cross)).text)
            return cls(authority, tuple(document["roots"]), document["realm"])
        except ConfigurationError:
            raise
        except (ParseError, ValueError, LookupError, TypeError):
            raise ConfigurationError("these are no keys from `orbit-lite backup`, or they are damaged") from None


def _derive(passphrase: str, salt: str, rounds: int) -> tuple[str, bytes]:
    """Derive two secrets from a passphrase: the password of the CA's key, and the secret for the HMAC."""
    typed = unicodedata.normalize("NFC", passphrase).encode()
    derived = hashlib.pbkdf2_hmac("sha512", typed, salt.encode(), rounds)
    return derived[:32].hex(), derived[32:]


def _authenticate(document: dict[str, object], secret: bytes) -> str:
    return hmac.new(secret, json.dumps(document, sort_keys=True).encode(), "sha256").hexdigest()


def with_keys(origin: Origin, keys: Keys) -> Origin:
    """Return `origin` with its list of trusted CAs adjusted to the keys that the operator has supplied for a restore.

    `origin` lists the CAs that the old cluster is known to have trusted. `keys` has the private key of one CA, and its
    own list of trusted CAs.

    - If `origin` has the keys' CA, any older CA stays only if the keys trust it too. Newer CAs stay.
    - If the keys' CA is newer than all CAs in `origin`, the keys' list replaces that of `origin`.

    Raises:
        ConfigurationError: The cluster has replaced the keys' CA, or never had it. Such keys may have been stolen.
    """
    authority, digests = keys.authority, [fingerprint(root) for root in origin.roots]
    if authority.digest in digests:
        at = digests.index(authority.digest)
        trusted = set(map(fingerprint, keys.roots or origin.roots))
        roots = (*(root for root in origin.roots[:at] if fingerprint(root) in trusted), *origin.roots[at:])
    elif authority.digest in origin.withdrawn or authority.expires < origin.expires:
        raise ConfigurationError(
            f"the keys are of authority {authority.digest[:8]}, which the cluster has replaced or never had: take "
            "newer ones, or none (--without-keys, or no authority.pem in the data directory)"
        )
    else:
        roots = (
            *(root for root in keys.roots if fingerprint(root) != authority.digest),
            authority.pair.certificate,
        )
    return replace(
        origin, roots=roots, expires=max(origin.expires, authority.expires), realm=keys.realm or origin.realm
    )


class NoPassphrase(ConfigurationError):
    """The keys have a passphrase, and the command was given none."""


@dataclass(frozen=True, slots=True)
class KeySources:
    """The operator's options that tell a restore where to find the keys of the cluster's CA.

    Attributes:
        named: The path at which the operator says that the keys are, if any. It is a file of keys, a backup that was
            taken later, or the data directory of a Raft voter.
        without_keys: Whether to restore without keys.
        passphrase: Returns the passphrase of the keys, and is called only if they have one. It may raise NoPassphrase.
        warn: Called with a message if the certificate revocations cannot be read from `named`.
    """

    named: Path | None
    without_keys: bool
    passphrase: Callable[[], str]
    warn: Callable[[str], None]

    def find(self, backup: Backup, newer: Backup | None = None) -> tuple[Keys | None, list[SecurityRecord]]:
        """Find the keys of the cluster's CA, for restoring `backup`.

        These places are tried in order: the source that the operator has given in `named`, the `newer` backup, `backup`
        itself, and the key file beside the folder of a continuous backup.

        Returns:
            The first keys that are found, or None; and a list with what `named` knows of the cluster's CAs and
                certificates. The list is empty unless `named` is a backup or a data directory.
        """
        sources: list[Callable[[], Keys | None]] = []
        later: list[SecurityRecord] = []
        if (path := self.named) is not None:
            if os.path.isdir(path):
                sources.append(partial(Keys.of_node, path / CLUSTER_FILE))
                try:
                    later.append(Past.of_node(path).certificates)
                except (StoreCorrupt, StoreFailed, StoreLocked, ConfigurationError) as error:
                    self.warn(f"the revocations in {path} are not restored: {error.message}")
            elif not path.is_fifo() and is_backup(path):  # a pipe can be read only once
                with Backup(path) as other:
                    sources.append(partial(self._of_backup, path, other.keys))
                    later.append(Past.of_backup(other).certificates)
            else:
                sources.append(partial(self._in_file, path))
        if self.without_keys:
            return None, later
        sources += [partial(self._of_backup, one.path, one.keys) for one in (newer, backup) if one is not None]
        if is_archive(folder := backup.path.absolute().parent):
            sources.append(partial(self._of_backup, folder, ""))
        keys = next(filter(None, (source() for source in sources)), None)
        if keys is None and path is not None:
            raise ConfigurationError(f"{path} has no keys: name those of a voter, or add --without-keys")
        return keys, later

    def _in_file(self, path: Path) -> Keys:
        return Keys.parse(read_private(path), self.passphrase)

    def _of_backup(self, path: Path, text: str) -> Keys | None:
        if text:
            return Keys.parse(text, self.passphrase)
        return self._in_file(beside) if (beside := path.with_name(f"{path.name}.keys")).exists() else None

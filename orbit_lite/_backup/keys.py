"""The keys of a cluster as a backup keeps them: the CA with its key, and the CAs that were trusted beside it.

Their text is JSON. Under a passphrase, PBKDF2 derives two secrets. One is the password of the CA's key, which the
signing tool encrypts as PKCS #8. The other one authenticates the whole text by HMAC.
"""

from __future__ import annotations

import hashlib
import hmac
import json
import secrets
import unicodedata
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

from orbit_lite.errors import ConfigurationError, ParseError
from orbit_lite.model._formats import check_format
from orbit_lite.model.json import parse_json
from orbit_lite.security._origin import Origin
from orbit_lite.security._signing.tools import with_password
from orbit_lite.security.authority import Authority
from orbit_lite.security.certificates import Pair
from orbit_lite.security.cluster_file import ClusterFile
from orbit_lite.security.tokens import fingerprint

__all__ = ["AUTHORITY_FILE", "Keys", "with_keys"]

#: The file in a voter's `data_dir` with the CA.
AUTHORITY_FILE: Final = "authority.pem"

_FORMAT: Final = 1
_ROUNDS: Final = 600_000


@dataclass(frozen=True, slots=True)
class Keys:
    """roots: the trusted CAs as PEM, oldest first; empty: unknown. realm: the cluster's name in its certificates."""

    authority: Authority
    roots: tuple[str, ...] = field(default=(), repr=False)
    realm: str = ""

    @classmethod
    def of_node(cls, cluster_file: Path) -> Keys | None:
        """Read the keys beside a node's cluster file; None: it has no CA. Raises IoError, ConfigurationError."""
        if (authority := Authority.read(cluster_file.with_name(AUTHORITY_FILE))) is None:
            return None
        if not cluster_file.exists():
            return cls(authority)
        file = ClusterFile.read(cluster_file)
        return cls(authority, file.roots, file.identity.cluster)

    def dump(self, passphrase: str | None) -> str:
        """Return the text of the keys. Blocks; raises the errors of `sign`."""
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
        """Read what `dump` has returned. passphrase: called if one is needed. Blocks; raises ConfigurationError."""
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
    """Return the password of the key, and the secret of the HMAC."""
    typed = unicodedata.normalize("NFC", passphrase).encode()
    derived = hashlib.pbkdf2_hmac("sha512", typed, salt.encode(), rounds)
    return derived[:32].hex(), derived[32:]


def _authenticate(document: dict[str, object], secret: bytes) -> str:
    return hmac.new(secret, json.dumps(document, sort_keys=True).encode(), "sha256").hexdigest()


def with_keys(origin: Origin, keys: Keys) -> Origin:
    """Return the origin with the CAs that both sides trust, or with those of keys from a later rotation.

    Raises ConfigurationError if the cluster has stopped trusting the keys: they may have been stolen.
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

"""Decides whether a chain of certificates may end at an intermediate CA in a file of trusted CAs.

OpenSSL has one switch for that, for the whole file. With it, a chain ends at the first CA that the file has, so the
limits of the CAs above are not checked: their name constraints, path lengths and expiry.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from orbit_lite._base.runtime.host import ssl
from orbit_lite._base.system.tls import load_roots
from orbit_lite.security.certificates import common_names

_log = logging.getLogger("orbit_lite.security")


def context_with_roots(protocol: int, roots: Path | bytes) -> ssl.SSLContext:
    """Return a new context that has loaded a file of trusted CAs, or its content. Raises OSError.

    A cross-signed CA has two certificates. OpenSSL follows only the certificate that it has loaded first, even if the
    file lacks that certificate's issuer. So this function then loads the other certificate first.
    """
    context = ssl.SSLContext(protocol)
    load_roots(context, roots)
    authorities = context.get_ca_certs()
    subjects = {authority["subject"] for authority in authorities}
    dead_ends = {authority["subject"] for authority in authorities if authority["issuer"] not in subjects}
    preferred = [
        encoded
        for authority, encoded in zip(authorities, context.get_ca_certs(binary_form=True), strict=True)
        if authority["subject"] in dead_ends and authority["issuer"] in subjects
    ]
    if preferred:
        context = ssl.SSLContext(protocol)
        context.load_verify_locations(cadata=b"".join(preferred))
        load_roots(context, roots)
    return context


def may_end_at_intermediate(context: ssl.SSLContext, roots: Path | str) -> bool:
    """Return whether to set OpenSSL's switch, and warn if the limits of a CA then lapse.

    Args:
        context: has loaded the file, and no other CAs.
        roots: the file's path or another name, for the warning.
    """
    counts = context.cert_store_stats()
    if counts["x509"] != counts["x509_ca"]:
        return False  # as in a cluster file: its CAs are a certificate's chain, which nobody has chosen to trust
    authorities = context.get_ca_certs()
    issuers = {authority["issuer"] for authority in authorities if authority["issuer"] != authority["subject"]}
    superiors = [authority for authority in authorities if authority["subject"] in issuers]
    if not superiors:
        return True
    subjects = {authority["subject"] for authority in authorities}
    # A cross-signed CA has two certificates, and needs only the issuer of either.
    with_issuer = {authority["subject"] for authority in authorities if authority["issuer"] in subjects}
    rootless = [authority for authority in authorities if authority["subject"] not in with_issuer]
    if rootless:
        _log.warning(
            "%s has the CA %s without its root, so a chain may end at any CA in that file. The name constraints, path "
            "length and expiry of %s then do not count for the CAs below it in the file. To keep these limits, remove "
            "the lower CAs from the file, and let peers send them after their own certificates",
            roots,
            _names(rootless),
            _names(superiors),
        )
    return bool(rootless)


def _names(authorities: Iterable[Mapping[str, Any]]) -> str:
    return ", ".join(repr(next(iter(common_names(authority)), authority["subject"])) for authority in authorities)

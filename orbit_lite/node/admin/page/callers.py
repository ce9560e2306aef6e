"""Protects the admin port from other web pages in the operator's browser.

DNS rebinding lets a page reach this port under the page's own host name. So the Host header must be a name of this
node, or an IP address.
"""

from __future__ import annotations

from collections.abc import Container

from orbit_lite._base.text import ip_of


def is_our_name(host: str, names: Container[str]) -> bool:
    """Return whether a Host header is an IP address, localhost, or one of this node's names.

    Args:
        names: the node's host names, in lower case.
    """
    name = host.lower()
    if name.startswith("["):
        name, closed, _ = name[1:].partition("]")
        if not closed:
            return False
    else:
        name = name.partition(":")[0]
    name = name.removesuffix(".")
    return name == "localhost" or name.endswith(".localhost") or name in names or ip_of(name) is not None


def is_from_elsewhere(site: str, destination: str) -> bool:
    """Return whether another site's page makes the request. A visitor who follows a link does not count.

    Such a page could not read the answer, but it could use up the connections that others need.

    Args:
        site: the header Sec-Fetch-Site, or "".
        destination: the header Sec-Fetch-Dest, or "".
    """
    return site in ("cross-site", "same-site") and destination != "document"

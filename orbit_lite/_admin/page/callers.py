"""Protects the admin port from other web pages in the operator's browser.

DNS rebinding lets a page reach this port under the page's own host name. So the Host header must be a name of this
node, or an IP address.
"""

from __future__ import annotations

from collections.abc import Container

from orbit_lite._text import ip_of

__all__ = ["is_from_elsewhere", "is_our_name"]


def is_our_name(host: str, names: Container[str]) -> bool:
    """Return whether a Host header names this machine: by address, as localhost, or by one of its names.

    names: in lower case.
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
    """Return whether a page of another site makes the request, and not a visitor who follows its link.

    The page could not read the answer, but could hold the connections that others need.
    site, destination: the headers Sec-Fetch-Site and Sec-Fetch-Dest; "" if there are none.
    """
    return site in ("cross-site", "same-site") and destination != "document"

"""The version of a stored format. Readers check it first, so that they never take a newer format for damage."""

from __future__ import annotations

from orbit_lite.errors import ConfigurationError, OrbitError

__all__ = ["NEWER", "check_format"]

#: The end of every message about a format that this program does not know yet.
NEWER = "this release is too old for it: use a newer one"


def check_format(what: str, found: object, known: int, error: type[OrbitError] = ConfigurationError) -> None:
    """Raise `error` if the version that was found is above the known one, and ValueError if it is no version."""
    if type(found) is not int or found < 1:
        raise ValueError(f"{what} has no valid version")
    if found > known:
        raise error(f"{what} has format {found}, and this program knows up to {known}; {NEWER}")

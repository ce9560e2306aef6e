"""Recognises the error with which a node refuses a class that does not fit its saved actors; see `layouts`."""

from __future__ import annotations

from typing import Final

from orbit_lite.errors import ClusterError

#: In each refusal of a class, it ends the evidence. The advice follows.
REFUSED: Final = "so saved data may read as empty. "


def is_refused_class(error: BaseException) -> bool:
    """Return whether an error is such a refusal, which only a deploy or an operator ends."""
    return isinstance(error, ClusterError) and REFUSED in error.message

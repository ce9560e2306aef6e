"""The limits of calls, states and transactions."""

from __future__ import annotations

from typing import Final

#: Bytes of a transaction's id, in UTF-8.
LONGEST_ID: Final = 16 * 1024

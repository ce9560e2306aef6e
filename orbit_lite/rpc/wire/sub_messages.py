"""Refuse a request or a reply with so many sub-messages that decoding it could exhaust the memory."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import betterproto

from orbit_lite._base.caches import lru_cache
from orbit_lite.codec.binary import checking_decoder_of
from orbit_lite.codec.counting import harmless_size, has_too_many
from orbit_lite.rpc.wire.errors import ResourceExhausted
from orbit_lite.rpc.wire.serialization import Coded, decoder

#: A message may have one sub-message for each 8 bytes of `max_message_size`. The smallest real ones, such as a point
#: with two small coordinates, have about that size.
_BYTES_FOR_EACH = 8

#: The limit that the default of 16 MiB gives. These take up to 1 GB. A lower `max_message_size` does not lower it.
_LEAST_LIMIT = 2**21


@lru_cache(maxsize=4096)
def limited_decoder(message_type: Any, max_size: int) -> Callable[[bytes], object]:
    """Return a function like that of `decoder`, which also raises ResourceExhausted for too many sub-messages."""
    if isinstance(message_type, Coded) or not issubclass(message_type, betterproto.Message):
        return decoder(message_type)
    most = most_sub_messages(max_size)
    return checking_decoder_of(message_type, harmless_size(message_type, most), partial(_check, message_type, most))


def most_sub_messages(max_size: int) -> int:
    """Return the most sub-messages of a request or a reply."""
    return max(max_size // _BYTES_FOR_EACH, _LEAST_LIMIT)


def _check(cls: type, most: int, data: bytes) -> None:
    if has_too_many(cls, data, most):
        raise too_many_sub_messages(most)


def too_many_sub_messages(most: int) -> ResourceExhausted:
    """Return the error for a message with more than `most` sub-messages."""
    return ResourceExhausted(
        f"the message has more than the limit of {most} sub-messages (one for each {_BYTES_FOR_EACH} bytes of "
        "max_message_size); split it, or send a stream",
        retryable=False,
    )

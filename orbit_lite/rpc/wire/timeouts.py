"""The grpc-timeout header: convert seconds to text and back. Source: grpc/doc/PROTOCOL-HTTP2.md, `Timeout`."""

from __future__ import annotations

import math
from bisect import bisect

from orbit_lite.errors import ParseError, quote

#: Longest timeout in seconds, ten years. Longer ones are capped at this.
LONGEST = 10 * 365 * 86_400.0

_PER_SECOND = {"n": 1_000_000_000, "u": 1_000_000, "m": 1_000, "S": 1}
_SECONDS = {"M": 60.0, "H": 3600.0}
_MOST_DIGITS = 99_999_999
_UNITS = tuple(_PER_SECOND.items())
#: The lowest numbers with five to nine digits.
_DECADES = [10**exponent for exponent in range(4, 9)]
#: For each place among those: the step to which a number is rounded, so that four digits count.
_STEPS = [10**exponent for exponent in range(6)]


def encode_timeout(seconds: float) -> str:
    """Return a call's remaining time as the value of the header grpc-timeout.

    The value uses the smallest unit in which the number has at most eight digits. The number is rounded up to four
    significant digits, which changes it by less than a thousandth. Thanks to the rounding, calls with the same timeout
    get the same text, and so have equal header blocks.

    Raises ValueError if `seconds` is zero or less: such a call has failed already and must not be sent.
    """
    return round_timeout(seconds)[0]


def round_timeout(seconds: float) -> tuple[str, float, float]:
    """Return a timeout as the text of grpc-timeout, with the range of timeouts that have the same text.

    Returns:
        The text, the range's lower bound (exclusive), and its upper bound (inclusive), both in seconds.
    """
    if not seconds > 0:
        raise ValueError(f"timeout of {seconds} s: nothing is left to wait for")
    for unit, per_second in _UNITS:
        exact = seconds * per_second
        if exact > _MOST_DIGITS:
            continue
        count = math.ceil(exact)
        if count / per_second < seconds:  # float rounding made the product too small
            count += 1
        step = _STEPS[bisect(_DECADES, count)]
        count += -count % step
        if count <= _MOST_DIGITS:
            return f"{count}{unit}", (count - step) / per_second, count / per_second
    seconds = min(seconds, LONGEST)  # the smaller units cannot exceed it
    return f"{math.ceil(seconds / 60)}M", seconds, seconds


def decode_timeout(text: str) -> float:
    """Return the seconds of a grpc-timeout header, at most ten years.

    Raises ParseError unless the text is one to eight ASCII digits and one unit letter.
    """
    digits, unit = text[:-1], text[-1:]
    if not (len(digits) <= 8 and digits.isascii() and digits.isdigit() and (unit in _PER_SECOND or unit in _SECONDS)):
        raise ParseError(f"grpc-timeout {quote(text)!r}: must be one to eight digits and a unit of H, M, S, m, u, n")
    count = int(digits)
    return min(count * _SECONDS[unit], LONGEST) if unit in _SECONDS else count / _PER_SECOND[unit]

"""Which targets of a transaction message may have handled it, although they have answered with an error.

Orbit-RS's answers carry an error as text, which names only the error's kind. So a `ProposalLost` arrives as a
`ClusterError`, whose `executed` is NO by default. The missing fact travels beside the text, in the answer's trailing
metadata. That has one bit for each target of the request, from the low end of each byte. The bit is set if the target
has failed with an error whose `executed` is not NO. Every answer with a failure has that metadata. Other peers ignore
it, and send none.

The bits end with a zero byte. Those of 0.14.0 never do, and there a clear bit proves nothing: that release takes the
`executed` of any error that a handler has let pass.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from orbit_lite.errors import ConfigurationError, Executed, OrbitError
from orbit_lite.rpc import Cancelled, Metadata, current_call

DOUBTS_METADATA = "orbit-may-have-run-bin"


def send_doubts(failures: Sequence[OrbitError | None]) -> None:
    """Add the metadata to the answer of the call that is being served, if any target has failed.

    Args:
        failures: the error of each target, or None if the target has accepted the message.
    """
    bits = 0
    for position, failure in enumerate(failures):
        if failure is not None and failure.executed is not Executed.NO:
            bits |= 1 << position
    call = current_call()
    if call is not None and any(failure is not None for failure in failures):
        with suppress(Cancelled, ConfigurationError):  # nobody waits for an answer
            call.add_trailing_metadata({DOUBTS_METADATA: bits.to_bytes((bits.bit_length() + 7) // 8 + 1, "little")})


def may_have_run(trailers: Metadata, position: int) -> bool | None:
    """Return the bit of the target at `position` in an answer's trailing metadata, or None if that does not tell."""
    packed = trailers.get(DOUBTS_METADATA)
    if not isinstance(packed, bytes):
        return None
    place, shift = divmod(position, 8)
    if place < len(packed) and packed[place] >> shift & 1:
        return True
    return False if packed.endswith(b"\0") else None


class Doubts:
    """A sender's record of the targets that may have handled a broadcast, in any of its attempts.

    Args:
        count: the number of the request's targets.
    """

    def __init__(self, count: int) -> None:
        self._unrefused = [0] * count  # for each target, the attempts that it has not surely refused

    def begin_attempt(self) -> None:
        """Record an attempt. It may take effect, until an error or an answer says otherwise."""
        self._unrefused = [attempts + 1 for attempts in self._unrefused]

    def note_error(self, error: OrbitError) -> None:
        """Record that an attempt's call has failed."""
        if error.executed is Executed.NO:
            self._unrefused = [attempts - 1 for attempts in self._unrefused]

    def correct(self, refusals: Sequence[OrbitError | None]) -> None:
        """Record an attempt's answer, and turn each NO into MAYBE if its target may have handled any attempt.

        Args:
            refusals: each target's error in this attempt, or None if the answer has none.
        """
        for position, refusal in enumerate(refusals):
            if refusal is None or refusal.executed is not Executed.NO:
                continue
            self._unrefused[position] -= 1
            if self._unrefused[position]:
                refusal.executed = Executed.MAYBE

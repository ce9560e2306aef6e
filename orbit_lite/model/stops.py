"""The format of a *stop*: the entry in a scheduled call's row that keeps the call from being attempted again.

A *final* stop says that an attempt has failed after a change of another actor. A *provisional* stop is saved before an
attempt's first request that may make such a change. It stays only if the attempt is lost, as in a crash. For a while,
the next attempts then take the ids of their calls from the lost one. Later, when the callees may have forgotten those
ids, it counts as final.

A stop ends with the row, when the next time of a repeating call has come, or by an operator's retry.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

#: The key of the stop in `RecordedCall.made_calls`. Release 0.15.0 reads it too, and refuses a retry.
STOP: Final = "e3b0c44298fc1c14 stop"
#: Begins each stop. The node that makes scheduled calls knows a stop by this phrase in an error, so it never changes.
STOPPED: Final = "it may have changed other actors, so it is not retried"
#: The stop of a call whose row has only the results that release 0.15.0 has saved for its retries.
OLD_STOP: Final = f"{STOPPED}: it has failed under release 0.15.0"
_LOST_ATTEMPT: Final = re.compile(r" \[(@[0-9/]+) until ([0-9]+)\]\Z")


class Stop(NamedTuple):
    """Why a scheduled call is not attempted again.

    Attributes:
        reason: the text for the call's error; empty if there is no stop.
        attempt: the id of the attempt that has saved a provisional stop; empty for a final stop.
        until: the time in Unix milliseconds from which the stop holds.
    """

    reason: str = ""
    attempt: str = ""
    until: int = 0

    @classmethod
    def final(cls, problem: str) -> Stop:
        """Return the stop of an attempt that has failed with `problem`."""
        return cls(f"{STOPPED}: {problem}")

    @classmethod
    def provisional(cls, attempt: str, until: int) -> Stop:
        """Return the stop that the attempt with this id saves before its first request."""
        return cls(f"{STOPPED}: it was cut off, and could not run again in time", attempt, until)

    @classmethod
    def read(cls, made_calls: Mapping[str, str]) -> Stop:
        """Return the stop in a row. An empty entry is a stop that was lifted."""
        text = made_calls.get(STOP, OLD_STOP if made_calls else "")
        if text and not text.startswith(STOPPED):  # release 0.15.0 has saved it
            return cls.final(text)
        found = _LOST_ATTEMPT.search(text)
        return cls(text) if found is None else cls(text[: found.start()], found[1], int(found[2]))

    def write(self) -> dict[str, str]:
        """Return the entries that `read` takes."""
        return {STOP: f"{self.reason} [{self.attempt} until {self.until}]" if self.attempt else self.reason}


NO_STOP: Final = Stop()

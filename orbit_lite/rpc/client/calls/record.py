"""The record of one call's attempts: what the decision on a retry must know, and no error says. Without I/O."""

from __future__ import annotations

from math import inf
from typing import Protocol

from orbit_lite.rpc.client.assignment import Slot
from orbit_lite.rpc.endpoint import Endpoint


class Report(Protocol):
    """Tells an endpoint's breaker of one failed attempt."""

    def __call__(self, *, is_final: bool) -> None: ...


class Holdup:
    """What has kept one attempt from being sent. The code that raises the attempt's error fills this in.

    Attributes:
        redial_wait: the seconds that the attempt has waited for the next dial to begin.
        has_waited_in_queue: whether the attempt has used up its time in a queue, which a retry would join again.
        breaker_pause: for how many more seconds the breaker that has refused the attempt stays open; inf = unknown.
    """

    redial_wait = 0.0
    has_waited_in_queue = False
    breaker_pause = inf


class AttemptRecord:
    """What the failed attempts of one call have met.

    A breaker counts calls, and not attempts. So the record keeps the latest fault from the breaker until the retry is
    decided. The code that decides owns the record, and must end with `report_fault` or `forget_fault`.

    Attributes:
        holdup: what has kept the latest attempt from being sent, until the retry is decided.
    """

    holdup: Holdup | None = None
    _report: Report | None = None
    _failed_on: dict[Endpoint, Slot] | None = None  # made on first use, since most calls never fail

    def avoid(self, endpoint: Endpoint, slot: Slot) -> None:
        """Record that an attempt has failed on the connection `slot` to `endpoint`."""
        if self._failed_on is None:
            self._failed_on = {}
        self._failed_on[endpoint] = slot

    def avoided(self, endpoint: Endpoint) -> Slot | None:
        """Return the connection to `endpoint` on which the call has failed last, or None."""
        return None if self._failed_on is None else self._failed_on.get(endpoint)

    def note_headers(self, channel: object) -> None:
        """Hear that the attempt on `channel` has got response headers. Only a hedged call acts on that at once."""

    def keep_fault(self, report: Report) -> None:
        """Keep a failure. An earlier failure is reported now, since the program has gone on without a retry."""
        self.report_fault()
        self._report = report

    def report_fault(self, *, is_final: bool = True) -> None:
        """Count the failure against its endpoint.

        Args:
            is_final: False if the call goes on at another endpoint.
        """
        if self._report is not None:
            self._report(is_final=is_final)
            self._report = None

    def forget_fault(self) -> None:
        """Drop the failure, because the call is retried at the same endpoint."""
        self._report = None

    def hand_over(self, heir: AttemptRecord) -> None:
        """Move all that is recorded to `heir`, which goes on with the call."""
        heir.holdup = self.holdup
        heir._failed_on = self._failed_on
        heir._report = self._report
        self._report = None

"""Keep an attempt's failure from the circuit breaker until the retry is decided: the breaker counts calls."""

from __future__ import annotations

from typing import Protocol


class Report(Protocol):
    """Tells an endpoint's breaker of one failed attempt."""

    def __call__(self, *, is_final: bool) -> None: ...


class PendingFault:
    """The latest failed attempt of a call, if its breaker has not heard of it yet.

    The code that decides on the retry owns this object, and must end with `report_fault` or `forget_fault`.
    """

    _report: Report | None = None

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

    def pass_fault(self, heir: PendingFault) -> None:
        """Leave the failure to `heir`."""
        heir._report = self._report
        self._report = None

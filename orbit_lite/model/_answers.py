"""The stored answer of a call: the JSON text of its result, or a `Failure`."""

from __future__ import annotations

from typing import Final, NamedTuple

__all__ = ["Failure", "failure_in"]

#: Begins the text of a failure, and no JSON text.
_MARK: Final = "!"


class Failure(NamedTuple):
    """The answer of a call that has failed. raised: see `InvocationFailed.raised`; it has no line break."""

    message: str
    raised: str = ""

    def to_answer(self) -> str:
        """Return the text that is stored."""
        return f"{_MARK}{self.raised}\n{self.message}"


def failure_in(answer: str) -> Failure | None:
    """Return the failure that a stored answer stands for; None: it is a result."""
    if not answer.startswith(_MARK):
        return None
    raised, _, message = answer[len(_MARK) :].partition("\n")
    return Failure(message, raised)

"""The text of a traceback that is saved or sent: of bounded size, and without the values of variables.

A long traceback loses the middle of each stack. The outer frames name the application's line, and the inner ones the
cause, so both stay, for each exception of a chain or a group.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from itertools import dropwhile
from pathlib import PurePath
from traceback import StackSummary, TracebackException
from typing import Any, Final

from orbit_lite.errors import quote
from orbit_lite.telemetry.logs import redact

#: Characters of a traceback.
MAX_TRACEBACK: Final = 8_000
#: Characters of one frame, or of the text of one exception.
_MAX_PART: Final = 1_000
#: How many frames stay at each end of a stack. The first number with which the traceback fits counts.
_KEPT_FRAMES: Final = (25, 10, 5, 2, 1)
#: Stands for the middle of a traceback that has too many exceptions.
_GAP: Final = "\n  …\n"
#: The folder of this package.
_LIBRARY: Final = str(PurePath(__file__).parents[1]) + os.sep


class _ShortStack(StackSummary):
    """A stack summary that formats only its first and last `kept_frames` frames."""

    kept_frames = 0

    def format(self, **options: Any) -> list[str]:
        frames = super().format(**options)
        kept = self.kept_frames
        left_out = len(frames) - 2 * kept
        if left_out <= 1:
            return frames
        return [*frames[:kept], f"  … {left_out} more frames\n", *frames[-kept:]]


def traceback_text(error: BaseException, limit: int = MAX_TRACEBACK) -> str:
    """Return the traceback of an exception and its causes, shortened to at most `limit` characters.

    Each stack begins at its first frame outside orbit-lite: the library's frames before it are left out.
    """
    try:
        return _shortened(TracebackException.from_exception(error, lookup_lines=False, compact=True), limit)
    except Exception:  # noqa: BLE001  # a user's exception may raise on any access, and its failure must still be saved
        return quote(type(error).__name__)


def _shortened(summary: TracebackException, limit: int) -> str:
    stacks = []
    for exception in _exceptions_in(summary):
        stack = _ShortStack(dropwhile(lambda frame: frame.filename.startswith(_LIBRARY), exception.stack))
        exception.stack = stack
        stacks.append(stack)
    text = ""
    for kept_frames in _KEPT_FRAMES:
        for stack in stacks:
            stack.kept_frames = kept_frames
        text = "\n".join(map(_safe_part, summary.format()))
        if len(text) <= limit:
            return text
    half = (limit - len(_GAP)) // 2
    return text[:half] + _GAP + text[-half:]


def _exceptions_in(summary: TracebackException) -> Iterator[TracebackException]:
    unseen = [summary]
    while unseen:
        exception = unseen.pop()
        yield exception
        related = (exception.__cause__, exception.__context__, *(exception.exceptions or ()))
        unseen += [other for other in related if other is not None]


def _safe_part(part: str) -> str:
    """Return a frame or an exception's text without secrets, control characters, and its last line break."""
    text = part.removesuffix("\n")
    if len(text) > _MAX_PART:
        text = text[:_MAX_PART] + "…"
    return "\n".join(quote(line, MAX_TRACEBACK) for line in redact(text).split("\n"))

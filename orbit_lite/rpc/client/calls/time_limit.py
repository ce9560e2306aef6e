"""Let a `DeadlineExceeded` name the setting that has given its call the timeout."""

from __future__ import annotations

from time import monotonic
from typing import TypeAlias

from orbit_lite.rpc.wire.errors import DeadlineExceeded

OF_TRANSPORT = "A call that sets no timeout has the `request_timeout` of {:g} s."
OF_SERVICE_CONFIG = "The call's timeout of {:g} s is the `timeout` in the service config."

#: When a call began, the seconds that a setting allows it, and that setting's note. A plain tuple, for speed.
TimeLimit: TypeAlias = tuple[float, float, str]


def name_timeout(error: BaseException | None, limit: TimeLimit | None) -> None:
    """Add the setting's note to `error`, if the call has failed because that limit has expired."""
    if limit is None or not isinstance(error, DeadlineExceeded):
        return
    started, seconds, template = limit
    note = template.format(seconds)
    if monotonic() >= started + seconds and note not in getattr(error, "__notes__", ()):
        error.add_note(note)

"""Refuses a value that is too large for a run's row early, while the workflow or its caller can still get the error."""

from __future__ import annotations

from orbit_lite.actors.model.json_values import render_json
from orbit_lite.actors.model.limits import LARGEST_RUN_VALUE
from orbit_lite.actors.values.forms import Form
from orbit_lite.actors.workflows.replay.replay import Replay
from orbit_lite.errors import SerializationError


def check_size(text: str, what: str) -> str:
    """Return a JSON text unchanged, or raise SerializationError if it is too large for a run to save.

    Args:
        what: names the value in the error message.
    """
    if len(text) > LARGEST_RUN_VALUE // 4:  # a character has at most four bytes
        size = len(text.encode())
        if size > LARGEST_RUN_VALUE:
            raise SerializationError(f"{size:,} bytes in {what} are past the limit of {LARGEST_RUN_VALUE:,}")
    return text


def text_of(value: object, form: Form | None, what: str) -> str:
    """Return the JSON text of a value that a run is to save.

    Raises SerializationError if the value cannot be encoded, or is too large. `what` names the value in that error.
    """
    plain = value if form is None else form.dump(value, what)
    return check_size(render_json(plain, what), what)


def result_text(replay: Replay) -> str:
    """Return the JSON text of what a workflow has returned. Raises OrbitError if the run cannot save it."""
    return check_size(replay.method.write_result(replay.main.result(), render_json), "the result")

"""What an actor's code does to send events and drafts."""

from __future__ import annotations

import secrets
from contextvars import Context
from threading import get_ident

from orbit_lite._actors.state import BadState
from orbit_lite._actors.subscriptions.events import EVENTS, Head
from orbit_lite._actors.turns.frozen import refuse_change
from orbit_lite._actors.turns.writers import Turns, current_turn
from orbit_lite._values.arguments import render_json
from orbit_lite._values.forms import Form
from orbit_lite.errors import InvocationFailed, OverloadedError, SerializationError
from orbit_lite.model._limits import LARGEST_EVENT, LARGEST_IN_FLIGHT

__all__ = ["draft", "publish"]


def publish(turns: Turns, event: object, form: Form | None, keep: int) -> None:
    """Add an event to the running turn. form: that of the actor's events. Raises OrbitError."""
    if not turns.admit() or not turns.is_alive:
        refuse_change()
    if (turn := current_turn.get()) is not None and turn.turns is turns and turn.is_read_only:
        raise InvocationFailed.because("a read-only method cannot publish an event")
    try:
        text = render_json(event if form is None else form.dump(event, "the event"), "the event")
    except SerializationError as error:
        hint = "" if form is not None else f": declare its type, as in `@actor(…, events={type(event).__name__})`"
        raise BadState(error.message + hint) from error
    rows = turns.state.rows or turns.state.open_rows(())
    if rows.buffer.bytes_in_flight > LARGEST_IN_FLIGHT:
        raise OverloadedError("too many events wait to be saved: publish in a method, which waits for that")
    with rows.buffer.lock:
        rows.write(EVENTS, Head.of(rows.buffer.header(EVENTS)).append(text, secrets.token_hex(6), keep))


def draft(turns: Turns, value: object) -> None:
    """Send a draft to the present subscribers, from any thread. Raises OrbitError if it is no JSON, or too large."""
    try:
        text = render_json(value, "the draft")
    except SerializationError as error:
        raise BadState(error.message) from error
    if (size := len(text.encode())) > LARGEST_EVENT:
        raise InvocationFailed.because(f"{size:,} bytes in a draft are past the limit of {LARGEST_EVENT:,}")
    if (feed := turns.feed) is None or feed.is_closed:
        return
    if get_ident() == turns.thread:
        feed.draft(text)
    else:
        turns.host.loop.call_soon_threadsafe(feed.draft, text, context=Context())

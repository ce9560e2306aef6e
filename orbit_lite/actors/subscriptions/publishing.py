"""What an actor's own code sends to its subscribers: events, which are saved with its turn, and drafts."""

from __future__ import annotations

import secrets
from contextvars import Context
from threading import get_ident

from orbit_lite.actors.model.json_values import render_json
from orbit_lite.actors.model.limits import LARGEST_EVENT, LARGEST_IN_FLIGHT
from orbit_lite.actors.state import BadState
from orbit_lite.actors.subscriptions.events import EVENTS, Head, stamped
from orbit_lite.actors.subscriptions.feed import Feed
from orbit_lite.actors.turns.frozen import refuse_change
from orbit_lite.actors.turns.writers import Turns, current_turn
from orbit_lite.actors.values.forms import Form
from orbit_lite.errors import InvocationFailed, OverloadedError, SerializationError


def publish(turns: Turns, event: object, form: Form | None, keep: int) -> None:
    """Publish an event, which is saved and sent to subscribers when the running turn commits. Raises OrbitError.

    Args:
        turns: the turns of the publishing actor.
        event: the value to publish.
        form: converts the actor's events to JSON; None if they are JSON values already.
        keep: how many of its newest events the actor keeps at least.
    """
    if not turns.admit() or not turns.commits.is_alive:
        refuse_change()
    turn = current_turn.get()
    if turn is not None and turn.turns is turns and turn.is_read_only:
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
        text, tag = stamped(text, secrets.token_hex(6), "" if form is None else form.stamp())
        rows.write(EVENTS, Head.of(rows.buffer.header(EVENTS)).append(text, tag, keep))


def draft(turns: Turns, value: object) -> None:
    """Send a draft, a value that is not saved, to the actor's current subscribers. Any thread may call this.

    Raises OrbitError if the value is not a JSON value, or is too large.
    """
    try:
        text = render_json(value, "the draft")
    except SerializationError as error:
        raise BadState(error.message) from error
    size = len(text.encode())
    if size > LARGEST_EVENT:
        raise InvocationFailed.because(f"{size:,} bytes in a draft are past the limit of {LARGEST_EVENT:,}")
    feed = turns.commits.observer
    if not isinstance(feed, Feed) or feed.is_closed:
        return
    if get_ident() == turns.thread:
        feed.draft(text)
    else:
        turns.host.loop.call_soon_threadsafe(feed.draft, text, context=Context())


def open_feed(turns: Turns) -> Feed:
    """Return the feed that sends an active actor's updates to its subscribers, and create it on first use."""
    commits = turns.commits
    if not isinstance(commits.observer, Feed):
        commits.observer = Feed(turns.activation, turns.records, commits.last, commits.lose)
    return commits.observer

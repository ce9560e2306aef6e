"""Subscriptions: how results, events and drafts get from an actor to its subscribers."""

from orbit_lite import _lazy

_lazy.offer(__name__)  # clients need no `publishing`

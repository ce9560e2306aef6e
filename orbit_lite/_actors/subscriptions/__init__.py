"""Subscriptions: how results, events and drafts get from an actor to its subscribers."""

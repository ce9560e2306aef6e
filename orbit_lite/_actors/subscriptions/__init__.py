"""Subscriptions: how results, events and drafts get from an actor to its subscribers.

Events are rows of their actor, so they need nothing of a store, and commit with the turn that publishes them.
Subscribers are in neither the state nor the mailbox. One that lags or moves reads the rows, so it misses nothing and
delays nobody.
"""

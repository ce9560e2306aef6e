"""Subscriptions: how watched results, events and drafts get from an actor to its subscribers.

Events are rows of their actor, so they need no special support from a store, and commit with the turn that publishes
them. Subscribers are in neither the state nor the mailbox. A subscriber that lags or reconnects reads the rows, so it
misses nothing and delays nobody.
"""

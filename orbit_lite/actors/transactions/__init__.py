"""Transactions over durable actors: their locks, their coordinator, and their one commit in the replicated log."""

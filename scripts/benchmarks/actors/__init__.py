"""Scenarios of actors: calls, commits, collections, subscriptions and workflows."""

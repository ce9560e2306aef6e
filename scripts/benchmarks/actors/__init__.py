"""Scenarios of actors: calls, commits, collections, subscriptions and workflows."""

#: The steps of a measured run, for all contenders.
STEPS = 5

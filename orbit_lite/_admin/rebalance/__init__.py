"""Rebalancing: operators move actors to nodes that have joined."""

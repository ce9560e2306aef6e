"""Turns: what user code does to a durable actor is committed as a whole, or leaves nothing."""

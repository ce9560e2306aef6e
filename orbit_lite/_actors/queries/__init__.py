"""Indexes on the states of actors, and the queries that find actors by them."""

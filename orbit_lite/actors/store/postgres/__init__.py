"""Keeps the records of durable actors in a database that speaks PostgreSQL's protocol. Read store.py first."""

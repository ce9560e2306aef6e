"""The records of durable actors in a database that speaks PostgreSQL's protocol. store.py explains it."""

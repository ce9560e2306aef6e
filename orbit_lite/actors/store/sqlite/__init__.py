"""The SQLite file in which a member of Raft keeps the records of all durable actors."""

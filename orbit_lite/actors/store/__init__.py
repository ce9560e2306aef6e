"""Saves actors: the journal that batches their changes, the rules of a commit, and the SQLite and PostgreSQL stores.

A node keeps the records of its actors in memory, in the Raft log (`machine`, `sqlite`) or in PostgreSQL (`postgres`).
All three stores share the `journal` and the `rules`. tests/actors/store/test_contract.py says what each must do.

- With Raft, every member applies every entry. A reply waits for the log, not for the file of all records. A thread
  writes that file later, many changes at a time, and a restart applies the entries that the file lacks.
- With PostgreSQL, a node applies only its own entries, and sees no entries of other nodes. So the coordinator of a
  transaction tells the nodes of its actors that it has committed.

Scheduled calls, answers and prepared states keep tables or formats of their own, although rows could hold them. Earlier
releases read and write those formats during an upgrade, so rows would be a second format beside them.
"""

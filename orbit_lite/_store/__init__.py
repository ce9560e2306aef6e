"""Where actors are saved: the journal that joins their changes, the rules of a commit, SQLite and PostgreSQL.

A node keeps the records of its actors in memory, in the Raft log (`machine`, `sqlite`) or in PostgreSQL (`postgres`).
All three share the `journal` and the `rules`, and tests/store/test_contract.py says what each of them must do.

- With Raft, every member applies every entry. A reply waits for the log, not for the file of all records. A thread
  writes that file later, many changes at a time, and a restart applies the entries that it lacks.
- With PostgreSQL, a node applies only its own entries, and sees none of the others'. So the coordinator of a
  transaction tells the nodes of its actors that it has committed.

Scheduled calls, answers and prepared states keep tables or forms of their own, although rows could hold them. Earlier
releases read and write them during an upgrade, so rows would be a second form beside them.
"""

__all__: list[str] = []

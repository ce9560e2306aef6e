"""The keys of the directory in PostgreSQL. The directory itself is that of `directory.etcd`; this is its other `Store`.

The database keeps a numbered log of the changes of keys, and a table of leases (`tables`). Each node polls the log, and
has a copy of the keys in memory (`mirror`). A write is the next row of the log, and succeeds only if the writer's copy
has all rows before it. So every node sees every change, in the same order, as with a watch on etcd.

Each statement is a transaction of its own, and the session keeps nothing: no LISTEN, and no lock. So a pooler in
transaction mode works, and a frozen node blocks nobody.

The database runs no code by itself, so the nodes delete the keys of leases that have run out (`expiry`).

A failover may lose the end of the log. A node notices the new server, and lists the keys again. The directory's second
rule then applies, as after a restore of etcd: nodes that the listing lacks may run their actors for one more lease.
"""

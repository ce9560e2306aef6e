"""The directory on etcd or PostgreSQL, for clusters without disks, or of more nodes than one Raft group carries.

This package says "etcd" for either server. It sees only the protocol `Store`, which `directory.postgres` implements,
too.

A node's *registration* lasts from when it registers until it stops or loses its lease. The id of its lease in etcd
identifies the registration. In stored values and messages, and in the fields that mirror them, that id is named `life`.

etcd holds the members and the owners of 64 partitions, never actors. An actor belongs to the partition that its name
hashes to. The owner of the partition knows the actor's host, in memory only, and *grants* the actor to that host with
an epoch. Four rules keep each actor on one node:

1. A node runs actors for less than a lease after it last read its own key in etcd. Then its registration ends
   (`session`).
2. A registration whose key vanished without a goodbye (a last value with the status STOPPED) is a *suspect*, and keeps
   its actors for one more lease (`view`). So nothing depends on etcd's clock, or on why the key vanished. A node that
   has just listed the keys assumes that there are suspects.
3. A new owner grants nothing until each registration has reported its actors, or has ended (`tables.Table`).
4. A node reports only once it knows the new owner, and refuses grants of earlier owners from then on
   (`tables.Holdings`).

`view`, `assignment` and `tables` decide. `session` talks to etcd, `partitions` serves other nodes, and `directory`
serves this node, all through `ports`. docs/reference/etcd-keys.md describes the keys and values.
"""

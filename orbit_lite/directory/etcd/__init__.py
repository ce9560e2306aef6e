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

A node in another language keeps these rules as follows:

1. Check regularly, by a linearizable read, that your own key is unchanged. Each successful check lets you run actors
   for 90 % of your lease's duration, counted from when you sent the check. If no later check has succeeded by then,
   stop your actors, and register again with a new lease.
2. If another node's key vanishes, wait for that node's `lease_ms` before you take over its actors. You need not wait if
   the node had the status `stopped`, or names the vanished lease in the field `ended` of its new key.
3. After you list the keys, wait for the largest `longest_lease_ms`. You may stop waiting when a member reports its
   actors with `is_settled` set, for a later term than your listing had.
4. Report your actors only to a node that you have seen as the partition's owner in the key `owners`. Accept a grant
   only from the latest owner that you have seen.
5. Write `owners` only as the oldest node, in a transaction that compares `mod_revision`. While that key is missing or
   invalid, or has lower terms, use your last good copy.
6. If your watch breaks, list all keys again instead of resuming it, because etcd may have been restored from a backup.
7. With TLS, accept a request that names a lease only if the caller's certificate belongs to the node that holds it.
"""

"""A client for etcd's v3 API, in pure Python: keys, transactions, leases, locks and watches.

    async with Etcd("etcd://a:2379,b:2379,c:2379") as etcd:
        await etcd.put("config/colour", "blue")
        async with etcd.watch("config/", prefix=True) as watch:
            async for event in watch:
                print(event.key, event.value)

The client fails over between members, renews its token, and resumes watches. It needs no node.
"""

from __future__ import annotations

from orbit_lite.errors import LeaseExpired
from orbit_lite.etcd.client import Etcd
from orbit_lite.etcd.errors import Compacted
from orbit_lite.etcd.etcd_config import EtcdConfig
from orbit_lite.etcd.lease import Lease
from orbit_lite.etcd.lock import Lock
from orbit_lite.etcd.mirror import Mirror
from orbit_lite.etcd.txn import Condition, Delete, Get, Key, Operation, Put, TxnResult
from orbit_lite.etcd.values import Event, KeyValue, MemberStatus, Snapshot
from orbit_lite.etcd.watch import Watch

__all__ = [
    "Compacted",
    "Condition",
    "Delete",
    "Etcd",
    "EtcdConfig",
    "Event",
    "Get",
    "Key",
    "KeyValue",
    "Lease",
    "LeaseExpired",
    "Lock",
    "MemberStatus",
    "Mirror",
    "Operation",
    "Put",
    "Snapshot",
    "TxnResult",
    "Watch",
]

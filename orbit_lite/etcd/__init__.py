"""A client for etcd's v3 API, in pure Python: keys, transactions, leases, locks and watches.

    async with Etcd("etcd://a:2379,b:2379,c:2379") as etcd:
        await etcd.put("config/colour", "blue")
        async with etcd.watch("config/", prefix=True) as watch:
            async for event in watch:
                print(event.key, event.value)

The client fails over between members, renews its token, and resumes watches. It needs no node.
"""

from typing import TYPE_CHECKING

from orbit_lite._base import lazy as _lazy

if TYPE_CHECKING:
    from orbit_lite.errors import LeaseExpired as LeaseExpired
    from orbit_lite.etcd.client import Etcd as Etcd
    from orbit_lite.etcd.errors import Compacted as Compacted
    from orbit_lite.etcd.etcd_config import EtcdConfig as EtcdConfig
    from orbit_lite.etcd.lease import Lease as Lease
    from orbit_lite.etcd.lock import Lock as Lock
    from orbit_lite.etcd.mirror import Mirror as Mirror
    from orbit_lite.etcd.txn import Condition as Condition
    from orbit_lite.etcd.txn import Delete as Delete
    from orbit_lite.etcd.txn import Get as Get
    from orbit_lite.etcd.txn import Key as Key
    from orbit_lite.etcd.txn import Operation as Operation
    from orbit_lite.etcd.txn import Put as Put
    from orbit_lite.etcd.txn import TxnResult as TxnResult
    from orbit_lite.etcd.values import Event as Event
    from orbit_lite.etcd.values import KeyValue as KeyValue
    from orbit_lite.etcd.values import MemberStatus as MemberStatus
    from orbit_lite.etcd.values import Snapshot as Snapshot
    from orbit_lite.etcd.watch import Watch as Watch

_lazy.offer(__name__)

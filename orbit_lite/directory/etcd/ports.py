"""What the directory needs of its node, of other nodes and of etcd. The simulator implements all in memory."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Collection, Sequence
from typing import NamedTuple, Protocol

from orbit_lite.directory.etcd.keys import Entry, Owner
from orbit_lite.errors import OrbitError
from orbit_lite.model import AddressableReference, NodeId, NodeInfo

__all__ = ["Answer", "Host", "Page", "Peer", "Store"]


class Answer(NamedTuple):
    """An owner's answer.

    life: the actor's host, or the life that should ask to become it; 0: none yet. epoch: the grant, if the host is the
    asker. waits: why there is no host.
    """

    life: int = 0
    epoch: int = 0
    waits: str = ""


class Page(NamedTuple):
    """A part of a host's report. actors: (actor, epoch) pairs. is_settled: see `View.is_settled`."""

    actors: Sequence[tuple[str, int]]
    is_settled: bool


class Host(Protocol):
    """The node, as its directory sees it."""

    @property
    def info(self) -> NodeInfo: ...

    @property
    def storage(self) -> str:
        """Identifies where the node keeps durable state; empty: nowhere."""

    @property
    def waits(self) -> str:
        """Why the node may not be a member now; empty: it may."""

    async def active(self, addressable_type: str) -> Collection[AddressableReference]:
        """Return the actors of a type that run here."""
        ...

    async def give_way(self, left: float) -> None:
        """End the actors that have lost their epochs, within these seconds."""

    def forget(self, node_id: NodeId) -> None:
        """End the calls to a node that is gone."""

    def refuse_to_run(self, reason: OrbitError) -> None:
        """End the node, which can never be a member."""


class Peer(Protocol):
    """The directory of a node; see schema/orbit/lite/directory.proto. Calls have a time limit, and raise OrbitError."""

    async def locate(self, owner: Owner, actor: str, asker: int) -> Answer:
        """Return the host of an actor in a partition of this owner."""
        ...

    async def vacate(self, actor: str, epoch: int) -> None:
        """Forget the actor's host, if the actor still has this epoch."""
        ...

    def report(self, owner: Owner, partitions: Sequence[int], registration: int) -> AsyncGenerator[Page, None]:
        """Yield the actors that this life holds in the partitions of a new owner, in one page or more."""
        ...


class Store(Protocol):
    """The keys of one cluster, in etcd or PostgreSQL. tests/directory/etcd/test_store.py is the contract.

    Calls are linearizable, have a time limit, and raise OrbitError.
    """

    def follow(self) -> AsyncGenerator[tuple[Sequence[Entry], int], None]:
        """Yield all keys, then each batch of changes, with the revision that they lead to.

        Never resumes a broken stream, since etcd may have been restored meanwhile.
        """
        ...

    async def read(self, key: str) -> tuple[Entry | None, int]:
        """Return one key, and etcd's revision."""
        ...

    async def newest(self, known: int) -> int:
        """Return the highest revision of all keys, or `known` if none is higher."""
        ...

    async def swap(self, key: str, revision: int, value: bytes, lease: int = 0) -> int | None:
        """Write a key if it still has this revision (0: it is absent). Return its new revision, else None."""
        ...

    async def grant(self, seconds: int) -> int:
        """Return the id of a new lease."""
        ...

    async def renew(self, lease: int) -> bool:
        """Renew a lease. Return False if etcd no longer has it."""
        ...

    async def delete(self, key: str, lease: int) -> None:
        """Delete a key if it still has this lease."""
        ...

"""The keys and values in etcd, as docs/reference/etcd-keys.md describes them. Readers ignore unknown fields."""

from __future__ import annotations

import binascii
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from orbit_lite._base.caches import cached_property
from orbit_lite.directory.documents import LONGEST_LEASE_MS, dump, info_from_json, info_to_json, integer, text
from orbit_lite.errors import ConfigurationError, ParseError, quote
from orbit_lite.model import NodeId, NodeInfo
from orbit_lite.model.formats import check_format
from orbit_lite.model.json import parse_json

#: Each new owner asks every node, so this number bounds the calls after a mass failure: 64 N, where thousands of
#: partitions would cause N². An owner of one partition holds 16,000 of a million placements.
PARTITIONS: Final = 64
OWNERS: Final = "owners"
MEMBERS: Final = "members/"
#: An epoch is a term followed by this many bits of a counter. It fits a signed 64-bit integer until the year 2106.
COUNTER_BITS: Final = 31

#: The version of the values. Later ones say theirs in the field `format`.
_FORMAT = 1
_LARGEST_VALUE_BYTES = 65_536


def partition_of(actor: str) -> int:
    """Return the number of an actor's directory partition. `actor` is its name, such as `Account:s:alice`."""
    return binascii.crc32(actor.encode()) % PARTITIONS


def member_key(node_id: NodeId) -> str:
    """Return the key of a node, without the cluster's prefix."""
    return f"{MEMBERS}{node_id.namespace}:{node_id.key}"


@dataclass(frozen=True, slots=True)
class Member:
    """One registration of a node, as its key in etcd describes it.

    A registration lasts from when the node registers until it stops or loses its lease. A process that has lost its
    lease may register again.

    Attributes:
        life: the id of the registration, which is the id of its lease in etcd.
        incarnation: a number that grows with each start of the node's process.
        ended: the id of the process's previous registration; 0 if there is none. It tells other nodes that all actors
            of that registration have stopped, so that they need not wait for its lease to run out.
        storage: identifies where the node keeps durable state; empty if it keeps none.
        longest_lease: the longest lease duration, in seconds, among all nodes that may still be running actors, as far
            as this node knows.
    """

    info: NodeInfo
    life: int
    incarnation: int
    lease_duration: float
    ended: int = 0
    storage: str = ""
    longest_lease: float = 0.0

    @property
    def seniority(self) -> tuple[int, int]:
        """A sort key that puts the member with the oldest process first."""
        return self.incarnation, self.life

    def encode(self) -> bytes:
        """Return the value of the member's key. Raises ParseError if other nodes would refuse its size."""
        own = {
            "incarnation": self.incarnation,
            "lease_ms": round(self.lease_duration * 1000),
            "longest_lease_ms": round(self.longest_lease * 1000),
            "ended": f"{self.ended:x}",
            "storage": self.storage,
        }
        return _limited(dump(info_to_json(self.info) | own))


class Owner(NamedTuple):
    """The node that is responsible for one partition of the directory, and so tracks where its actors run.

    Attributes:
        life: the id of the owning node's registration in etcd.
        term: a number that grows with each change of owner. It is never below the Unix time, in seconds, at which the
            owner was assigned.
    """

    life: int
    term: int


NOBODY: Final = Owner(0, 0)


def encode_owners(owners: Sequence[Owner]) -> bytes:
    """Return the JSON that etcd's key `owners` stores: the owner of each partition."""
    return dump({"partitions": [{"life": f"{registration:x}", "term": term} for registration, term in owners]})


@dataclass(frozen=True)
class Entry:
    """One of the cluster's keys in etcd, with its value.

    Attributes:
        key: the key without the cluster's prefix.
        value: None if the key was deleted.
        revision: the revision of the key's last change.
        lease: the id of the lease to which the key is attached; 0 if there is none.
    """

    key: str
    value: bytes | None
    revision: int
    lease: int = 0

    @cached_property
    def content(self) -> Member | tuple[Owner, ...] | ParseError | ConfigurationError | None:
        """The key's value, parsed into a `Member` or into the owners of the directory's partitions.

        If the value is invalid, or has the format of a newer release, the error is returned instead of being raised.
        The result is None if the key was deleted, or is of an unknown kind.
        """
        if self.value is None or not (self.key == OWNERS or self.key.startswith(MEMBERS)):
            return None
        try:
            document = parse_json(_limited(self.value))
            check_format(f"the value of {quote(self.key)!r} in the directory", document.get("format", 1), _FORMAT)
            return _owners(document) if self.key == OWNERS else self._member(document)
        except ConfigurationError as error:
            return error
        except (ParseError, ValueError, TypeError, LookupError, AttributeError, RecursionError) as error:
            return ParseError(f"the value of {quote(self.key)!r} in the directory is invalid: {quote(repr(error))}")

    def _member(self, document: Any) -> Member:
        info = info_from_json(document)
        if member_key(info.id) != self.key or not self.lease:
            raise ParseError("it names another node, or has no lease")
        return Member(
            info,
            self.lease,
            integer(document, "incarnation"),
            integer(document, "lease_ms", 1, LONGEST_LEASE_MS) / 1000,
            int(text(document, "ended"), 16),
            text(document, "storage"),
            integer(document, "longest_lease_ms", 0, LONGEST_LEASE_MS) / 1000,
        )


def _owners(document: Any) -> tuple[Owner, ...]:
    if len(partitions := document["partitions"]) != PARTITIONS:
        raise ParseError(f"expected {PARTITIONS} partitions")
    most = (1 << 63 - COUNTER_BITS) - 1
    return tuple(Owner(int(text(owner, "life"), 16), integer(owner, "term", 1, most)) for owner in partitions)


def _limited(value: bytes) -> bytes:
    if len(value) > _LARGEST_VALUE_BYTES:
        raise ParseError(f"a value of the directory may have {_LARGEST_VALUE_BYTES} bytes, got {len(value)}")
    return value

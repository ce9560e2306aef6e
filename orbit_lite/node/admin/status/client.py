"""The client of `orbit.lite.NodeAdmin`."""

from __future__ import annotations

from typing import Any

from orbit_lite.actors import ActorView
from orbit_lite.converters import AddressableReferenceConverter
from orbit_lite.converters.forms import to_ms
from orbit_lite.converters.presence import each, fields
from orbit_lite.model import AddressableReference, NodeView, TransactionView
from orbit_lite.node.admin.status.reports import (
    ActorListing,
    ActorListingConverter,
    ActorReport,
    ActorReportConverter,
    Announcement,
    AnnounceRequestConverter,
    AnnounceResponseConverter,
    DrainSummary,
    NodeReport,
    NodeReportConverter,
    NodeViewConverter,
    TransactionListing,
    TransactionListingConverter,
    TransactionViewConverter,
)
from orbit_proto.orbit import lite

#: Seconds that the caller of a drain waits beyond the drain's own time limit.
DRAIN_MARGIN = 10.0
#: Seconds that the caller of a drain without a limit waits: it does not know the node's own limit.
DRAIN_LONGEST = 3600.0


class AdminClient:
    """The client of the gRPC service `orbit.lite.NodeAdmin`, for the node behind `channel`.

    Each method takes a `timeout` in seconds, where None means the channel's default. All methods raise OrbitError:
    Unimplemented if the peer is not an orbit-lite node, and ConversionError if its answer is incomplete or contradicts
    itself.
    """

    def __init__(self, channel: Any) -> None:
        self._stub = lite.NodeAdminStub(channel)

    async def status(self, *, timeout: float | None = None) -> NodeReport:
        """Return the node's identity and status."""
        return NodeReportConverter.from_proto(await self._stub.get_status(lite.GetStatusRequest(), timeout=timeout))

    async def nodes(self, *, timeout: float | None = None) -> tuple[NodeView, ...]:
        """Return the cluster as the node sees it, the node itself included."""
        answer = await self._stub.list_nodes(lite.ListNodesRequest(), timeout=timeout)
        return each(fields(answer), "nodes", NodeViewConverter.from_proto)

    async def actors(
        self, addressable_type: str | None = None, *, limit: int | None = None, timeout: float | None = None
    ) -> ActorListing:
        """Return the node's active actors of one type, or of all types. Without `limit`, the node's default applies."""
        request = lite.ListActorsRequest(addressable_type or "", limit or 0)
        return ActorListingConverter.from_proto(await self._stub.list_actors(request, timeout=timeout))

    async def view(self, reference: AddressableReference, *, timeout: float | None = None) -> ActorView | None:
        """Return what an actor is doing on the node, or None if it is not active there."""
        request = lite.ListActorsRequest(reference=AddressableReferenceConverter.to_proto(reference))
        answer = await self._stub.list_actors(request, timeout=timeout)
        return next(iter(ActorListingConverter.from_proto(answer).actors), None)

    async def actor(self, reference: AddressableReference, *, timeout: float | None = None) -> ActorReport:
        """Return a report on an actor: where it is active, its saved state, and its scheduled calls.

        Raises PermissionDenied if this client is on another machine, and the node does not allow that.
        """
        request = lite.GetActorRequest(AddressableReferenceConverter.to_proto(reference))
        return ActorReportConverter.from_proto(await self._stub.get_actor(request, timeout=timeout))

    async def find(
        self,
        addressable_type: str = "",
        prefix: str = "",
        *,
        limit: int | None = None,
        parked: bool = False,
        after: AddressableReference | None = None,
        timeout: float | None = None,
    ) -> tuple[AddressableReference, ...]:
        """Return actors of a type that have a saved state.

        Args:
            prefix: return only actors whose key begins with this text.
            parked: instead return the actors with scheduled calls that are no longer retried.
            after: the last actor of the previous page.
        """
        request = lite.FindActorsRequest(addressable_type, prefix, limit or 0, parked)
        if after is not None:
            request.after = AddressableReferenceConverter.to_proto(after)
        answer = await self._stub.find_actors(request, timeout=timeout)
        return each(fields(answer), "actors", AddressableReferenceConverter.from_proto)

    async def change_call(
        self, reference: AddressableReference, name: str, *, cancel: bool, timeout: float | None = None
    ) -> None:
        """Cancel the actor's scheduled call `name` if `cancel` is true, and otherwise retry that call now.

        Raises PermissionDenied if this client is on another machine, and the node does not allow that.
        """
        request = lite.ChangeCallRequest(AddressableReferenceConverter.to_proto(reference), name, cancel)
        await self._stub.change_call(request, timeout=timeout)

    async def transactions(
        self,
        id: str = "",
        *,
        limit: int | None = None,
        in_doubt: bool = False,
        resolved: bool = False,
        here: bool = False,
        timeout: float | None = None,
    ) -> TransactionListing:
        """Return a list of transactions, by default all that have not ended.

        Args:
            id: return only the transaction with this id.
            limit: the most transactions to return. None uses the node's own limit.
            in_doubt: return only the transactions that wait for a coordinator outside the cluster.
            resolved: return the transactions that operators have committed or aborted.
            here: return only the transactions in which the node itself takes part.
        """
        request = lite.ListTransactionsRequest(id, limit or 0, in_doubt, resolved, here)
        return TransactionListingConverter.from_proto(await self._stub.list_transactions(request, timeout=timeout))

    async def resolve(
        self, id: str, *, is_commit: bool, operator: str, reason: str, timeout: float | None = None
    ) -> TransactionView:
        """Commit or abort the transaction `id`, as an operator has decided.

        Raises PermissionDenied if this client is on another machine, and the node does not allow that.
        """
        request = lite.ResolveTransactionRequest(id, is_commit, operator, reason)
        return TransactionViewConverter.from_proto(await self._stub.resolve_transaction(request, timeout=timeout))

    async def drain(
        self, limit: float | None = None, *, stop: bool = False, timeout: float | None = None
    ) -> DrainSummary:
        """Tell the node to accept no new work and to finish its running calls, and wait until it has done so.

        Raises PermissionDenied if this client is on another machine, and the node does not allow that.

        Args:
            limit: the seconds that running calls get to finish. None uses the node's own limit.
            stop: stop the node afterwards.
            timeout: the seconds to wait for the answer. None waits as long as the drain may take.
        """
        if timeout is None:
            timeout = DRAIN_LONGEST if limit is None else limit + DRAIN_MARGIN
        request = lite.DrainRequest(0 if limit is None else max(1, to_ms(limit)), stop)
        answer = await self._stub.drain(request, timeout=timeout)
        return DrainSummary(answer.finished_calls, answer.cancelled_calls)

    async def identify(self, *, timeout: float | None = None) -> Announcement:
        """Ask the node who it is. Raises ClusterError when it belongs to another cluster."""
        answer = await self._stub.get_identity(lite.GetIdentityRequest(), timeout=timeout)
        return AnnounceResponseConverter.from_proto(answer)

    async def announce(self, announcement: Announcement, *, timeout: float | None = None) -> Announcement:
        """Send the calling node's identity to the node behind the channel, and return that node's identity.

        Raises ClusterError if the two nodes belong to different clusters.
        """
        answer = await self._stub.announce(AnnounceRequestConverter.to_proto(announcement), timeout=timeout)
        return AnnounceResponseConverter.from_proto(answer)

"""`orbit.lite.NodeAdmin`: operators see and drain a node through it, and nodes introduce themselves to each other.

The service only translates; the node itself is behind `Administration`.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from orbit_lite.actors.wire.participation import MAX_ID
from orbit_lite.codec import encode
from orbit_lite.converters import AddressableReferenceConverter
from orbit_lite.converters.presence import fields, optional, required, text
from orbit_lite.model import AddressableReference, NodeView
from orbit_lite.node.admin.status.administration import Administration
from orbit_lite.node.admin.status.reports import (
    ActorListing,
    ActorListingConverter,
    ActorReportConverter,
    AnnounceRequestConverter,
    AnnounceResponseConverter,
    NodeReportConverter,
    NodeViewConverter,
    TransactionListingConverter,
    TransactionViewConverter,
)
from orbit_lite.services.callers import refuse_remote
from orbit_proto.orbit import lite

#: Maximum length of an operator's reason, which stays in the log.
_LONGEST_REASON = 1_000


class NodeAdminService(lite.NodeAdminBase):
    """Implements the gRPC service `orbit.lite.NodeAdmin` on one node.

    Args:
        allow_remote: let callers on other machines make changes, and see the state of actors.
    """

    def __init__(self, administration: Administration, *, allow_remote: bool = False) -> None:
        self._administration = administration
        self._check_caller = partial(refuse_remote, allow=allow_remote)
        self._views: Sequence[NodeView] | None = None
        self._listing = lite.ListNodesResponse()

    async def get_status(self, get_status_request: lite.GetStatusRequest) -> lite.GetStatusResponse:
        """Return the node's identity and status."""
        return NodeReportConverter.to_proto(await self._administration.status())

    async def list_nodes(self, list_nodes_request: lite.ListNodesRequest) -> lite.ListNodesResponse:
        """Return the cluster's members as this node sees them. The encoded reply is cached until they change."""
        views = await self._administration.nodes()
        if views is not self._views:
            answer = lite.ListNodesResponse([NodeViewConverter.to_proto(view) for view in views])
            self._views, self._listing = views, lite.ListNodesResponse()
            self._listing._unknown_fields = encode(answer)  # the encoder copies these bytes
        return self._listing

    async def list_actors(self, list_actors_request: lite.ListActorsRequest) -> lite.ListActorsResponse:
        """Return the active actors of one type or of all."""
        request = list_actors_request
        if (reference := optional(fields(request), "reference", AddressableReferenceConverter.from_proto)) is not None:
            view = await self._administration.view(reference)
            listing = ActorListing((), 0) if view is None else ActorListing((view,), 1)
        else:
            listing = await self._administration.actors(request.addressable_type or None, request.limit or None)
        return ActorListingConverter.to_proto(listing)

    async def get_actor(self, get_actor_request: lite.GetActorRequest) -> lite.GetActorResponse:
        """Return what the cluster knows of an actor."""
        self._check_caller("see the state of actors")
        return ActorReportConverter.to_proto(await self._administration.actor(_reference(get_actor_request)))

    async def get_key_kind(self, get_key_kind_request: lite.GetKeyKindRequest) -> lite.GetKeyKindResponse:
        """Return the kind of key that an actor type declares."""
        kind = self._administration.key_kind(get_key_kind_request.addressable_type)
        return lite.GetKeyKindResponse("" if kind is None else kind.name.lower())

    async def find_actors(self, find_actors_request: lite.FindActorsRequest) -> lite.FindActorsResponse:
        """Return actors whose state the cluster keeps."""
        self._check_caller("search for actors")
        request = find_actors_request
        after = optional(fields(request), "after", AddressableReferenceConverter.from_proto)
        found = await self._administration.find(
            request.addressable_type, request.prefix, request.limit or None, parked=request.parked, after=after
        )
        return lite.FindActorsResponse([AddressableReferenceConverter.to_proto(actor) for actor in found])

    async def change_call(self, change_call_request: lite.ChangeCallRequest) -> lite.ChangeCallResponse:
        """Cancel a scheduled call, or retry it now."""
        self._check_caller("change scheduled calls")
        request = change_call_request
        await self._administration.change_call(_reference(request), request.name, cancel=request.cancel)
        return lite.ChangeCallResponse()

    async def list_transactions(
        self, list_transactions_request: lite.ListTransactionsRequest
    ) -> lite.ListTransactionsResponse:
        """Return transactions that have not ended, or those that the request names."""
        request = list_transactions_request
        listing = await self._administration.transactions(
            request.id,
            request.limit or None,
            in_doubt=request.in_doubt,
            resolved=request.resolved,
            here=request.here,
        )
        return TransactionListingConverter.to_proto(listing)

    async def resolve_transaction(
        self, resolve_transaction_request: lite.ResolveTransactionRequest
    ) -> lite.TransactionView:
        """Commit or abort a transaction by an operator's decision."""
        self._check_caller("resolve transactions")
        state = fields(resolve_transaction_request)
        view = await self._administration.resolve(
            text(state, "id", MAX_ID),
            is_commit=resolve_transaction_request.commit,
            operator=text(state, "operator", _LONGEST_REASON),
            reason=text(state, "reason", _LONGEST_REASON),
        )
        return TransactionViewConverter.to_proto(view)

    async def drain(self, drain_request: lite.DrainRequest) -> lite.DrainResponse:
        """Drain the node, and stop it if asked to. Raises PermissionDenied for callers from other machines."""
        self._check_caller("drain it")
        timeout = drain_request.timeout_ms / 1000 or None
        outcome = await self._administration.drain(timeout, stop=drain_request.stop)
        return lite.DrainResponse(outcome.finished_calls, outcome.cancelled_calls)

    async def announce(self, announce_request: lite.AnnounceRequest) -> lite.AnnounceResponse:
        """Register the calling node's identity, and reply with this node's own identity.

        A caller from another cluster is refused with FAILED_PRECONDITION.
        """
        ours = await self._administration.announce(AnnounceRequestConverter.from_proto(announce_request))
        return AnnounceResponseConverter.to_proto(ours)

    async def get_identity(self, get_identity_request: lite.GetIdentityRequest) -> lite.AnnounceResponse:
        """Return this node's identity."""
        return AnnounceResponseConverter.to_proto(self._administration.identity())


def _reference(request: lite.GetActorRequest | lite.ChangeCallRequest) -> AddressableReference:
    return required(fields(request), "reference", AddressableReferenceConverter.from_proto)

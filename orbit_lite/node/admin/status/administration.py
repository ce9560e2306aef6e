"""Answers the requests of operators and other nodes to the gRPC service NodeAdmin.

The node reads replicated state from its own log, even while the cluster has no quorum. It asks the other nodes where an
actor is active, and which actors their transactions have locked.
"""

from __future__ import annotations

import platform
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import replace
from itertools import chain
from typing import TypeVar

import orbit_lite
from orbit_lite._base.runtime.outcomes import gather
from orbit_lite.actors import ActorView
from orbit_lite.actors.admin.records import RecordsAdministration
from orbit_lite.actors.state import show_state
from orbit_lite.actors.store.prepared import committed_state
from orbit_lite.errors import ClusterError, ConfigurationError, OrbitError, quote
from orbit_lite.model import AddressableReference, KeyKind, NodeInfo, NodeStatus, NodeView, Resolution, TransactionView
from orbit_lite.node.admin.node import Node
from orbit_lite.node.admin.status.client import AdminClient
from orbit_lite.node.admin.status.reports import ActorListing, ActorReport, Announcement, NodeReport, TransactionListing
from orbit_lite.node.parts import DrainReport
from orbit_lite.rpc import current_call
from orbit_lite.services.callers import check_name
from orbit_lite.telemetry.logs import redact

#: Default and maximum number of actors in one listing.
DEFAULT_LIMIT = 100
LARGEST_LIMIT = 10_000
#: Seconds in which other nodes must answer.
_PATIENCE = 2.0

_Answer = TypeVar("_Answer")


class Administration:
    """Answers the NodeAdmin requests for a running node."""

    def __init__(self, node: Node, records: RecordsAdministration) -> None:
        self._node = node
        self._records = records

    async def status(self) -> NodeReport:
        """Return the node's current state."""
        node = self._node
        await self._node._ask_shards("report")
        return NodeReport(
            node=node.info,
            cluster_id=node.config.cluster_id,
            version=orbit_lite.__version__,
            python=f"{platform.python_implementation()} {platform.python_version()}",
            uptime=time.monotonic() - node.started_at,
            active_actors=node.actors.count(),
            in_flight_calls=node.in_flight,
            problems=node.readiness().problems,
            warnings=node._warnings(),
            samples=tuple(node.samples()),
        )

    async def nodes(self) -> Sequence[NodeView]:
        """Return all members of the cluster that the node knows, itself included."""
        return self._node.directory.members()

    async def actors(self, addressable_type: str | None, limit: int | None) -> ActorListing:
        """Return the node's active actors of one type, or of all types. Without `limit`, the node's default applies."""
        system = self._node.actors
        views = system.snapshot(addressable_type, _limited(limit))
        views += chain.from_iterable(
            await self._node._ask_shards("snapshot", addressable_type, _limited(limit) - len(views))
        )
        await self._node._ask_shards("report")
        return ActorListing(tuple(views[: _limited(limit)]), system.count(addressable_type))

    # ------------------------------------------------------------ one actor

    def key_kind(self, addressable_type: str) -> KeyKind | None:
        """Return the only kind of key that a type allows. None if it allows any kind, or is not hosted here."""
        return self._node.actors.registry._declared_kind(addressable_type)

    async def view(self, reference: AddressableReference) -> ActorView | None:
        """Return what an actor is doing on this node, or None if it is not active here."""
        return self._node.actors.view(reference) or next(
            filter(None, await self._node._ask_shards("view", reference)), None
        )

    async def actor(self, reference: AddressableReference) -> ActorReport:
        """Return what the cluster knows of an actor."""
        home, silent = str(self._node.info.id), tuple[str, ...]()
        if (view := await self.view(reference)) is None:
            views, silent = await self._ask_others(lambda node: node.view(reference, timeout=_PATIENCE))
            home, view = next(((home, view) for home, view in views if view is not None), ("", None))
        epoch, version, state = await self._records.record(reference) or (0, 0, None)
        state = committed_state(state)
        actor_type = self._node.actors.registry.get(reference.addressable_type)
        return ActorReport(
            view=view,
            home=home,
            silent=silent,
            version=version,
            epoch=epoch,
            state="" if state is None else show_state(state, None if actor_type is None else actor_type.state),
            state_bytes=len(state or b""),
            in_doubt=next((view.id for view in self._outside() if view.is_in_doubt and reference in view.actors), ""),
            calls=tuple(
                replace(call, problem=redact(call.problem))
                for call in await self._node.actors.transactions.records.recorded(reference)
            ),
        )

    async def find(
        self,
        addressable_type: str,
        prefix: str,
        limit: int | None,
        *,
        parked: bool,
        after: AddressableReference | None = None,
    ) -> Sequence[AddressableReference]:
        """Return actors of a type that have a saved state.

        Args:
            prefix: return only actors whose key begins with this text.
            parked: instead return the actors with scheduled calls that are no longer retried.
            after: the last actor of the previous page.
        """
        if parked:
            return await self._records.parked(_limited(limit))
        return await self._records.find(addressable_type, prefix, _limited(limit), after)

    async def change_call(self, reference: AddressableReference, name: str, *, cancel: bool) -> None:
        """Cancel a scheduled call, or retry it now."""
        change = self._records.cancel if cancel else self._records.retry
        await change(reference, name)

    # ------------------------------------------------------------ transactions

    async def transactions(
        self, id: str, limit: int | None, *, in_doubt: bool, resolved: bool, here: bool
    ) -> TransactionListing:
        """Return the open transactions, or those that the arguments select; see ListTransactionsRequest."""
        if resolved:
            return TransactionListing(await self._resolved(_limited(limit)))
        views, silent = {view.id: view for view in self._outside() if not here}, tuple[str, ...]()
        if not in_doubt:
            found = list(chain(self._node.actors.transactions.views(), *await self._node._ask_shards("transactions")))
            if not here:
                answers, silent = await self._ask_others(
                    lambda node: node.transactions(id, limit=LARGEST_LIMIT, here=True, timeout=_PATIENCE)
                )
                found += [view for _, listing in answers for view in listing.transactions]
            for view in found:
                views[view.id] = views[view.id].joined(view) if view.id in views else view
        chosen = [view for view in views.values() if id in ("", view.id) and (view.is_in_doubt or not in_doubt)]
        if id and not chosen and not here:
            chosen = await self._ended(id, (await self._resolutions()).get(id))
        chosen.sort(key=lambda view: view.since)
        return TransactionListing(tuple(chosen[: _limited(limit)]), silent)

    async def resolve(self, id: str, *, is_commit: bool, operator: str, reason: str) -> TransactionView:
        """Commit or abort a transaction by an operator's decision. Return its resulting state."""
        config = self._node.config
        if not config.raft and config.state is None:
            raise ConfigurationError("this node has no log to keep the decision in: start it with data_dir")
        two_phase, name = self._node.two_phase if config.raft else None, quote(id)
        listing = await self.transactions(id, None, in_doubt=False, resolved=False, here=False)
        if not listing.transactions:
            raise ClusterError(
                f"nothing is known of a transaction {name!r}; `orbit-lite tx list` shows those that wait"
            )
        view = listing.transactions[0]
        if two_phase is not None and view.is_in_doubt:
            await two_phase.resolve(id, is_commit=is_commit, operator=operator, reason=reason)
        elif not view.is_open or (two_phase is not None and id in two_phase.machine.begun):
            raise ClusterError(f"nobody has to decide: transaction {name} is {view.state}")
        elif is_commit:
            raise ClusterError(f"only its function can commit transaction {name}; --abort frees its actors")
        else:
            if two_phase is None:
                await self._records.write_down(Resolution(id, is_commit, operator, reason, time.time_ns() // 1_000_000))
            else:
                await two_phase.write_down(id, is_commit=False, operator=operator, reason=reason)
            if (await self._node.actors.transactions.settle(id)).is_committed:  # its function may run again
                raise ClusterError(f"transaction {name} has committed in the meantime")
        state = "committed" if is_commit else "aborted"
        resolution = (await self._resolutions() if two_phase is None else two_phase.machine.resolved).get(id)
        return replace(view, state=state, waiting=0, is_in_doubt=False, resolution=resolution)

    def _outside(self) -> Iterator[TransactionView]:
        """Yield the unfinished two-phase commits that involve participants outside this cluster."""
        if self._node.config.raft:
            yield from self._node.two_phase.views()

    async def _resolved(self, limit: int) -> tuple[TransactionView, ...]:
        """Return up to `limit` transactions that operators have committed or aborted, the latest decision first."""
        last = list((await self._resolutions()).values())[-limit:]
        return tuple([view for one in reversed(last) for view in await self._ended(one.id, one)])

    async def _resolutions(self) -> dict[str, Resolution]:
        in_records = {one.id: one for one in await self._records.resolutions()}
        return {**in_records, **self._node.two_phase.machine.resolved} if self._node.config.raft else in_records

    async def _ended(self, id: str, resolution: Resolution | None) -> list[TransactionView]:
        """Return a list with the view of a transaction that has ended, or an empty list if nothing is known of it."""
        outcome = await self._node.actors.transactions.records.recall(id)
        state = "" if outcome is None else "committed" if outcome.is_committed else "aborted"
        actors = tuple[AddressableReference, ...]()
        if not state and self._node.config.raft and (known := self._node.two_phase.machine.state(id)) is not None:
            state, actors = known[0].name.lower(), known[1]
        return [TransactionView(id, state, actors=actors, resolution=resolution)] if state or resolution else []

    async def _ask_others(
        self, question: Callable[[AdminClient], Awaitable[_Answer]]
    ) -> tuple[list[tuple[str, _Answer]], tuple[str, ...]]:
        """Call `question` with a client for each other node that has not stopped.

        Returns:
            Pairs of a node's id and its answer, and the ids of the nodes that did not answer.
        """
        answers, silent = list[tuple[str, _Answer]](), list[str]()

        async def ask(node: NodeInfo) -> None:
            try:
                answer = await question(AdminClient(self._node.pool.channel(node.url, retry=False)))
            except OrbitError:
                silent.append(str(node.id))
            else:
                answers.append((str(node.id), answer))

        members = self._node.directory.members()
        others = [view.node for view in members if not view.is_self and view.node.status is not NodeStatus.STOPPED]
        await gather(*map(ask, others))
        return answers, tuple(sorted(silent))

    # ------------------------------------------------------------ the node

    async def drain(self, timeout: float | None, *, stop: bool) -> DrainReport:
        """Accept no new work, and finish the running work.

        Do not wait for the call that asks for the drain: it is in flight itself.

        Args:
            timeout: the seconds that running work gets. None uses the node's own limit.
            stop: stop the node afterwards.
        """
        report = await self._node.drain(timeout, asked_by_call=True)
        if stop:
            self._node.request_stop()
        return report

    async def announce(self, announcement: Announcement) -> Announcement:
        """Register another node that introduces itself, and return this node's own identity in reply.

        Raises ClusterError if the other node belongs to another cluster.
        """
        node = self._node
        check_name(announcement.node.id)
        if announcement.cluster_id != node.config.cluster_id:
            raise ClusterError(
                f"node {announcement.node.id} belongs to cluster {quote(announcement.cluster_id)!r}, "
                f"this is {node.config.cluster_id!r}"
            )
        call = current_call()
        await node.take_in(announcement, host=(call.peer.host or "") if call is not None else "")
        return node.announcement()

    def identity(self) -> Announcement:
        """Return the identity with which this node introduces itself to other nodes."""
        return self._node.announcement()


def _limited(limit: int | None) -> int:
    return min(limit or DEFAULT_LIMIT, LARGEST_LIMIT)

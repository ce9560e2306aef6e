"""Operators' queries about the records of durable actors, and their commands for scheduled calls.

With Raft, queries read this node's replica, so they work even while the cluster has no majority.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import astuple
from functools import partial
from typing import NamedTuple

from orbit_lite.actors.admin.audit import AUDIT
from orbit_lite.actors.layouts import LAYOUTS
from orbit_lite.actors.runs.failure_flags import VERDICT, distrust_flags, is_failure_flag
from orbit_lite.actors.store.journal import Journal
from orbit_lite.actors.store.layers import Record, StoredSpace
from orbit_lite.actors.store.ports import Store
from orbit_lite.actors.store.rules import RecordsState
from orbit_lite.actors.wire.records import call_from_proto
from orbit_lite.actors.workflows.actions import operation_in
from orbit_lite.actors.workflows.deliveries import is_paused_run
from orbit_lite.errors import ClusterError, quote
from orbit_lite.model import AddressableReference, RecordedCall, Resolution, StringKey
from orbit_lite.model.actor_text import actor_from_text, actor_to_text
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.model.records import FAILED_RUN_DUE, SCHEDULE_DUE, Change, ChangeSet
from orbit_lite.model.rows import PAGE_ITEMS
from orbit_lite.model.stops import NO_STOP, STOPPED
from orbit_lite.telemetry import Sample
from orbit_lite.telemetry.logs import redact
from orbit_proto.orbit import lite

#: The kinds of keys, as `actor_to_text` writes them.
_KINDS = "ilns"
#: Nodes without Raft keep the operators' last decisions about transactions in this record, up to this many bytes.
_RESOLUTIONS = AddressableReference("TransactionResolutions", StringKey("all"))
_RESOLUTION_BYTES = 200_000
#: The parked calls that a count of them keeps, for the admin page.
_FIRST_PARKED = 8
#: The types of the records that nodes keep for themselves.
OWN_TYPES = frozenset({AUDIT, LAYOUTS, VERDICT.addressable_type, _RESOLUTIONS.addressable_type})


class Parked(NamedTuple):
    """The work that waits for an operator. The store keeps a paused run as a call that is no longer attempted, too.

    Attributes:
        first_calls: the first few of the parked calls, each with the actor that has scheduled it.
    """

    runs: int = 0
    calls: int = 0
    first_calls: Sequence[tuple[AddressableReference, RecordedCall]] = ()


class RecordsAdministration:
    """Answers operators' queries about saved actors and scheduled calls, and cancels or retries such calls."""

    def __init__(self, journal: Journal, store: Store) -> None:
        self._journal = journal
        self._store = store

    async def find(
        self, addressable_type: str, prefix: str, limit: int, after: AddressableReference | None = None
    ) -> list[AddressableReference]:
        """Return up to `limit` actors of a type that have a saved state, sorted.

        Args:
            prefix: return only actors whose key begins with this text.
            after: the last actor of the previous page.
        """
        found: list[str] = []
        first = "" if after is None else actor_to_text(after) + "\0"
        for kind in _KINDS:
            start = f"{addressable_type}:{kind}:{prefix}"
            found += await self._store.read(
                partial(RecordsState.names, start=max(start, first), end=_after(start), limit=limit)
            )
        return [actor_from_text(name) for name in found[:limit]]

    async def types(self) -> list[str]:
        """Return the sorted actor types that have saved actors, without the nodes' internal types."""
        types = [""]
        while names := await self._journal.types_after(types[-1], PAGE_ITEMS):
            types += names
        return sorted({*types[1:]} - OWN_TYPES)

    async def spaces(self, actor: AddressableReference) -> Mapping[str, StoredSpace]:
        """Return an actor's spaces by name. A space is a group of rows, such as one collection."""
        return await self._store.read(lambda state: state.rows.spaces(actor_to_text(actor)))

    async def record(self, actor: AddressableReference) -> Record | None:
        """Return an actor's epoch, version and state, or None if the store has no record of it.

        An actor has a record as soon as a node has claimed it in order to run it, even before it saves a state.
        """
        return await self._store.read(lambda state: state.record(actor_to_text(actor)))

    async def parked(self, limit: int) -> list[AddressableReference]:
        """Return up to `limit` actors with parked calls. A paused run is no such call."""
        most = limit
        while True:
            calls = await self._store.read(partial(RecordsState.parked, limit=most))
            names = list(dict.fromkeys(name for name, call in calls if not is_paused_run(call)))
            if len(names) >= limit or len(calls) < most:
                return [actor_from_text(name) for name in names[:limit]]
            most *= 4  # an actor may have many such calls

    async def retry_parked(self, limit: int) -> int:
        """Retry up to `limit` parked calls, but no paused run. Return how many were retried. Raises OrbitError."""
        retried = 0
        for actor in await self.parked(limit):
            for call in await self._store.read(partial(RecordsState.calls_of, actor=actor_to_text(actor))):
                if retried == limit:
                    return retried
                if not call.at_ms:
                    retried += await self.retry(actor, call.name, only_parked=True)
        return retried

    async def recorded(self, limit: int) -> list[tuple[AddressableReference, RecordedCall]]:
        """Return up to `limit` scheduled calls, each with the actor that scheduled it.

        Parked calls, which are no longer retried, come first. The calls that are due next follow.
        """
        calls = await self._store.read(lambda state: [*state.parked(limit), *state.due(limit)])
        return [(actor_from_text(name), _recorded(call)) for name, call in calls[:limit]]

    async def schedules(self, limit: int) -> list[tuple[AddressableReference, RecordedCall]]:
        """Return up to `limit` scheduled calls that stand for workflow schedules, each with its actor.

        Such a call, a *schedule flag*, never falls due. It only serves to find the schedule. The method `recorded`
        returns these calls too, but only after all ordinary calls, so they may not fit within that method's limit.
        """
        calls = await self._store.read(lambda state: state.calls_at(SCHEDULE_DUE, limit))
        return [(actor_from_text(name), _recorded(call)) for name, call in calls if call.method == WORKFLOW]

    async def count_parked(self, limit: int) -> Parked:
        """Count the paused runs and the parked calls, among the first `limit` calls that are no longer attempted."""
        stored = await self._store.read(lambda state: state.parked(limit))
        calls = [(name, call) for name, call in stored if not is_paused_run(call)]
        first = [(actor_from_text(name), _recorded(call)) for name, call in calls[:_FIRST_PARKED]]
        return Parked(len(stored) - len(calls), len(calls), first)

    async def count_failed(self, limit: int) -> int:
        """Return how many workflow runs have failed, up to `limit`.

        Each failed run has a *failure flag*: a scheduled call that never falls due, and only serves to find the run.
        This counts those flags. It skips the flags of runs that have expired, because release 0.2.0 left such flags
        behind.
        """
        calls = await self._store.read(lambda state: state.calls_at(FAILED_RUN_DUE, limit))
        flags = (json.loads(call.arguments) for _, call in calls if call.method == WORKFLOW)
        return sum(flag[0] == "expire" and flag[2] > self._journal.now() for flag in flags)

    async def types_with_due_runs(self) -> set[str]:
        """Return the actor types that have workflow runs which are about to be woken or recovered.

        A run is woken or recovered by a scheduled call. Only one page of scheduled calls is examined: those that are
        due first.
        """
        calls, _ = await self._store.read(lambda state: state.calls_after((1, 0), PAGE_ITEMS))
        return {
            actor_from_text(actor).addressable_type
            for actor, call in calls
            if call.method == WORKFLOW and call.target == actor and operation_in(call.arguments) in ("recover", "wake")
        }

    def count_recorded(self) -> tuple[int, int]:
        """Return how many scheduled calls there are, and how many of them are no longer retried."""
        counts = self._store.counts()
        return counts.calls, counts.parked

    async def cancel(self, actor: AddressableReference, name: str) -> None:
        """Drop a scheduled call, with all its repetitions. A running attempt continues. Raises OrbitError."""
        for call in await self._chosen(actor, name):
            await self._journal.update(lite.RecordedCallUpdate(number=call.number, is_cancelled=True))
            if is_failure_flag(call_from_proto(call)):
                await distrust_flags(self._journal)

    async def retry(self, actor: AddressableReference, name: str, *, only_parked: bool = False) -> bool:
        """Make an actor's scheduled call due now, and return whether that was done. Raises OrbitError.

        If that attempt fails, the call is retried in the same way as a newly scheduled call. No retry resumes a paused
        run.

        Args:
            only_parked: do nothing unless the call is parked, which means that it is no longer being retried.
        """
        is_retried = False
        for call in await self._chosen(actor, name):
            if only_parked and (call.at_ms or is_paused_run(call)):
                continue
            if is_paused_run(call):
                raise ClusterError(f"{quote(name)!r} stands for a paused run: `orbit-lite workflows resume` resumes it")
            if call.due_ms == FAILED_RUN_DUE and call.method == WORKFLOW:  # delivering a failure flag only removes it
                continue
            if STOPPED in call.problem:  # the operator has been told what a retry repeats
                await self._journal.save_stop(call.number, call.due_ms, NO_STOP)
            update = lite.RecordedCallUpdate(
                number=call.number,
                due_ms=call.due_ms,
                next_ms=call.next_ms,
                at_ms=self._journal.now(),
                attempts=call.attempts,  # keep counting: an attempt's id derives from its number
                problem=call.problem,
            )
            await self._journal.update(update)
            is_retried = True
        return is_retried

    async def _chosen(self, actor: AddressableReference, name: str) -> list[lite.RecordedCall]:
        calls = await self._store.read(lambda state: state.calls_of(actor_to_text(actor)))
        chosen = [call for call in calls if call.name == name]
        if not chosen:
            names = ", ".join(quote(call.name) for call in calls[:10]) or "none"
            raise ClusterError(f"{quote(str(actor))} has no scheduled call {quote(name)!r}; it has {names}")
        return chosen

    async def write_down(self, resolution: Resolution) -> None:
        """Save an operator's decision to commit or abort a transaction. Raises OrbitError."""
        claimed = await self._journal.claim(_RESOLUTIONS)
        older = claimed.state or b""
        if len(older) > _RESOLUTION_BYTES:
            older = older[-_RESOLUTION_BYTES:].partition(b"\n")[2]
        lines = older + json.dumps(astuple(resolution)).encode() + b"\n"
        change = Change(_RESOLUTIONS, claimed.epoch, claimed.version, claimed.version + 1, lines)
        await self._journal.commit(ChangeSet([change]))

    async def resolutions(self) -> list[Resolution]:
        """Return the operators' decisions about transactions that `write_down` has saved, the oldest first."""
        _, _, lines = await self.record(_RESOLUTIONS) or (0, 0, None)
        return [Resolution(*json.loads(line)) for line in (lines or b"").splitlines()]

    def samples(self) -> Iterator[Sample]:
        """Yield metrics on the stored records and this node's requests to the log."""
        counts = self._store.counts()
        late = 0 if counts.next_ms is None else max(0, self._journal.now() - counts.next_ms)
        yield Sample("orbit_actor_records", counts.records)
        yield Sample("orbit_actor_recorded_calls", counts.calls)
        yield Sample("orbit_actor_recorded_calls_parked", counts.parked)
        yield Sample("orbit_actor_recorded_calls_late_seconds", late / 1000)
        yield from self._journal.samples()


def _recorded(call: lite.RecordedCall) -> RecordedCall:
    return RecordedCall(call_from_proto(call), call.at_ms or None, call.attempts, redact(call.problem))


def _after(start: str) -> str:
    """Return an upper bound for all strings that begin with `start`."""
    return start + chr(0x10FFFF)

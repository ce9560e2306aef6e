"""Lets operators change saved data safely while the cluster runs. All their commands use this module.

An edit claims its actors as an activation does, and commits through the same journal. So it needs no special support
from a store, and no earlier activation can commit afterwards. `Fences` ends those activations.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple, Protocol, TypeAlias

from orbit_lite._base.system.shell import shell_word
from orbit_lite.actors.admin.audit import AUDIT, MOST_NAMED, audit_actor, audit_state, new_audit_record
from orbit_lite.actors.indexes.fields import shortened
from orbit_lite.actors.layouts import LAYOUTS, without_latest
from orbit_lite.actors.model.limits import LARGEST_STATE, transaction_problem
from orbit_lite.actors.runs.failure_flags import distrust_flags, lacks_failure_flag
from orbit_lite.actors.runs.layout import RUNS
from orbit_lite.actors.store.answers import RESTORED, RESTORED_LASTING
from orbit_lite.actors.store.journal import Journal
from orbit_lite.actors.store.keys import NONE
from orbit_lite.actors.store.ports import Store
from orbit_lite.actors.store.prepared import prepared_state
from orbit_lite.actors.store.rules import RecordsState
from orbit_lite.actors.system import ActorSystem
from orbit_lite.errors import ClusterError, CommitRefused, IndexNotReady, OrbitError, ParseError, quote
from orbit_lite.model import AddressableReference, LaterCall, NodeView
from orbit_lite.model.actor_text import actor_to_text
from orbit_lite.model.records import QUEUED_RUN_DUES, RUNNING_RUN_DUES, Change, ChangeSet
from orbit_lite.model.rows import IndexKey, SpaceChange
from orbit_proto.orbit import lite

#: Operators look for their commands in the log of the node.
_log = logging.getLogger("orbit_lite.node")

#: Seconds before each retry of a commit that was refused because of an activation or an unfinished index.
_PAUSES: Final = (0.0, 0.05, 0.1, 0.25, 0.5, 1.0, 2.0, 4.0, 8.0)


@dataclass(frozen=True, slots=True)
class Edit:
    """An operator's change to one actor.

    Attributes:
        state: the new state, in its stored form. None deletes the state and all rows.
        spaces: the changes to the actor's rows, by the name of their group (*space*), such as a collection.
        later: the scheduled calls to add.
        cancelled: the names of the scheduled calls to drop.
        is_whole: first drop all of the actor's rows and scheduled calls.
        read: the version that the actor's record must have; 0 means that there must be no record. None accepts any.
        least_version: the lowest version that the actor may have after the edit. An imported or renamed actor must not
            count from 1 again: the names of new scheduled calls are derived from the version, and could repeat the
            names of the calls that the actor brings along.
        index_keys: the keys under which the indexes list the new state. With None, `Editor.index_keys` computes them.
            It must load the state for that, so the edit fails if the state does not load.
        is_restore: the edit puts back an earlier copy of the actor. The saved answer of a call then no longer proves
            that the call's effects are still there.
    """

    actor: AddressableReference
    state: bytes | None
    spaces: Mapping[str, SpaceChange] = field(default_factory=dict)
    later: Sequence[LaterCall] = ()
    cancelled: Sequence[str] = ()
    is_whole: bool = False
    read: int | None = None
    least_version: int = 0
    index_keys: Sequence[IndexKey] | None = None
    is_restore: bool = False


_Revise: TypeAlias = Callable[[], Awaitable[Sequence[Edit]]]


def deletion_of(part: Change) -> Edit:
    """Return the edit that deletes an actor. Of a type's layouts, it keeps what a rollback needs."""
    is_layouts = part.actor.addressable_type == LAYOUTS
    return Edit(part.actor, without_latest(part.state) if is_layouts else None, is_whole=True)


@dataclass(slots=True)
class Session:
    """One command of an operator, which may consist of several commits.

    Attributes:
        audit: the command's audit record, as last committed.
    """

    editor: Editor
    audit: lite.AuditRecord

    async def commit(
        self, edits: Sequence[Edit], *, counts: bool | int = True, revise: _Revise | None = None
    ) -> list[int]:
        """Commit all edits or none, and return the actors' new versions. The size limits of a transaction apply.

        When this returns, no node serves the old states.

        Args:
            counts: whether the command's audit record includes these actors in its number of changed actors. If it is a
                number, only the actors of that many edits are included, from the first edit on.
            revise: returns edits that replace `edits`. They must have the same actors, order and `is_whole`. It is
                called once nobody else can change these actors. So it can compute edits from their saved data, even for
                busy actors, without that data becoming outdated before the commit.

        Raises:
            CommitRefused: an actor does not have the version in its `Edit.read`. Its subclasses UniqueViolation and
                IndexNotReady mean that a unique index has refused the edits.
            StateUnknown: the edits may have been made.
            OrbitError: nothing has changed.
        """
        if not edits:
            return []
        audit = replace(self.audit)
        if counted := edits if counts is True else edits[:counts]:
            audit.count += len(counted)
            audit.actors = [*audit.actors, *(str(edit.actor) for edit in counted[:MOST_NAMED])][:MOST_NAMED]
        if any(edit.actor.addressable_type == AUDIT for edit in edits):
            raise ParseError("audit records cannot be changed")
        try:
            versions = await self.editor._commit(edits, audit, revise)
            self.audit = audit
        finally:
            if any(map(_loses_failure_flags, edits)):
                await distrust_flags(self.editor.journal)
        return versions


def _loses_failure_flags(edit: Edit) -> bool:
    """Return whether an edit saves a failed or paused workflow run without also adding the run's failure flag.

    The failure flag is a scheduled call that never falls due. Listings find failed and paused runs by these flags, so
    they would miss a run that has none.
    """
    return RUNS in edit.spaces and lacks_failure_flag(edit.actor, edit.spaces[RUNS].rows.values(), edit.later)


class _Found(NamedTuple):
    """An actor's saved record, as the editor has read it after taking the actor over for an edit.

    Attributes:
        spaces: the names of the actor's groups of rows, such as its collections. Empty unless the edit deletes them.
        calls: the names of the actor's scheduled calls. Empty unless the edit deletes them.
    """

    epoch: int
    version: int
    state: bytes | None
    spaces: Sequence[str] = ()
    calls: Sequence[str] = ()


class Fences(Protocol):
    """Keeps active actors, on any node, from serving a state that an operator has replaced."""

    def around(self, actors: Sequence[str]) -> AbstractAsyncContextManager[list[int]]:
        """Pause these actors during a block, which fills the yielded list with their new epochs. Raises OrbitError.

        After the block, the activations with an older epoch end.
        """


class Editor:
    """Changes saved data on behalf of operators. The caller must check that the request comes from an operator.

    Args:
        actors: the actor system of this node.
        members: returns the members of the cluster.
    """

    def __init__(
        self,
        actors: ActorSystem,
        members: Callable[[], Sequence[NodeView]],
        fences: Fences,
        journal: Journal,
        store: Store,
    ) -> None:
        self.actors = actors
        self.members = members
        self._fences = fences
        self.registry = actors.registry
        self.journal = journal
        self.store = store

    @asynccontextmanager
    async def session(self, operator: str, action: str) -> AsyncIterator[Session]:
        """Begin an operator's command, and yield the session through which it commits.

        The first commit saves an audit record. The record counts as complete unless the block raises.

        Args:
            operator: the name of the operator, for the audit record.
            action: a description of the command for people. It must not contain any actor's state.
        """
        session = Session(self, new_audit_record(operator, action, self.journal.now()))
        try:
            yield session
            if session.audit.count:
                with suppress(OrbitError):  # the changes are made, and recorded
                    await self._try([_audit_edit(replace(session.audit, is_complete=True))], [])
        finally:
            if count := session.audit.count:
                _log.warning("operator %s has changed %d actors: %s", quote(operator), count, quote(action, 200))

    async def note(self, operator: str, action: str, actor: AddressableReference) -> None:
        """Save an audit record for a request that an operator is about to send to an actor. Raises OrbitError."""
        audit = new_audit_record(operator, action, self.journal.now())
        await self._try([_audit_edit(replace(audit, count=1, actors=[str(actor)], is_complete=True))], [])
        # An f-string, because the log suppresses repeats of one format string, and every action must be logged.
        _log.warning(f"operator {quote(operator)} asks {quote(str(actor))}: {quote(action, 200)}")

    def index_keys(self, actor_type: str, state: bytes) -> list[IndexKey]:
        """Compute the keys under which the indexes list a saved state. This uses the actor's class on this node.

        If this node lacks the class, return no keys. A node that has the class adds the actor to the indexes later.

        Raises:
            BadState: the state does not load.
            ClusterError: a newer version of the class has written the state.
        """
        if (indexes := self.registry._catalog.indexes.get(actor_type)) is None:
            return []
        loaded = indexes.states.load(state)
        keys = [(one, shortened(one.key_in(loaded))) for one in indexes.fields]
        return [IndexKey(one.index, key, one.is_unique and key != NONE) for one, key in keys]

    def hosted_types(self) -> set[str]:
        """Return the actor types that any member of the cluster hosts."""
        return {name for view in self.members() for name in view.node.capabilities.addressable_types}

    def wake_filler(self, actor_type: str) -> None:
        """Wake the background task that fills the indexes of an actor type, if this node has the type's class."""
        self.actors._queries.wake_filler(actor_type)

    async def _commit(self, edits: Sequence[Edit], audit: lite.AuditRecord, revise: _Revise | None) -> list[int]:
        names = [actor_to_text(edit.actor) for edit in edits]
        if len(set(names)) < len(names):
            raise ParseError("nothing has changed: one commit cannot change an actor twice")
        edits = [*map(self._with_keys, edits), _audit_edit(audit)]
        pauses = iter(_PAUSES)
        while True:
            try:
                async with self._fences.around(names) as epochs:
                    return (await self._try(edits, epochs, revise))[:-1]
            except CommitRefused as error:
                if not (error.retryable or isinstance(error, IndexNotReady)) or (pause := next(pauses, None)) is None:
                    raise
                for actor_type in {edit.actor.addressable_type for edit in edits}:
                    self.wake_filler(actor_type)
            await asyncio.sleep(pause)

    def _with_keys(self, edit: Edit) -> Edit:
        if (size := len(edit.state or b"")) > LARGEST_STATE:
            raise ParseError(f"the state has {size:,} bytes, which is past the limit of {LARGEST_STATE:,}")
        indexes = self.registry._catalog.indexes.get(edit.actor.addressable_type)
        if edit.state and indexes and indexes.fields and (state := indexes.lasting(edit.state)) != edit.state:
            edit = replace(edit, state=state, index_keys=None)
        if edit.state is None or edit.index_keys is not None:
            return edit
        return replace(edit, index_keys=self.index_keys(edit.actor.addressable_type, edit.state))

    async def _try(self, edits: Sequence[Edit], epochs: list[int], revise: _Revise | None = None) -> list[int]:
        """Make one attempt to claim the actors and commit the edits. Return the new versions.

        A claim takes an actor over from its node, and gives the actor a new epoch.

        Args:
            epochs: a list in which the caller receives the new epochs, even if the commit fails. It keeps its length:
                item `i` is overwritten with the epoch of the actor of `edits[i]`.
        """
        names = [actor_to_text(edit.actor) for edit in edits]
        await self.journal.read([])  # a node that has left consensus, or is shutting down, says so
        claimed = await self.journal._claim_all(names)
        epochs[:] = claimed[: len(epochs)]
        found = await self.store.read(lambda state: [_look(state, *pair) for pair in zip(names, edits, strict=True)])
        try:
            if revise is not None:
                edits = [*map(self._with_keys, await revise()), edits[-1]]
            changes = ChangeSet([_change(self.journal.now(), *one) for one in zip(edits, claimed, found, strict=True)])
            if problem := transaction_problem(changes):
                raise ParseError(f"nothing has changed: {problem}")
            if any(edit.is_restore for edit in edits):  # for the transactions whose actors are not known
                await self.journal.settle(RESTORED)
                await self.journal.settle(RESTORED_LASTING)
            await self.journal.commit(changes)
        except OrbitError:
            # A record that holds only a claim would stay for ever.
            unused = [Change(e.actor, n, 0, 1) for e, n, f in zip(edits, claimed, found, strict=True) if not f.version]
            commits = [self.journal.commit(ChangeSet([change])) for change in unused]
            await asyncio.gather(*commits, return_exceptions=True)
            raise
        return [change.version for change in changes.changes]


def _audit_edit(audit: lite.AuditRecord) -> Edit:
    return Edit(audit_actor(audit.id), audit_state(audit), index_keys=())


def _look(state: RecordsState, actor: str, edit: Edit) -> _Found:
    record = state.record(actor) or (0, 0, None)
    if not edit.is_whole:
        return _Found(*record)
    spaces = list(state.rows.spaces(actor)) if record[1] else []
    return _Found(*record, spaces, [call.name for call in state.calls_of(actor)])


def _change(now: int, edit: Edit, epoch: int, found: _Found) -> Change:
    """Convert an operator's edit of an actor to the `Change` that the journal commits.

    Raises:
        CommitRefused: the edit expects the actor's record to have the version `edit.read`, but it has another.
        ClusterError: the actor has prepared a two-phase commit, and still waits for the decision of a coordinator
            outside the cluster.
    """
    if (prepared := prepared_state(found.state)) is not None:
        raise ClusterError(
            f"nothing has changed: {quote(str(edit.actor))} waits for a transaction from outside the cluster; see "
            f"`orbit-lite tx show {shell_word(quote(prepared.transaction))}`"
        )
    if edit.read not in (None, found.version):
        problem = f"{quote(str(edit.actor))} has version {found.version} by now, not {edit.read}"
        raise CommitRefused(f"nothing has changed: {problem}", retryable=False)
    spaces = edit.spaces
    if found.spaces:
        cleared = {name: replace(space, is_cleared=True) for name, space in spaces.items()}
        spaces = dict.fromkeys(found.spaces, SpaceChange(is_cleared=True)) | cleared
    return Change(
        edit.actor,
        epoch,
        found.version,
        max(found.version + 1, edit.least_version),
        edit.state,
        answers={RESTORED: "null", RESTORED_LASTING: "null"} if edit.is_restore else {},
        # A queued run must tell its queue that it is back, or has another name. A running run has lost its execution.
        later=[
            replace(call, due=now) if call.due in QUEUED_RUN_DUES or call.due in RUNNING_RUN_DUES else call
            for call in edit.later
        ],
        cancelled=[*found.calls, *edit.cancelled],
        spaces={} if edit.state is None else spaces,
        index_keys=edit.index_keys or (),
    )

"""Renames an actor type while the cluster runs, by moving its saved data to the new name.

1. States and rows move; see `merging` for the actor of a schedule. No node hosts the old name, so an actor changes only
   if a run expires or is terminated. Such an actor moves in a later pass. Scheduled calls do not move yet, so that no
   call reaches an actor that has not moved, and creates it empty.
2. References move: the scheduled calls of the old actors, the calls of other actors to them, the parents of child runs,
   and the steps that have used a job. A reference may create another meanwhile, so this repeats until none is left.
3. The workflows that have paused because of the old name are resumed.

The remaining work follows from the data alone, so an interrupted rename continues when the command is repeated.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import compress
from typing import Final, NamedTuple

from orbit_lite._base.runtime.outcomes import gather
from orbit_lite.actors.admin.editor import Edit, Editor, Session
from orbit_lite.actors.admin.merging import ScheduleMerge
from orbit_lite.actors.admin.new_names import NewNames
from orbit_lite.actors.admin.saved import count_into, saved_actors, scan
from orbit_lite.actors.model.limits import LARGEST_ROWS, LONGEST_NAME, MOST_ROWS, rows_in
from orbit_lite.actors.runs.layout import RUNS, STEPS
from orbit_lite.actors.runs.reading import latest_rows
from orbit_lite.actors.state import UNFINISHED
from orbit_lite.actors.store.keys import NONE
from orbit_lite.actors.workflows.actions import Action
from orbit_lite.actors.workflows.stops import ask_by_node
from orbit_lite.errors import ClusterError, CommitRefused, OrbitError, ParseError, quote
from orbit_lite.model import AddressableReference, LaterCall, NodeStatus
from orbit_lite.model.records import Change
from orbit_lite.model.rows import GetRows, IndexKey, SavedActor, SpaceChange
from orbit_proto.orbit import lite

#: What one commit moves, roughly: actors or references, rows, and bytes.
_BATCH: Final = 250
_ROWS: Final = MOST_ROWS // 4
_BYTES: Final = LARGEST_ROWS // 4
_PASSES: Final = 8


class _Reference(NamedTuple):
    """A scheduled call, or the saved row of a workflow run or step, that still contains the old type name.

    Attributes:
        owner: the actor that has the call or the row.
        call: the scheduled call, or None for a row.
        run: the key of the row.
        space: which group of the actor's rows has the row: that of its runs, or that of their steps.
    """

    owner: AddressableReference
    call: LaterCall | None = None
    run: bytes = b""
    space: str = RUNS


@dataclass(slots=True)
class _Moving:
    """An actor that is being copied to the new type name. A large actor is read and copied in several parts.

    Attributes:
        first: the actor's first part, which has its state and version.
        spaces: the rows that have been read but not copied yet, by the name of their group, such as a collection.
        copied: the version of the new actor if some rows have been copied already, else None.
    """

    first: Change
    spaces: dict[str, SpaceChange] = field(default_factory=dict)
    copied: int | None = None
    #: The counts that the next commit adds to the rename's progress.
    uncounted: lite.RepairProgress = field(default_factory=lite.RepairProgress)


class Rename:
    """Renames an actor type in all saved data. Call `survey` to check that this is possible, and then `run`.

    The constructor raises ParseError if the new name is invalid.
    """

    def __init__(self, editor: Editor, old: str, new: str) -> None:
        if old == new or not 0 < len(new) <= LONGEST_NAME or ":" in new:
            raise ParseError(f"the new name must be another one, of 1 to {LONGEST_NAME} characters without ':'")
        self._records = editor.journal
        self._old = old
        self._new = new
        self._scan = partial(scan, editor)
        #: The indexes in which moved actors must not take the value of one that the new type has already.
        self._unique: set[str] = set()
        #: Whether this pass has skipped an actor that has changed.
        self._has_left_actors = False
        self._editor = editor
        self._names = NewNames(old, new)
        self._renamed = self._names.actor
        self._merges: list[ScheduleMerge] = []

    async def survey(self) -> AsyncGenerator[lite.RepairProgress]:
        """Check that the rename is possible, and count the data that it would move. This changes nothing.

        The running totals are yielded after each batch of actors. Raises OrbitError if nothing is saved under the old
        type name, or if the rename is not possible.
        """
        members = [view.node for view in self._editor.members() if view.node.status is not NodeStatus.STOPPED]
        if hosts := [str(node.id) for node in members if self._old in node.capabilities.addressable_types]:
            raise ClusterError(
                f"nothing has changed: {quote(self._old)} is still hosted by {', '.join(hosts)}, where each call would "
                "create an empty actor. Deploy the class under its new name first"
            )
        found, taken, has_references = lite.RepairProgress(), list[AddressableReference](), False
        async with aclosing(self._scan()) as batches:
            async for parts in batches:
                found.looked_at += sum(part.state is not None for part in parts)
                for part in parts:
                    self._names.note_steps(part)
                own = [part for part in parts if part.actor.addressable_type == self._old]
                count_into(found, [replace(part, later=()) for part in own])
                references = [one for part in parts for one in self._references(part)]
                found.calls += sum(one.call is not None for one in references)
                has_references |= bool(references)
                targets = [self._renamed(part.actor) for part in own if part.state is not None]
                occupied = [one.actor for one in await saved_actors(self._records, targets) if self._is_taken(one)]
                taken += await self._plan_merges(occupied)
                if any(part.actor.addressable_type == self._new for part in parts):
                    indexes = self._editor.registry._catalog.indexes.get(self._new)
                    self._unique = {one.index for one in indexes.fields if one.is_unique} if indexes else set()
                yield found
        if taken:
            raise self._in_the_way(taken)
        if not found.actors and not has_references:
            raise ClusterError(f"nothing is saved of the type {quote(self._old)}")

    async def _plan_merges(self, targets: Sequence[AddressableReference]) -> list[AddressableReference]:
        """Handle actors that exist under both the old and the new type name, by noting them for a later merge.

        Args:
            targets: those actors, under the new name.

        Returns:
            The targets that cannot be merged with their old actor; see `ScheduleMerge.is_possible`.
        """
        merges = [ScheduleMerge(self._editor, AddressableReference(self._old, new.key), new) for new in targets]
        are_possible = await gather(*(merge.is_possible() for merge in merges))
        self._merges += compress(merges, are_possible)
        return [target for target, is_possible in zip(targets, are_possible, strict=True) if not is_possible]

    def _is_taken(self, target: SavedActor) -> bool:
        return bool(target.version) and target.state != UNFINISHED

    def _in_the_way(self, taken: Sequence[AddressableReference]) -> ClusterError:
        names = ", ".join(quote(str(actor)) for actor in taken[:5])
        more = f" and {len(taken) - 5:,} more" if len(taken) > 5 else ""
        return ClusterError(
            f"both types have saved data for {names}{more}: compare them with `orbit-lite actors show`, delete the "
            "wrong one of each pair, and rename again"
        )

    async def run(self, session: Session) -> AsyncGenerator[lite.RepairProgress]:
        """Move all saved data of the actor type from its old name to its new name, and yield progress reports.

        Call `survey` first, which checks that the rename is possible. Raises OrbitError.
        """
        done = lite.RepairProgress()
        for merge in self._merges:
            await merge.run(session)
            done.actors += 1
            done.runs += merge.open_runs
        for _ in range(_PASSES):
            self._has_left_actors = False
            async with aclosing(self._move_actors(session, done)) as steps:
                async for _ in steps:
                    yield done
            if not self._has_left_actors:
                break
        else:
            raise ClusterError(f"actors of {quote(self._old)} keep changing, so not all have moved: rename again")
        for _ in range(_PASSES):
            has_found = False
            paused = []
            async with aclosing(self._scan()) as batches:
                async for parts in batches:
                    references = [one for part in parts for one in self._references(part)]
                    has_found |= bool(references)
                    paused += [(part.actor, run_id) for part in parts for run_id in self._names.paused_users(part)]
                    for start in range(0, len(references), _BATCH):
                        done.calls += await self._move_references(session, references[start : start + _BATCH])
                    yield done
            if not has_found:
                for start in range(0, len(paused), _BATCH):
                    await gather(*(self._resume(*run) for run in paused[start : start + _BATCH]))
                return
        raise ClusterError(
            f"actors keep scheduling calls to {quote(self._old)}: deploy the new name in their code, too"
        )

    async def _resume(self, actor: AddressableReference, run_id: str) -> None:
        with suppress(OrbitError):  # it stays paused, which `doctor` reports
            await ask_by_node(self._editor.actors, actor, Action.RESUME, run_id)()

    # ------------------------------------------------------------ states and rows

    async def _move_actors(self, session: Session, done: lite.RepairProgress) -> AsyncGenerator[None]:
        batch, rows, size = list[_Moving](), 0, 0
        async with aclosing(self._scan([self._old])) as batches:
            async for parts in batches:
                for part in parts:
                    if part.state is None and not part.spaces:
                        continue
                    if len(batch) >= _BATCH or rows >= _ROWS or size >= _BYTES:
                        await self._move(session, batch, done, is_last_whole=part.state is not None)
                        yield None
                        batch, rows, size = [] if part.state is not None else batch[-1:], 0, 0
                    if part.state is not None:
                        batch.append(_Moving(part))
                    spaces = batch[-1].spaces
                    for name, space in part.spaces.items():
                        earlier = spaces.get(name, space)  # it has header and floor
                        spaces[name] = replace(earlier, rows={**earlier.rows, **space.rows})
                    more_rows, more_bytes = rows_in([part])
                    rows, size = rows + more_rows, size + more_bytes + len(part.state or b"")
                    count_into(batch[-1].uncounted, [replace(part, later=())])
        await self._move(session, batch, done, is_last_whole=True)
        yield None

    async def _move(
        self, session: Session, batch: Sequence[_Moving], done: lite.RepairProgress, *, is_last_whole: bool
    ) -> None:
        """Move a batch of actors to the new name, and skip the actors that have changed since they were read.

        Args:
            done: the progress, to which the moved actors are added.
            is_last_whole: False if more rows of the batch's last actor follow.
        """
        partial_actor = None if is_last_whole else batch[-1]
        refusal = None
        while True:
            sources = await saved_actors(self._records, [moving.first.actor for moving in batch])
            are_same = [source.version == moving.first.version for moving, source in zip(batch, sources, strict=True)]
            if not all(are_same):
                self._has_left_actors = True
            elif refusal is not None:
                raise refusal
            batch = list(compress(batch, are_same))
            try:
                await self._commit_move(session, batch, list(compress(sources, are_same)), partial_actor)
                break
            except CommitRefused as error:
                refusal = error
        for moving in batch:
            done.actors += moving.uncounted.actors
            done.rows += moving.uncounted.rows
            done.runs += moving.uncounted.runs
            moving.uncounted = lite.RepairProgress()

    async def _commit_move(
        self, session: Session, batch: Sequence[_Moving], sources: Sequence[SavedActor], partial_actor: _Moving | None
    ) -> None:
        """Create the batch's actors under the new name, and delete them under the old name, in one commit.

        Args:
            sources: the current records of the old actors.
            partial_actor: a large actor in the batch whose rows have not all been read yet, or None. This commit copies
                only the rows that have been read, and does not delete the actor under its old name.
        """
        targets = await saved_actors(self._records, [self._renamed(one.first.actor) for one in batch])
        if taken := [target.actor for target in targets if self._is_taken(target)]:
            raise self._in_the_way(taken)
        gone, made = list[Edit](), list[Edit]()
        for moving, source, target in zip(batch, sources, targets, strict=True):
            is_whole = moving is not partial_actor
            if is_whole:
                gone.append(Edit(source.actor, None, read=moving.first.version))
            keys = [
                IndexKey(name, key, is_whole and name in self._unique and key not in (None, NONE))
                for name, key, *_ in source.index_keys
            ]
            edit = Edit(
                target.actor,
                moving.first.state if is_whole else UNFINISHED,
                moving.spaces,
                is_whole=moving.copied is None and bool(target.version),  # an earlier command has stopped at it
                read=target.version if moving.copied is None else moving.copied,
                least_version=moving.first.version + 1,
                index_keys=keys,
            )
            made.append(edit)
        versions = await session.commit([*gone, *made], counts=len(gone))
        if batch and batch[-1] is partial_actor:
            batch[-1].spaces, batch[-1].copied = {}, versions[-1]

    # ------------------------------------------------------------ references

    def _references(self, part: Change) -> Iterator[_Reference]:
        for call in part.later:
            if part.actor.addressable_type == self._old or self._names.call(call) != call:
                yield _Reference(part.actor, call)
        for space in (RUNS, STEPS):
            for key, data in part.spaces[space].rows.items() if space in part.spaces else ():
                if self._names.row(space, key, data) is not None:
                    yield _Reference(self._renamed(part.actor), None, key, space)

    async def _move_references(self, session: Session, references: Sequence[_Reference]) -> int:
        """Put the new type name into these scheduled calls and rows. Return how many calls have moved.

        A scheduled call is moved by replacing it with a new call, which has a new number. An attempt at the old call
        may still be under way, and then both calls could take effect. To prevent that, the commit also claims the actor
        that the call goes to, so that this actor's current activation can no longer commit.
        """
        owners = [self._renamed(one.owner) for one in references]
        others = [actor for one in references if one.call for actor in (one.owner, self._renamed(one.call.target))]
        actors = list(dict.fromkeys([*owners, *others]))
        moved = list[LaterCall]()
        try:
            await session.commit(
                [Edit(actor, None) for actor in actors],
                counts=False if session.audit.count else len({*owners}),
                revise=partial(self._edits, actors, references, moved),
            )
        except ParseError:  # their states are too large for one commit
            if len(references) == 1:
                raise
            half = len(references) // 2
            return sum([await self._move_references(session, some) for some in (references[:half], references[half:])])
        return len(moved)

    async def _edits(
        self, actors: Sequence[AddressableReference], references: Sequence[_Reference], moved: list[LaterCall]
    ) -> list[Edit]:
        """Return the edits that replace the old type name with the new name in some scheduled calls and saved rows.

        Args:
            references: the calls and rows to change. Those that no longer exist are skipped.
            moved: an output list, which is filled with the scheduled calls that the edits replace.
        """
        moved.clear()
        edits = {
            one.actor: Edit(
                one.actor, one.state if one.version else None, index_keys=[IndexKey(*key[:2]) for key in one.index_keys]
            )
            for one in await saved_actors(self._records, actors)
        }
        owners = list({actor for one in references if one.call for actor in (one.owner, self._renamed(one.owner))})
        # Concurrent reads share their round trips to a database.
        recorded = zip(owners, await gather(*map(self._records.recorded, owners)), strict=True)
        calls = {actor: {one.call.name: one.call for one in found} for actor, found in recorded}
        new_rows = await gather(*map(self._new_row, references))
        for (owner, seen, run, space), row in zip(references, new_rows, strict=True):
            if seen is None:
                if row is not None:
                    rows = edits[owner].spaces.get(space, SpaceChange()).rows
                    edits[owner] = replace(
                        edits[owner], spaces={**edits[owner].spaces, space: SpaceChange({**rows, run: row})}
                    )
            elif (call := calls[owner].get(seen.name)) is not None and call.target == seen.target:
                if (heir := self._renamed(owner)) != owner:
                    edits[owner] = replace(edits[owner], cancelled=[*edits[owner].cancelled, call.name])
                if heir == owner or call.name not in calls[heir]:  # else the moved actor has replaced it
                    edits[heir] = replace(edits[heir], later=[*edits[heir].later, self._names.call(call)])
                moved.append(call)
        return list(edits.values())

    async def _new_row(self, reference: _Reference) -> bytes | None:
        """Return the row that `reference` points to, rewritten with the new type name.

        Return None if `reference` is a scheduled call, or if the row no longer has the old name.
        """
        if reference.call is not None:
            return None
        question = partial(GetRows, space=reference.space, keys=[reference.run])
        page = await latest_rows(self._records, reference.owner, question)
        return self._names.row(reference.space, *page.rows[0]) if page.rows else None

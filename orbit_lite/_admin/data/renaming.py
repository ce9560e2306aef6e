"""Gives the actors of a type another type name, while the cluster runs.

1. States and rows move. No node hosts the old name, so they do not change meanwhile. Scheduled calls stay behind, so
   that none of them reaches an actor that has not moved yet, and creates it empty.
2. References move: the scheduled calls of the old actors, those of others to them, and the parents of child runs. One
   may cause another meanwhile, so this repeats until none is left.

What is left to do follows from the data, so a rename that has stopped continues when it is asked for again.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final, NamedTuple, TypeVar, cast

from orbit_lite._actors.runs.layout import RUNS, STEPS
from orbit_lite._actors.runs.links import ChildRun, Parent
from orbit_lite._actors.runs.reading import latest_rows
from orbit_lite._actors.runs.rows import RunRow, StepRow
from orbit_lite._actors.state import UNFINISHED
from orbit_lite._admin.data.editor import Edit, Editor, Session
from orbit_lite._admin.data.saved import count_into, saved_actors, scan
from orbit_lite._admin.node import Node
from orbit_lite._store.keys import NONE
from orbit_lite._values.arguments import parse_arguments, render_arguments
from orbit_lite.errors import ClusterError, ParseError, quote
from orbit_lite.model import AddressableReference, Change, LaterCall, NodeStatus
from orbit_lite.model._actor_text import actor_from_text, actor_to_text
from orbit_lite.model._limits import LARGEST_ROWS, LONGEST_NAME, MOST_ROWS, rows_in
from orbit_lite.model._rows import GetRows, IndexKey, SavedActor, SpaceChange
from orbit_lite.model.messages import WORKFLOW
from orbit_proto.orbit import lite

#: What one commit moves, roughly: actors or references, rows, and bytes.
_BATCH: Final = 250
_ROWS: Final = MOST_ROWS // 4
_BYTES: Final = LARGEST_ROWS // 4
_PASSES: Final = 8
#: The position of the parent among the arguments of the call that starts a child run.
_PARENT: Final = 4


class _Reference(NamedTuple):
    """A scheduled call of `owner`, or else the key of its run or step."""

    owner: AddressableReference
    call: LaterCall | None = None
    run: bytes = b""
    space: str = RUNS


@dataclass(slots=True)
class _Moving:
    """An actor whose parts arrive. spaces: its rows that are not copied yet. copied: its new version, if some are."""

    first: Change
    spaces: dict[str, SpaceChange] = field(default_factory=dict)
    copied: int | None = None


_Relative = TypeVar("_Relative", Parent, ChildRun)


class Rename:
    """One command. Raises OrbitError if it cannot begin."""

    def __init__(self, node: Node, editor: Editor, old: str, new: str) -> None:
        if old == new or not 0 < len(new) <= LONGEST_NAME or ":" in new:
            raise ParseError(f"the new name must be another one, of 1 to {LONGEST_NAME} characters without ':'")
        self._node, self._records, self._old, self._new = node, editor.journal, old, new
        self._scan = partial(scan, editor)
        #: The indexes in which moved actors must not take the value of one that the new type has already.
        self._unique: set[str] = set()

    def _renamed(self, actor: AddressableReference) -> AddressableReference:
        return AddressableReference(self._new, actor.key) if actor.addressable_type == self._old else actor

    async def survey(self) -> AsyncGenerator[lite.RepairProgress]:
        """Count what would move. Raises OrbitError if there is nothing, or something is in the way."""
        members = [view.node for view in self._node.directory.members() if view.node.status is not NodeStatus.STOPPED]
        if hosts := [str(node.id) for node in members if self._old in node.capabilities.addressable_types]:
            raise ClusterError(
                f"nothing has changed: {quote(self._old)} is still hosted by {', '.join(hosts)}, where each call would "
                "create an empty actor. Deploy the class under its new name first"
            )
        found, taken, has_references = lite.RepairProgress(), list[AddressableReference](), False
        async with aclosing(self._scan()) as batches:
            async for parts in batches:
                found.looked_at += sum(part.state is not None for part in parts)
                own = [part for part in parts if part.actor.addressable_type == self._old]
                count_into(found, [replace(part, later=()) for part in own])
                references = [one for part in parts for one in self._references(part)]
                found.calls += sum(one.call is not None for one in references)
                has_references |= bool(references)
                targets = [self._renamed(part.actor) for part in own if part.state is not None]
                taken += [one.actor for one in await saved_actors(self._records, targets) if self._is_taken(one)]
                if any(part.actor.addressable_type == self._new for part in parts):
                    indexes = self._node.actors.registry._catalog.indexes.get(self._new)
                    self._unique = {one.index for one in indexes.fields if one.is_unique} if indexes else set()
                yield found
        if taken:
            raise self._in_the_way(taken)
        if not found.actors and not has_references:
            raise ClusterError(f"nothing is saved of the type {quote(self._old)}")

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
        """Move everything, after `survey`. Raises OrbitError."""
        done = lite.RepairProgress()
        async with aclosing(self._move_actors(session, done)) as steps:
            async for _ in steps:
                yield done
        for _ in range(_PASSES):
            has_found = False
            async with aclosing(self._scan()) as batches:
                async for parts in batches:
                    references = [one for part in parts for one in self._references(part)]
                    has_found |= bool(references)
                    for start in range(0, len(references), _BATCH):
                        done.calls += await self._move_references(session, references[start : start + _BATCH])
                    yield done
            if not has_found:
                return
        raise ClusterError(
            f"actors keep scheduling calls to {quote(self._old)}: deploy the new name in their code, too"
        )

    # ------------------------------------------------------------ states and rows

    async def _move_actors(self, session: Session, done: lite.RepairProgress) -> AsyncGenerator[None]:
        batch, rows, size = list[_Moving](), 0, 0
        async with aclosing(self._scan([self._old])) as batches:
            async for parts in batches:
                for part in parts:
                    if part.state is None and not part.spaces:
                        continue
                    if len(batch) >= _BATCH or rows >= _ROWS or size >= _BYTES:
                        await self._move(session, batch, is_last_whole=part.state is not None)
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
                    count_into(done, [replace(part, later=())])
        await self._move(session, batch, is_last_whole=True)
        yield None

    async def _move(self, session: Session, batch: Sequence[_Moving], *, is_last_whole: bool) -> None:
        """Move actors in one commit. is_last_whole: else more rows of the last one follow, so it is only copied."""
        sources = await saved_actors(self._records, [one.first.actor for one in batch])
        targets = await saved_actors(self._records, [self._renamed(one.first.actor) for one in batch])
        if taken := [target.actor for target in targets if self._is_taken(target)]:
            raise self._in_the_way(taken)
        gone, made = list[Edit](), list[Edit]()
        for moving, source, target in zip(batch, sources, targets, strict=True):
            is_whole = is_last_whole or moving is not batch[-1]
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
        if not is_last_whole:
            batch[-1].spaces, batch[-1].copied = {}, versions[-1]

    # ------------------------------------------------------------ references

    def _references(self, part: Change) -> Iterator[_Reference]:
        for call in part.later:
            if self._old in (part.actor.addressable_type, call.target.addressable_type):
                yield _Reference(part.actor, call)
        for space in (RUNS, STEPS):
            for key, data in part.spaces[space].rows.items() if space in part.spaces else ():
                if self._with_new_relatives(space, data) is not None:
                    yield _Reference(self._renamed(part.actor), None, key, space)

    def _with_new_relatives(self, space: str, data: bytes | None) -> bytes | None:
        """Return the row of a run or step as it must be; None if it is right."""
        if data is None:
            return None
        row = RunRow.read(data) if space == RUNS else StepRow.read(data)
        if isinstance(row, RunRow):
            renamed: RunRow | StepRow = replace(
                row,
                parent=row.parent and self._renamed_relative(row.parent),
                followers=[self._renamed_relative(follower) for follower in row.followers],
                children=[self._renamed_relative(child) for child in row.children],
            )
        else:
            renamed = replace(row, child=row.child and self._renamed_relative(row.child))
            if row.launches == self._old:
                renamed.launches = self._new
        return None if renamed == row else renamed.to_bytes()

    def _renamed_relative(self, relative: _Relative) -> _Relative:
        if not relative.actor.startswith(f"{self._old}:"):
            return relative
        return relative._replace(actor=self._renamed_text(relative.actor))

    def _renamed_text(self, actor: str) -> str:
        return actor_to_text(self._renamed(actor_from_text(actor)))

    def _renamed_call(self, call: LaterCall) -> LaterCall:
        if call.method == WORKFLOW and (values := cast("list[Any]", parse_arguments(call.arguments)))[0] == "child":
            values[_PARENT][0] = self._renamed_text(values[_PARENT][0])
            call = replace(call, arguments=render_arguments(values))
        return replace(call, target=self._renamed(call.target))

    async def _move_references(self, session: Session, references: Sequence[_Reference]) -> int:
        """Return how many calls it has moved.

        A call gets a new number, so the commit includes its receiver: then an attempt that is under way cannot take
        effect beside the new call.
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
        """Return the edits for the references that still exist. moved: gets the calls among them."""
        moved.clear()
        edits = {
            one.actor: Edit(
                one.actor, one.state if one.version else None, index_keys=[IndexKey(*key[:2]) for key in one.index_keys]
            )
            for one in await saved_actors(self._records, actors)
        }
        owners = {actor for one in references if one.call for actor in (one.owner, self._renamed(one.owner))}
        calls = {actor: {one.call.name: one.call for one in await self._records.recorded(actor)} for actor in owners}
        for owner, seen, run, space in references:
            if seen is None:
                page = await latest_rows(self._records, owner, partial(GetRows, space=space, keys=[run]))
                if page.rows and (row := self._with_new_relatives(space, page.rows[0][1])) is not None:
                    rows = edits[owner].spaces.get(space, SpaceChange()).rows
                    edits[owner] = replace(
                        edits[owner], spaces={**edits[owner].spaces, space: SpaceChange({**rows, run: row})}
                    )
            elif (call := calls[owner].get(seen.name)) is not None and call.target == seen.target:
                if (heir := self._renamed(owner)) != owner:
                    edits[owner] = replace(edits[owner], cancelled=[*edits[owner].cancelled, call.name])
                if heir == owner or call.name not in calls[heir]:  # else the moved actor has replaced it
                    edits[heir] = replace(edits[heir], later=[*edits[heir].later, self._renamed_call(call)])
                moved.append(call)
        return list(edits.values())

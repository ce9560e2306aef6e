"""`orbit.lite.Repair`: operators read saved data as it is stored, set states, delete actors and rename types."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing
from dataclasses import replace
from functools import partial

from orbit_lite.actors.admin.editor import Edit, Editor, deletion_of
from orbit_lite.actors.admin.records import OWN_TYPES
from orbit_lite.actors.admin.saved import count_into, saved_actors, scan
from orbit_lite.actors.admin.setting import with_fields
from orbit_lite.actors.definition import check_names
from orbit_lite.actors.state import StateType, show_state
from orbit_lite.actors.store.prepared import committed_state
from orbit_lite.actors.wire.records import change_to_proto
from orbit_lite.converters.json_text import load_json_strictly
from orbit_lite.errors import ClusterError, CommitRefused, OrbitError, ParseError, Status, quote
from orbit_lite.model.actor_text import actor_from_text, actor_to_text
from orbit_lite.node.admin.data.service import operator_of_call
from orbit_lite.node.admin.node import Node
from orbit_lite.services.callers import refuse_remote
from orbit_lite.transactions.holds import HoldingJournal
from orbit_proto.orbit import lite

#: Actors that one commit deletes.
_BATCH = 500


class RepairService(lite.RepairBase):
    """Implements the gRPC service `orbit.lite.Repair` on one node. repair.proto describes its methods."""

    def __init__(self, node: Node, editor: Editor) -> None:
        self._node = node
        self._journal = editor.journal
        self._editor = editor
        self._scan = partial(scan, editor)
        self._check_caller = partial(refuse_remote, allow=node.config.allow_remote_drain)

    async def scan_saved(self, scan_saved_request: lite.ScanSavedRequest) -> AsyncIterator[lite.ScanSavedResponse]:
        self._check_caller("see saved data")
        async with aclosing(self._scan(scan_saved_request.types)) as batches:
            async for parts in batches:
                yield lite.ScanSavedResponse([change_to_proto(part, actor_to_text(part.actor)) for part in parts])
        if scan_saved_request.answers:
            from orbit_lite.actors.admin.exporting import kept_answers  # noqa: PLC0415  (most nodes never need it)

            async with aclosing(kept_answers(self._editor.journal, self._editor.store)) as responses:
                async for response in responses:
                    yield response

    async def set_state(self, set_state_request: lite.SetStateRequest) -> lite.SetStateResponse:
        self._check_caller("change saved data")
        asked, answer = set_state_request, lite.SetStateResponse()
        actor, given = actor_from_text(asked.actor), load_json_strictly("the state", asked.fields)
        if not isinstance(given, dict):
            raise ParseError('the fields must be a JSON object, such as {"cents": 5}')
        hosted = self._node.actors.registry.get(actor.addressable_type)
        if hosted is None or (states := hosted.state) is None:
            raise ClusterError(
                f"this node has no class with a state for {quote(actor.addressable_type)}, so it cannot check the "
                "fields: `orbit-lite nodes` shows which nodes host it, and --endpoint asks one of them"
            )
        check_names(actor := hosted.canonical(actor, "set"), "set")

        async def edits() -> Sequence[Edit]:
            [saved] = await saved_actors(self._journal, [actor])
            if asked.if_version not in (None, saved.version):
                problem = f"{quote(str(actor))} has version {saved.version}, not {asked.if_version}"
                raise CommitRefused(f"nothing has changed: {problem}", retryable=False)
            if not saved.version and not asked.replace:
                raise ClusterError(
                    f"{quote(str(actor))} has no state: to create it, give the whole state with --replace"
                )
            record = committed_state(saved.state) if saved.version else None
            state = with_fields(states, None if asked.replace else record, given)
            answer.before, answer.after = _shown(record, states), _shown(state, states)
            answer.version = saved.version + 1
            return [Edit(actor, state)]

        tried = await edits()  # a mistake must not disturb the actor
        if not asked.dry_run:
            if asked.replace and isinstance(self._journal, HoldingJournal) and await self._journal.drop_orphan(actor):
                asked = replace(asked, if_version=None)  # it was checked above
            action = f"set {actor}: {'the whole state' if asked.replace else ', '.join(given)}"
            async with self._editor.session(operator_of_call(asked.user), action) as session:
                await session.commit(tried, revise=edits)
        return answer

    async def delete_actors(
        self, delete_actors_request: lite.DeleteActorsRequest
    ) -> AsyncIterator[lite.RepairProgress]:
        self._check_caller("delete saved data")
        asked, given = delete_actors_request, vars(delete_actors_request)
        actors = [actor_from_text(given["actor"])] if isinstance(given.get("actor"), str) else []
        types = [given["type"]] if isinstance(given.get("type"), str) and not actors else []
        if not any([*actors, *types]):
            raise ParseError("name an actor or a type")
        name = str(actors[0]) if actors else f"all of {types[0]}"
        done, last = lite.RepairProgress(), None
        async with (
            self._editor.session(operator_of_call(asked.user), f"delete {name}") as session,
            aclosing(self._scan(types, [*map(actor_to_text, actors)])) as batches,
        ):
            async for parts in batches:
                found = [*{part.actor: deletion_of(part) for part in parts if part.actor != last}.values()]
                last = parts[-1].actor
                for start in range(0, 0 if asked.dry_run else len(found), _BATCH):
                    await session.commit(found[start : start + _BATCH])
                count_into(done, parts)
                yield replace(done)
        if last is None and actors:
            raise ClusterError(f"nothing is saved of {quote(name)}", code=Status.NOT_FOUND)
        if last is None:
            raise ClusterError(f"nothing is saved of {quote(types[0])}")

    async def rename_type(self, rename_type_request: lite.RenameTypeRequest) -> AsyncIterator[lite.RepairProgress]:
        self._check_caller("change saved data")
        asked = rename_type_request
        if taken := OWN_TYPES & {asked.old_name, asked.new_name}:
            raise ParseError(f"the name {min(taken)} is taken by records of the nodes")
        from orbit_lite.actors.admin.renaming import Rename  # noqa: PLC0415  (most nodes never need it)

        rename = Rename(self._editor, asked.old_name, asked.new_name)
        async with aclosing(rename.survey()) as steps:
            async for found in steps:
                yield found if asked.dry_run else lite.RepairProgress(looked_at=found.looked_at)
        if not asked.dry_run:
            action = f"rename {asked.old_name} to {asked.new_name}"
            async with (
                self._editor.session(operator_of_call(asked.user), action) as session,
                aclosing(rename.run(session)) as steps,
            ):
                async for done in steps:
                    yield done


def _shown(record: bytes | None, states: StateType) -> str:
    try:
        return "" if record is None else show_state(record, states)
    except OrbitError:
        return ""

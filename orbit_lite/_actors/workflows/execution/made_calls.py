"""The calls that a `self.method` step has made, so that its later attempts get their results and repeat none.

They are saved in the step's row, since a retry may come long after the callees have forgotten their answers.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from typing import Any

from orbit_lite._actors.call import ActorCall
from orbit_lite._actors.definition import Catalog
from orbit_lite._actors.idempotency import call_digest
from orbit_lite._actors.proxy import proxied_type
from orbit_lite._actors.runs.links import MadeCall
from orbit_lite._actors.turns.declared import Misuse
from orbit_lite._store.answers import failure_in
from orbit_lite._values.arguments import parse_result, render_arguments, render_json
from orbit_lite.model import ANSWERS_KEPT, Json, Records
from orbit_lite.model._actor_text import actor_to_text

#: Characters of them that a row takes.
_ROOM = 400_000


class MadeCalls:
    """Those of one attempt. earlier: as in `StepRow.calls`."""

    def __init__(self, catalog: Catalog, records: Records, earlier: list[MadeCall]) -> None:
        self._catalog = catalog
        self._records = records
        self._began = self._records.now()
        self._earlier, self._left = earlier, list(earlier)
        self._made: list[tuple[ActorCall, bool, list[str]]] = []

    async def make(self, call: ActorCall, send: Callable[[], Awaitable[Json]]) -> Json:
        """Return the result that an earlier attempt has got, or else make the call. Raises Misuse."""
        name = call.reference.addressable_type
        hosted: Any = self._catalog.types.get(name) or proxied_type(name)  # other nodes may host the class
        method = None if hosted is None else hosted.methods.get(call.method)
        if (method is not None and method.is_read_only) or call.method.endswith(("$status", "$wait")):
            return await send()
        text = render_arguments(call.arguments) if isinstance(call.arguments, tuple) else call.arguments
        entry = [f"{actor_to_text(call.reference)}.{call.method}", call_digest(call.method, text), ""]
        if same := next((one for one in self._left if [*one[:2]] == entry[:2]), None):
            self._left.remove(same)
            return parse_result(same[2])
        if any(one[0] == entry[0] for one in self._left):
            raise Misuse(
                f"an earlier attempt of this step has called {call} with other arguments, so this call might repeat "
                "it: give it the same arguments, or make it a step of its own"
            )
        changes_only_itself = method is not None and not method.may_wait and hosted.state is not None
        self._made.append((call, changes_only_itself, entry))
        entry[2] = render_json(result := await send(), "the result")
        return result

    async def to_save(self) -> list[MadeCall] | None:
        """Return `StepRow.calls` after a failure; None: they are too large. Raises OrbitError.

        A callee's kept answer shows that a call without a reply has run, and its lack that a method has only read.
        """
        records, calls = self._records, list(self._earlier)
        if self._made:
            await records.read([], is_fresh=True)
        for call, changes_only_itself, (*names, result) in self._made:
            kept = await records.answer(call.reference, call.id) if changes_only_itself or not result else result
            if kept is None and records.now() - self._began < 1000 * ANSWERS_KEPT:
                continue
            if result or (kept and failure_in(kept) is None):
                calls.append(MadeCall(names[0], names[1], result or str(kept)))
        return calls if len(json.dumps(calls)) <= _ROOM else None

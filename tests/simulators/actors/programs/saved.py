"""Follows what the log has saved of the programs' actors, and compares it with the model after each entry."""

from __future__ import annotations

import json
from collections.abc import Sequence
from functools import partial
from typing import cast

from orbit_lite.actors.indexes.fields import Field
from orbit_lite.actors.store.machine import RecordsMachine
from orbit_lite.actors.values.arguments import parse_arguments
from orbit_lite.model import AddressableReference
from orbit_lite.model.rows import ScanActors, ScanIndex
from orbit_lite.model.stops import STOPPED
from orbit_lite.testing.simulation.kernel.world import World
from tests.simulators.actors.programs.contents import Changes
from tests.simulators.actors.programs.history import History
from tests.simulators.actors.programs.model import Model, model_of
from tests.simulators.actors.programs.steps import KEYS, PERFORMER
from tests.simulators.actors.stored import entries_in, values_in

#: More scheduled calls than a seed has.
_MOST_PARKED = 1_000


class Saved:
    """Applies each committed log entry, and compares the saved collections and indexes with the expected contents.

    Args:
        indexed: the fields that have an index.

    Attributes:
        moments: the history of the saved states. Each log entry that changes a state adds one item, which maps the keys
            of all saved actors to their states.
        lacking: the keys of the saved actors that are not entered in all indexes yet.
    """

    def __init__(self, world: World, history: History, indexed: Sequence[Field]) -> None:
        self._records = RecordsMachine()
        self.moments: list[dict[str, Changes]] = [{}]
        self._world = world
        self._history = history
        self._indexed = indexed
        self._versions: dict[str, object] = {}
        self._notes: dict[str, list[int]] = {key: [] for key in KEYS}
        self.lacking: set[str] = set()
        self._stopped: set[int] = set()  # the numbers of the calls that are parked with a stop

    def apply(self, index: int, data: bytes) -> None:
        """Apply a committed log entry, and check the saved actors and indexes."""
        self._records.apply(index, data)
        self._note_operator_retries()
        before, states = self.moments[-1], dict(self.moments[-1])
        for key in KEYS:
            record = self._records.state.record(f"{PERFORMER}:s:{key}")
            if record != self._versions.get(key):
                self._versions[key] = record
                if record is not None and record[2]:
                    states[key] = Changes(**json.loads(record[2]))
                else:
                    states.pop(key, None)
                self._check_actor(key, before.get(key), states.get(key))
        if states != before:
            self.moments.append(states)
            self._check_slugs(before, states)
        self._check_indexes(before, states)

    def _note_operator_retries(self) -> None:
        parked = self._records.state.parked(_MOST_PARKED)
        stopped = {cast(int, parse_arguments(call.arguments)[0]) for _, call in parked if STOPPED in call.problem}
        for number in self._stopped - stopped:
            self._history.calls[number].operator_retries += 1
        self._stopped = stopped

    def _check_actor(self, key: str, before: Changes | None, state: Changes | None) -> None:
        values = partial(values_in, self._records.state, AddressableReference.of(PERFORMER, key))
        state, notes = state or Changes(), values("notes")
        for earlier, numbers in (((before or Changes()).numbers, state.numbers), (self._notes[key], notes)):
            if numbers[: len(earlier)] != earlier and key not in self._history.erasable:
                self._world.fail("durability", f"{key} had {earlier}, and has {numbers}")
            if len(set(numbers)) < len(numbers):
                self._world.fail("once", f"{key} has {numbers}")
            if new := [number for number in numbers if number not in earlier]:
                self._world.note("log", f"saves {new} of {key}")
                self._history.saved.update(new)
        self._notes[key], model = notes, self._model(state)
        self._world.coverage["actor erased"] += before is not None and bool(before.numbers) and not state.numbers
        found = values("table"), values("queue"), state.tag, state.slug
        table = [value for _, value in sorted(model.table.items())]
        if found != (expected := (table, list(model.queue.values()), model.tag, model.slug)):
            self._world.fail("contents", f"{key} has saved {found} with the changes {state.numbers}, not {expected}")

    def _model(self, state: Changes) -> Model:
        return model_of(state.numbers, self._history.edits)

    def _check_slugs(self, before: dict[str, Changes], states: dict[str, Changes]) -> None:
        """Check that a log entry has not given two actors the same `slug`, a field with a unique index.

        Some nodes may run an earlier version of the actor's class. That version lacks the index, so it may set any
        slug, even one that another actor has set in the same log entry. The check therefore skips the slugs that the
        earlier version has set in this entry.

        Args:
            before: the actors' states before the entry, by key.
            states: the actors' states after the entry, by key.
        """
        kept = {key for key, state in before.items() if key in states and states[key].slug == state.slug}
        checked = {key for key, state in states.items() if key not in kept and self._model(state).is_checked}
        for key in sorted(checked):
            for other in sorted((kept | checked) - {key}):
                if states[key].slug is not None and states[key].slug == states[other].slug:
                    self._world.fail("uniqueness", f"{key} has taken the slug {states[key].slug} of {other}")

    def _check_indexes(self, before: dict[str, Changes], states: dict[str, Changes]) -> None:
        for field in self._indexed:
            entries = entries_in(self._records.state, ScanIndex(PERFORMER, field.index, with_records=False))
            lacking = dict(entries_in(self._records.state, ScanActors(PERFORMER, [field.index], with_records=False)))
            expected = [(key, field.key_in(state)) for key, state in states.items() if key not in lacking]
            if entries != sorted(expected) or not lacking.keys() <= states.keys():
                self._world.fail("indexes", f"{field.name} has {entries} and lacks {list(lacking)}, for {states}")
        filled = [key for key in self.lacking - lacking.keys() if states.get(key) is before[key]]
        self._world.coverage["index filled"] += len(filled)
        self.lacking = set(lacking)

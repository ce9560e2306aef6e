"""Fills the indexes of one actor type with the saved actors that lack them.

An actor lacks an index if a class without that index has written it last. The filler reads such records in pieces, and
commits only their keys. The store refuses a fill if the record has changed meanwhile, so no actor is activated or
disturbed, any number of nodes may fill at once, and a filler that stops loses nothing.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Sequence
from contextlib import suppress
from itertools import pairwise
from typing import cast

from orbit_lite._actors.queries.indexes import Field, Indexes, shortened
from orbit_lite._store.keys import NONE, after
from orbit_lite._store.prepared import prepared_state
from orbit_lite.errors import CommitRefused, OrbitError, quote
from orbit_lite.model import AddressableReference, Change, ChangeSet, Records
from orbit_lite.model._rows import ActorPage, IndexKey, SavedActor, ScanActors, ScanIndex

_log = logging.getLogger("orbit_lite.actors")

#: Actors in one piece. The event loop runs other work between two pieces.
_PIECE = 200
#: Seconds between two looks, at first and at most. Queries and refused commits ask for a look at once.
_FIRST_PAUSE, _LONGEST_PAUSE = 0.5, 3600.0
#: Most seconds for which a filler watches whether another one is at work.
_WATCH = 0.5
_MOST_DUPLICATES = 100


class Filler:
    """`run` is its task.

    lacked: the fields whose index was not ready at the last look. problem: why the last pass left actors out.
    """

    def __init__(self, records: Records, actor_type: str, indexes: Indexes) -> None:
        self.indexes = indexes
        self.lacked: Sequence[Field] = indexes.fields
        self.problem = ""
        self._records = records
        self._type = actor_type
        self._is_wanted = asyncio.Event()
        self._filling: dict[Field, None] = {}  # those of which the log says so

    def wake(self) -> None:
        """Ask for a look, because an actor may lack an index."""
        self._is_wanted.set()

    async def run(self) -> None:
        """Fill the indexes whenever actors lack them, until cancelled."""
        pause = _FIRST_PAUSE
        while True:
            self._is_wanted.clear()
            try:
                if await self.look():
                    pause = _FIRST_PAUSE if await self._pass() else pause
                    await self.look()
                await self._report()
            except OrbitError as error:
                pause = min(pause, 10 * _FIRST_PAUSE)
                if isinstance(error, CommitRefused):  # other errors pass by themselves
                    self._note(error.message)
            await asyncio.sleep(_FIRST_PAUSE if self.problem else _FIRST_PAUSE / 10)
            with suppress(TimeoutError):
                async with asyncio.timeout(pause):
                    await self._is_wanted.wait()
            pause = min(2 * pause, _LONGEST_PAUSE)

    async def look(self) -> Sequence[Field]:
        """Return the fields whose index is not ready. Raises OrbitError."""
        fields = self.indexes.fields
        questions = [ScanActors(self._type, [field.index], limit=1, with_records=False) for field in fields]
        pages = cast("list[ActorPage]", await self._records.read(questions, is_fresh=True))
        self.lacked = [field for field, page in zip(fields, pages, strict=True) if page.actors]
        if not self.lacked:
            self.problem = ""
        return self.lacked

    async def _report(self) -> None:
        for field in [field for field in self._filling if field not in self.lacked]:
            _log.info("the index of %s on %s is ready", self._type, field.name)
            if field.is_unique and (pairs := await self.duplicates(field)):
                _log.warning(
                    "%s of %s is unique from now on, but older actors share values, such as %s and %s: "
                    "`orbit-lite actors indexes %s --duplicates` lists them",
                    *(field.name, self._type, *(quote(str(actor)) for actor in pairs[0]), self._type),
                )
            del self._filling[field]

    def _note(self, problem: str) -> None:
        if problem and problem != self.problem:
            _log.warning("the indexes of %s cannot be filled: %s", self._type, problem)
        self.problem = problem

    async def _pass(self) -> bool:
        """Go through the actors that lack an index once, unless another node does. Return whether any were filled."""
        for field in self.lacked:
            if field not in self._filling:
                self._filling[field] = None
                _log.info("the index of %s on %s is being filled", self._type, field.name)
        page = await self._lacking(None)
        if page.has_more:
            await asyncio.sleep(_WATCH * random.random())
            if (await self._lacking(None)).actors[:1] != page.actors[:1]:
                return True
        has_filled, problem = False, ""
        while page.actors:
            commits = []
            for saved in page.actors:
                keys, error = self._keys(saved)
                problem = problem or error
                if keys:
                    fill = Change(saved.actor, saved.epoch, saved.version, saved.version, index_keys=keys)
                    commits.append(self._records.commit(ChangeSet([fill])))
            for outcome in await asyncio.gather(*commits, return_exceptions=True):
                if outcome is not None and not (isinstance(outcome, CommitRefused) and outcome.retryable):
                    raise outcome
                has_filled |= not problem
            await asyncio.sleep(0)
            page = await self._lacking(page.actors[-1].actor) if page.has_more else ActorPage(())
        self._note(problem)
        return has_filled

    async def _lacking(self, last: AddressableReference | None) -> ActorPage:
        question = ScanActors(self._type, [field.index for field in self.lacked], last, _PIECE)
        return cast(ActorPage, (await self._records.read([question]))[0])

    def _keys(self, saved: SavedActor) -> tuple[list[IndexKey], str]:
        """Return the keys that a record has, and why it lacks others."""
        keys, problem = [], ""
        prepared = prepared_state(saved.state)
        record = saved.state if prepared is None else prepared.before
        with suppress(OrbitError):
            found = zip(self.lacked, self.indexes.keys_in(record, self.lacked), strict=True)
            return [IndexKey(field.index, shortened(key)) for field, key in found], ""
        for field in self.lacked:  # a field that does not load must not keep the other indexes incomplete
            try:
                [key] = self.indexes.keys_in(record, [field])
                keys.append(IndexKey(field.index, shortened(key)))
            except OrbitError as error:
                problem = f"{quote(str(saved.actor))}: {error.message}"
        return keys, problem

    async def duplicates(self, field: Field) -> list[tuple[AddressableReference, AddressableReference]]:
        """Return the first pairs of actors that share a value. It reads the whole index. Raises OrbitError."""
        pairs: list[tuple[AddressableReference, AddressableReference]] = []
        last: Sequence[SavedActor] = ()
        while True:
            position = (last[0].key, last[0].actor) if last else None
            question = ScanIndex(self._type, field.index, after(NONE), after=position, with_records=False)
            page = cast(ActorPage, (await self._records.read([question]))[0])
            pairs += [
                (one.actor, other.actor) for one, other in pairwise([*last, *page.actors]) if one.key == other.key
            ]
            if not page.has_more or len(pairs) >= _MOST_DUPLICATES:
                return pairs[:_MOST_DUPLICATES]
            last = page.actors[-1:]
            await asyncio.sleep(0)

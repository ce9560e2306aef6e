"""Keeps all actors of a type in its indexes: active actors with each change, and saved actors by a background task.

An actor *lacks* an index if a class without that index has written it last. The filler reads such records in batches,
and commits only their keys. The store refuses such a commit if the record has changed meanwhile. So no actor is
activated or disturbed, any number of nodes may fill at once, and a filler that stops loses nothing.

Only an actor whose default must be saved is claimed, which ends its activation. The module `fields` says why, and which
keys each node checks itself.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
import random
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from itertools import pairwise
from typing import cast

from orbit_lite._base.runtime.outcomes import gather
from orbit_lite.actors.indexes.fields import Field, Indexes, shortened
from orbit_lite.actors.indexes.fingerprint import fingerprint
from orbit_lite.actors.store.keys import NONE, after
from orbit_lite.actors.store.prepared import committed_state
from orbit_lite.errors import CommitRefused, OrbitError, quote
from orbit_lite.model import AddressableReference
from orbit_lite.model.records import Change, ChangeSet, Records
from orbit_lite.model.rows import ActorPage, IndexKey, SavedActor, ScanActors, ScanIndex

_log = logging.getLogger("orbit_lite.actors")

#: Actors in one batch. The event loop runs other work between two batches.
_PIECE = 200
#: Seconds between two checks, at first and at most. Queries and refused commits ask for a check at once.
_FIRST_PAUSE, _LONGEST_PAUSE = 0.5, 3600.0
#: Most seconds for which a filler watches whether another one is at work.
_WATCH = 0.5
_MOST_DUPLICATES = 100


class Filler:
    """Adds the saved actors of one type to the indexes that they are missing from. `run` is its background task.

    When the node starts, this class also verifies index keys that may have been computed by older upgrade functions. It
    can skip the actors in the *version index*, an internal index of the actors whose saved states need no upgrade.

    Attributes:
        lacked: the fields whose index still lacked some actors when the store was last asked.
        problem: why the last pass over the actors has left some of them out, or "".
        unchecked: a list with one item, the name of the version index, until the keys have been verified after the
            start. From then on it is empty.
    """

    def __init__(self, records: Records, actor_type: str, indexes: Indexes) -> None:
        self.indexes = indexes
        self.lacked: Sequence[Field] = indexes.fields
        self.problem = ""
        self.unchecked = [indexes.version_index] if indexes.version_index else []
        self._records = records
        self._type = actor_type
        self._code: bytes | None = None  # the fingerprint of the upgrades during a pass
        self._is_wanted = asyncio.Event()
        self._filling: dict[Field, None] = {}  # the fields whose filling was logged

    def wake(self) -> None:
        """Make the background task check the indexes soon, because an actor may be missing from one."""
        self._is_wanted.set()

    async def run(self, misfit: Callable[[], Awaitable[str]]) -> None:
        """Add saved actors to the indexes that lack them, whenever there are such actors, until cancelled.

        Args:
            misfit: returns why the class is refused, or "". Such a class would save wrong keys and defaults.
        """
        pause, now = _FIRST_PAUSE, asyncio.get_running_loop().time
        checked = now()
        while True:
            self._is_wanted.clear()
            try:
                if await self.look():
                    has_filled = not await misfit() and await self._pass(self.unchecked)
                    pause = _FIRST_PAUSE if has_filled else pause
                    await self.look()
                elif self.indexes.version_index and now() > checked + _LONGEST_PAUSE:
                    # Another version of the class may have been deployed and removed since the last check.
                    checked = now()
                    if not await self._has_same_origin() and not await misfit():
                        await self._pass([self.indexes.version_index])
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
        """Ask the store which indexes do not list all saved actors yet. Return the fields that these indexes cover.

        Raises OrbitError.
        """
        if self.unchecked and await self._has_same_origin():
            self.unchecked = []
        fields = self.indexes.fields
        names = [*self.unchecked, *(field.index for field in fields)]
        questions = [ScanActors(self._type, [name], limit=1, with_records=False) for name in names]
        pages = cast("list[ActorPage]", await self._records.read(questions, is_fresh=True))
        lacked = {name for name, page in zip(names, pages, strict=True) if page.actors}
        self.unchecked = [name for name in self.unchecked if name in lacked]
        self.lacked = [field for field in fields if self.unchecked or field.index in lacked]
        if not self.lacked:
            self.problem = ""
        return self.lacked

    async def _has_same_origin(self) -> bool:
        """Return whether it is certain that the stored index keys agree with this node's upgrade functions.

        If a saved state had to be upgraded to compute its keys, a hash of the upgrade code is stored with the keys.
        The result is True only if all stored hashes equal the hash of this node's code.
        """
        origin, code = self.indexes.origin, fingerprint(self.indexes.upgrades, self.indexes.version_index)
        if not origin or code is None:
            return False
        others = [ScanIndex(self._type, origin, *ends, limit=1) for ends in [(b"", code), (code + b"\0", None)]]
        pages = await self._records.read([ScanActors(self._type, [origin], limit=1), *others], is_fresh=True)
        return not any(page.actors for page in cast("list[ActorPage]", pages))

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

    async def _pass(self, unchecked: list[str]) -> bool:
        """Go once through the saved actors that are missing from an index, and compute and commit their index keys.

        Args:
            unchecked: an empty list, or a list with the name of the *version index*. That internal index lists the
                actors whose saved states need no upgrade. If its name is given, the index keys of all other actors are
                verified as well.

        Returns:
            True if this node has added actors to the indexes, or has seen that another node is adding them.
        """
        for field in self.lacked:
            if field not in self._filling:
                self._filling[field] = None
                _log.info("the index of %s on %s is being filled", self._type, field.name)
        self._code = fingerprint(self.indexes.upgrades, self.indexes.version_index)
        names = [*unchecked, *(field.index for field in self.lacked)]
        page = await self._lacking(names, None)
        if page.has_more and not unchecked:  # another node may be at work
            await asyncio.sleep(_WATCH * random.random())
            if (await self._lacking(names, None)).actors[:1] != page.actors[:1]:
                return True
        has_filled, problem, is_right = False, "", True
        while page.actors:
            for outcome in await gather(*map(self._fill, page.actors), return_exceptions=True):
                if isinstance(outcome, BaseException):
                    raise outcome
                problem, is_right = problem or outcome[0], is_right and outcome[1]
            has_filled |= not problem
            page = await self._lacking(names, page.actors[-1].actor) if page.has_more else ActorPage(())
        self.unchecked = [] if is_right else unchecked
        self._note(problem)
        return has_filled

    async def _lacking(self, names: Sequence[str], last: AddressableReference | None) -> ActorPage:
        question = ScanActors(self._type, names, last, _PIECE, with_keys=True)
        return cast(ActorPage, (await self._records.read([question]))[0])

    async def _fill(self, saved: SavedActor) -> tuple[str, bool]:
        """Compute and commit the index keys of one saved actor.

        Returns:
            Two values. The first says why some keys could not be computed, or is "". The second says whether all keys
            that the store now has for the actor are correct; a missing key does not count as incorrect.
        """
        indexes, record = self.indexes, committed_state(saved.state) or b""
        held = {key.name: key.key for key in saved.index_keys if not key.is_reserved}
        if indexes.lasting(record) == record:
            keys, problem = self._keys(saved.actor, record)
            new = [IndexKey(*entry) for entry in keys.items() if entry not in held.items()]
            fill = Change(saved.actor, saved.epoch, saved.version, saved.version, index_keys=new)
            if new and await self._commit(fill):
                held |= keys
        else:
            keys, problem = {}, ""
            claim = await self._records.claim(saved.actor) if record == saved.state else None  # else it is prepared
            if claim is not None and claim.state == record:
                keys, problem = self._keys(saved.actor, record := indexes.lasting(record))
                new = [IndexKey(*entry) for entry in keys.items()]
                save = Change(saved.actor, claim.epoch, claim.version, claim.version + 1, record, index_keys=new)
                held = keys if await self._commit(save) else held
        return problem, all(held.get(field.index) in (None, keys.get(field.index)) for field in indexes.fields)

    async def _commit(self, change: Change) -> bool:
        """Commit an actor's new index keys. Return False if the actor's saved record has changed since it was read."""
        try:
            await self._records.commit(ChangeSet([change]))
        except CommitRefused as error:
            if not error.retryable:
                raise
            return False
        return True

    def _keys(self, actor: AddressableReference, record: bytes) -> tuple[dict[str, bytes | None], str]:
        """Compute the index keys of a saved state.

        Returns:
            The keys by index name, and a message that says why some keys could not be computed. The message is "" if
            all were computed.
        """
        indexes, keys, problem = self.indexes, dict[str, bytes | None](), ""
        if indexes.origin:
            keys[indexes.origin] = self._code or b"unknown"
        with suppress(OrbitError):
            found = zip(indexes.fields, indexes.keys_in(record, indexes.fields), strict=True)
            keys |= {field.index: shortened(key) for field, key in found}
            if indexes.version_index and indexes.is_upgraded(record):
                keys |= dict.fromkeys(filter(None, [indexes.version_index, indexes.origin]))
            return keys, ""
        for field in indexes.fields:  # a field that does not load must not keep the other indexes incomplete
            try:
                keys[field.index] = shortened(indexes.keys_in(record, [field])[0])
            except OrbitError as error:
                problem = f"{quote(str(actor))}: {error.message}"
        if problem and indexes.origin:
            keys[indexes.origin] = b"unknown"
        return keys, problem

    async def duplicates(self, field: Field) -> list[tuple[AddressableReference, AddressableReference]]:
        """Return up to 100 pairs of actors that share a field's value, by scanning its index. Raises OrbitError."""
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


class ActorKeys:
    """Computes the index keys that are saved with each commit of one active actor.

    Args:
        filler: the object that adds the saved actors of this type to incomplete indexes.
        record: the saved state with which the activation has begun, if any.
    """

    __slots__ = ("_indexes", "_known", "_record", "_saved", "filler")

    def __init__(self, filler: Filler, record: bytes | None) -> None:
        self._indexes = filler.indexes
        self.filler = filler
        self._record = record
        self._saved: Sequence[IndexKey] | None = None  # None: no change has needed them yet
        self._known: tuple[bytes | None, Sequence[IndexKey]] = None, ()

    def note(self, state: object, written: bytes) -> None:
        """Compute the index keys of `state`, and cache them under `written`, the encoded form of that state.

        A commit of `written` then gets its keys without parsing the bytes. Raises BadState if the value of an indexed
        field cannot be encoded as an index key.
        """
        fields = self._indexes.fields
        self._known = written, [IndexKey(field.index, shortened(field.key_in(state))) for field in fields]

    def of(self, written: bytes) -> Sequence[IndexKey]:
        """Return the index keys to commit together with `written`, the actor's encoded state.

        The key of a unique field asks the store for a uniqueness check only if this commit changes the field's value.
        """
        keys = self._plain(written)
        if not self._indexes.has_unique:
            return self.with_version_index(keys)
        if self._saved is None:
            self._saved, self._record = () if self._record is None else self._plain(self._record), None
        keys = [
            IndexKey(key.name, key.key, True) if field.is_unique and key.key != NONE and key not in self._saved else key
            for field, key in zip(self._indexes.fields, keys, strict=False)
        ]
        return self.with_version_index(keys)

    def with_version_index(self, keys: Sequence[IndexKey]) -> Sequence[IndexKey]:
        """Return a commit's index keys, plus the keys that put the actor into the *version index*.

        That internal index lists the actors whose saved states need no upgrade. The index keys of all other actors may
        have been computed by older upgrade functions, so each node verifies them when it starts.

        Until this node has verified them, a value of a unique field may look free although such an actor has it. So if
        a commit takes a unique value during that time, its key in the version index is marked as unique, too. The store
        refuses a unique key in an index that still lacks actors. It therefore refuses the commit as long as any actor
        is outside the version index.
        """
        if not (version_index := self._indexes.version_index) or not keys:
            return keys
        origin = self._indexes.origin
        keys = [key for key in keys if key.name not in (version_index, origin)]
        keys += [IndexKey(origin, None)] * bool(origin)
        taken = [key for key in keys if key.is_unique or key.is_reserved] if self.filler.unchecked else None
        return [
            *keys,
            IndexKey(version_index, hashlib.sha256(repr(taken).encode()).digest() if taken else None, bool(taken)),
        ]

    def _plain(self, written: bytes) -> Sequence[IndexKey]:
        if written != self._known[0]:
            self._known = written, self._indexes.index_keys(written)
        return self._known[1]

    def accept(self, written: bytes | None) -> None:
        """Remember `written`, the encoded state that is being committed.

        The next commit is compared with this state, to find the unique fields whose values it changes.
        """
        self._record, self._saved = (None, self._known[1]) if written == self._known[0] else (written, None)

    def note_refusal(self) -> None:
        """Wake the task that fills indexes after a change of the actor was rolled back, if the type has a unique index.

        The reason is that the store may have refused the change because the unique index is still incomplete.
        """
        if self._indexes.has_unique:
            self.filler.wake()

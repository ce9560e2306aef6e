"""Reads and writes the rows of one collection, so that the running code sees its own unsaved changes.

Changes go to the actor's write buffer. A read first gets a page of rows from the store, and then overlays the buffer
without another `await`. So a read takes effect when it returns, and `d[k] = await d.get(k) + 1` loses no update beside
other tasks. This works in any task or thread.

Each access asks `Turns.admit` whether the running code may change the actor. Other code reads only what is saved, as it
does with the state.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from threading import get_ident
from typing import Any, Final, cast
from weakref import ref

from orbit_lite._base.runtime.internals import running_loop
from orbit_lite._base.runtime.outcomes import run_from_thread
from orbit_lite.actors.model.limits import LARGEST_IN_FLIGHT, LARGEST_ROWS, LONGEST_ROW_KEY, rows_problem
from orbit_lite.actors.state import BadState, StateCodec
from orbit_lite.actors.turns.buffer import IN_STORE, Gaps, Tally, View
from orbit_lite.actors.turns.declared import Declared, Misuse
from orbit_lite.actors.turns.frozen import freeze, refuse_change
from orbit_lite.actors.turns.tracking import HAS_COUNTS, Tracked
from orbit_lite.actors.turns.usage import Usage, Writes
from orbit_lite.actors.turns.working_rows import WorkingRows
from orbit_lite.actors.turns.writers import Turn, Turns, current_turn
from orbit_lite.errors import ClusterError, InvocationFailed, OrbitError, OverloadedError
from orbit_lite.model.rows import PAGE_ITEMS, GetRows, RowPage, ScanRows, SpaceChange

#: Rows in the first page of a scan without a limit, whose loop may end early.
_FIRST_PAGE: Final = 32
#: Each further page is so many times as long, since each may cost a round trip to a database.
_GROWTH: Final = 32
#: The growth for a scan with a limit, whose first page lacks only the rows that the turn has deleted.
_GROWTH_WITH_LIMIT: Final = 4
#: A store in memory never waits, so other tasks get their turn after this many reads.
_READS_IN_A_ROW: Final = 32
#: A key that sorts after all real keys.
_TOP: Final = b"\xff" * (LONGEST_ROW_KEY + 1)


class Access:
    """Reads and writes the rows of one collection of an actor, through the actor's write buffer and the store.

    Args:
        declared: the collection's declaration.
        rows: the actor's buffered rows and loaded values.
        turns: the actor's turns, or None for an instance that no node hosts.
    """

    __slots__ = ("_buffer", "_is_admitted", "_rows", "_space", "_turns", "declared")

    def __init__(self, declared: Declared, rows: WorkingRows, turns: Turns | None) -> None:
        self.declared = declared
        self._rows = rows
        self._buffer = rows.buffer
        self._space = declared.space
        self._turns = turns
        self._is_admitted = True

    def admit(self) -> bytes:
        """Decide whether the running code may see the collection's unsaved changes, and return the collection's header.

        Code that may change the actor sees the unsaved changes. Other code sees only what is saved. The same rule
        applies to the returned header, which holds the collection's metadata. The decision is valid until the code's
        next `await`.

        Raises BadState if the header does not fit the collection's declaration.
        """
        self._is_admitted = self._turns is None or self._turns.admit()
        header = self._buffer.header(self._space, with_pending=self._is_admitted)
        self.declared.check_header(header)
        return header

    def _view(self) -> View:
        self.admit()
        return self._buffer.view(self._space, with_pending=self._is_admitted)

    def _reader(self) -> Turn | None:
        """Return the turn (execution) of the read-only method that is running this code, or None for other code."""
        turn, turns = current_turn.get(), self._turns
        if turn is None or turn.turns is not turns:
            turn = turns.running[0] if turns is not None and turns.running else None
        return turn if turn is not None and turn.is_read_only else None

    # ------------------------------------------------------------ writing

    def writing(self) -> AbstractContextManager[object]:
        """Return the lock that the caller must hold while it changes the collection.

        Raises OrbitError if the running code may not change the collection now.
        """
        if (turns := self._turns) is None:
            return self._buffer.lock
        if not turns.admit() or not turns.commits.is_alive:
            refuse_change()
        if self._reader() is not None:
            raise InvocationFailed.because(f"a read-only method cannot change `self.{self.declared.name}`")
        if self._buffer.bytes_in_flight > LARGEST_IN_FLIGHT:
            raise OverloadedError(
                f"{self._buffer.bytes_in_flight:,} bytes of changed rows wait to be saved, which is past the limit of "
                f"{LARGEST_IN_FLIGHT:,}: let the task call a method of its actor, which waits for that"
            )
        return self._buffer.lock

    def put(self, values: Mapping[bytes, Any], header: bytes | None, *, is_new: bool, floor: bytes = b"") -> None:
        """Encode values and write them to the buffer, either all or none. Call it inside `with writing()`.

        Args:
            values: the values, by the keys of their rows.
            header: the collection's new header, or None to keep it.
            is_new: whether the values replace all rows.
            floor: the key below which all rows are dropped, if any.

        Raises:
            OrbitError: a value cannot be saved, or the change is too large.
        """
        if len(values) > PAGE_ITEMS:
            self._rows.refuse(self._buffer.problem_with(self._space, SpaceChange(dict.fromkeys(values), is_new)))
        tracked, size = [], 0
        for key, value in values.items():
            tracked.append(each := self._rows.encode(self.declared, key, value))
            if (size := size + len(each.written)) > LARGEST_ROWS:
                self._rows.refuse(rows_problem(0, size))
        self.write(SpaceChange({each.key: each.written for each in tracked}, is_new, floor, header), tracked)

    def check_count(self, rows: int) -> None:
        """Raise InvocationFailed if this many rows are more than one call may change."""
        self._rows.refuse(rows_problem(rows, 0))

    def write(self, change: SpaceChange, values: Sequence[Tracked] = (), dropped: range = range(0)) -> None:
        """Put a change of the collection's rows into the actor's write buffer. Raises OrbitError.

        Call this inside `with writing()`. `WorkingRows.write` describes the arguments.
        """
        self._rows.write(self._space, change, values, dropped)
        _note_turn(values)

    def tell_loops(self, usage: Usage | None, keys: Iterable[bytes], found: bytes | None = None) -> None:
        """If the running task is inside an `async for` over this dict, record which keys the task uses.

        The loop later checks this record, to detect that its body has added a key to the dict.

        Args:
            usage: the object that lists the unfinished loops of the actor's running method, if any.
            keys: the keys that the task is about to change, or has just read.
            found: the row's bytes, if the task has just read the row.
        """
        if usage is not None and usage.loops and (last := usage.loops.get(name := self._loop_name())) is not None:
            view = self._buffer.view(self._space)
            last.before = {key: found or view.get(key) for key in keys}
            last.next = usage.loops[name] = Writes({})

    def _loop_name(self) -> tuple[str, int]:
        return self._space, id(running_loop() and asyncio.current_task())

    def clear(self) -> None:
        """Delete all rows and the header, even if the header does not fit the declaration. Raises OrbitError."""
        with self.writing():
            if self._buffer.header(self._space):
                self.write(SpaceChange(is_cleared=True))

    def expect_await(self, text: str) -> Callable[[], object]:
        """Catch a missing `await`: make the actor's turn fail at its end unless the returned function is called.

        Args:
            text: the expression that must be awaited, for the error message.
        """
        turn, token, unawaited = current_turn.get(), object(), self._rows.unawaited
        if turn is not None and turn.turns is self._turns and turn.instance is not None:
            self.writing()
            unawaited[token] = text
        return lambda: unawaited.pop(token, None)

    # ------------------------------------------------------------ reading

    async def get(self, key: bytes) -> bytes | None:
        """Return the bytes of a row, or None if there is no such row."""
        page = None
        while True:
            with self._buffer.lock:
                if (data := self._view().get(key)) is not IN_STORE:
                    return data
                if page is not None and self._buffer.covers(self._space, page):
                    return page.rows[0][1]
            page = await self._read(GetRows, [key])

    async def get_several(self, keys: Sequence[bytes]) -> dict[bytes, bytes | None]:
        """Read several rows with one read of the store, and return their bytes by key; None for a missing row.

        The result may lack some of the keys, and the caller must then read those again. One read returns at most one
        page of rows. The result is empty if that page is already out of date when it arrives.
        """
        page = await self._read(GetRows, keys[:PAGE_ITEMS])
        with self._buffer.lock:
            view = self._view()
            if not self._buffer.covers(self._space, page):
                return {}
            return {key: stored if (data := view.get(key)) is IN_STORE else data for key, stored in page.rows}

    async def scan(
        self,
        start: bytes,
        end: bytes | None,
        *,
        is_reversed: bool = False,
        limit: int | None = None,
        usage: Usage | None = None,
    ) -> AsyncGenerator[tuple[bytes, bytes], None]:
        """Yield the keys and bytes of the rows with start <= key < end, in the order of their keys.

        The scan sees changes that are made while it runs: it always yields the row that is next at that moment.

        Args:
            usage: if given, raise Misuse when the running task adds a key that the scan would reach.
        """
        page: RowPage | None = None
        stored: list[tuple[bytes, bytes | None]] = []  # the rest of the page, the next row last
        size, end = limit or _FIRST_PAGE, _TOP if end is None else end
        loops = {} if usage is None else usage.loops
        loops.setdefault(loop := self._loop_name(), Writes({}))
        # A skipped, deleted row may be back after an `await`, so only a yielded row moves `start` and `end`.
        low, high = start, end
        while limit != 0:
            with self._buffer.lock:
                view, gaps = self._view(), self._buffer.gaps.get(name := (self._space, self._is_admitted))
                left = (max(start, view.floor), end) if gaps is None else gaps.narrow(max(start, view.floor), end)
                if page is not None and (left[0] < low or left[1] > high or not self._buffer.covers(self._space, page)):
                    page, size = None, _FIRST_PAGE
                low, high = left
                if low >= high:
                    return
                while stored and not low <= stored[-1][0] < high:
                    stored.pop()
                data = None
                if view.hides_store or (page is not None and (stored or not page.has_more)):
                    if (row := _next_row(view, stored, low, high, is_reversed=is_reversed)) is None:
                        return
                    key, data = row
                    if data is None:
                        passed = (key, high) if is_reversed else (low, key + b"\0")
                        self._buffer.gaps.setdefault(name, Gaps()).note(*passed, is_empty=True)
                        continue
            if data is None:
                size = min(size, PAGE_ITEMS)
                page = await self._read(ScanRows, low, None if high == _TOP else high, size, is_reversed)
                stored = list(reversed(page.rows))
                size *= _GROWTH if limit is None else _GROWTH_WITH_LIMIT
            else:
                start, end = (start, key) if is_reversed else (key + b"\0", end)
                limit, writes = limit and limit - 1, loops[loop]
                yield key, data
                if writes.next is not None and limit != 0:
                    await self._check_loop(writes, start, end, page)

    async def _check_loop(self, writes: Writes, start: bytes, end: bytes, page: RowPage | None) -> None:
        """Raise Misuse if the body of a loop over this dict has added a key that the same loop would now reach.

        Only the keys with start <= key < end are checked.
        """
        before: dict[bytes, object] = {}
        while writes.next is not None:
            before |= {key: data for key, data in writes.before.items() if start <= key < end and key not in before}
            writes = writes.next
        for key, data in before.items():
            if data is IN_STORE and page is not None and _spans(page, key):
                before[key] = dict(page.rows).get(key)
            elif data is IN_STORE:  # once the store has the write, as in a stream, nobody knows: so it counts as new
                [(_, stored)] = (await self._read(GetRows, [key])).rows
                with self._buffer.lock:
                    before[key] = None if self._view().get(key) is IN_STORE else stored
            if before[key] is None and await self.get(key) is not None:
                name = f"self.{self.declared.name}"
                raise Misuse(
                    f"a loop over `{name}` has added {self.declared.row_name(key)}, and would reach it: loop over a "
                    f"copy, as in `for key, value in await {name}.items()`"
                )

    async def count(self) -> int:
        """Return the number of rows (items) in the collection."""
        page, own = None, dict[str, Tally]()
        while True:
            with self._buffer.lock:
                view = self._view()
                tallies = self._buffer.tallies if self._is_admitted else own
                tally = tallies.get(self._space)
                if view.hides_store:
                    tally = tallies[self._space] = tally or Tally.of(view, None)
                elif page is not None and self._buffer.covers(self._space, page):
                    if tally is None or tally.version != page.version:
                        tally = tallies[self._space] = Tally.of(view, page)
                    tally.learn(page)
                if tally is not None and not tally.unknown:
                    return tally.total
                keys = (tally or Tally(0, unknown=view.changed())).question()
            page = await self._read(GetRows, keys)

    async def _read(self, kind: type[GetRows | ScanRows], *arguments: Any) -> RowPage:
        turns = cast(Turns, self._turns)  # without a node, the buffer has all rows, and this is not called
        if get_ident() != turns.thread:
            reading = run_from_thread(self._read(kind, *arguments), turns.host.loop)
            return await asyncio.wrap_future(reading)
        self._rows.reads += 1
        if kind is ScanRows or not self._rows.reads % _READS_IN_A_ROW:
            await asyncio.sleep(0)
        await turns.commits.make_room()
        question = kind(turns.activation.actor, turns.activation.epoch, self._space, *arguments)
        try:
            (page,) = await turns.noting(turns.records.read([question]))
        except OrbitError as error:
            turns.commits.lose(f"its rows cannot be read: {error}")
            await asyncio.sleep(0)  # that has cancelled the method, which must not mistake this for its own error
            raise
        return cast(RowPage, page)

    # ------------------------------------------------------------ values

    def load(self, key: bytes, data: bytes) -> Any:
        """Decode the bytes of a row that was just read, and track the value for changes in place. Raises OrbitError.

        If the row's value is loaded already, return that same object. Code that may not change the actor gets a
        read-only copy.
        """
        reader = self._reader()
        with self._buffer.lock:
            if self._is_admitted and (tracked := self._rows.find(self._space, key, reader)) is not None:
                _note_turn([tracked])
                return tracked.value
            tracked, is_lasting = self._decode(key, data)
            if not is_lasting and not self._save_defaults(tracked, reader):
                self._check_repeatable(tracked, data)
            if not self._is_admitted:
                self._rows.has_frozen = True
                return freeze(tracked.value)
            self._rows.track(tracked, reader)
            _note_turn([tracked])
            return tracked.value

    def _decode(self, key: bytes, data: bytes) -> tuple[Tracked, bool]:
        """Decode the bytes of a row.

        Returns:
            The value, in a wrapper that detects changes in place, and a flag. The flag is True if decoding the same
            bytes again is certain to give an equal value.
        """
        codec = StateCodec(self.declared.values)
        try:
            value, written = codec.begin(data, None)
        except (BadState, ClusterError) as error:
            raise BadState(f"{self.declared.row_name(key)} cannot be read: {error.message}") from error
        tracked = Tracked(self.declared, key, value, codec)
        tracked.written = written or tracked.dump()
        return tracked, written is not None

    def _save_defaults(self, tracked: Tracked, reader: Turn | None) -> bool:
        """Write a row back, because decoding it has filled in a default value or applied an upgrade.

        Otherwise the next read would repeat that work, and might get a different value.

        Args:
            reader: the turn of the read-only method that has read the row; None for any other code.

        Returns:
            False if the row cannot be written now.
        """
        change, turns = SpaceChange({tracked.key: tracked.written}), self._turns
        if turns is None or not self._is_admitted or not turns.commits.is_alive:
            return False
        if reader is None:
            if self._buffer.problem_with(self._space, change, share=2):  # the rest is for the method's own changes
                return False
            self._buffer.write(self._space, change)
        elif turns.may_commit_alone():
            self._buffer.write(self._space, change)
            turns.activation.keep(turns.activation.state)
            turns.commits.add(turns.activation.change())
        else:
            return False
        return True

    def _check_repeatable(self, tracked: Tracked, data: bytes) -> None:
        if self._decode(tracked.key, data)[0].written != tracked.written:
            raise BadState(
                f"{tracked} was saved by an older class, and gets other defaults each time it is read. They cannot be "
                "saved now: first read the old values in a read-only method, outside of transactions and threads"
            )


def _note_turn(values: Sequence[Tracked]) -> None:
    """Without reference counts, record which turn's tasks may hold these values."""
    if not HAS_COUNTS and (turn := current_turn.get()) is not None:
        for tracked in values:
            if tracked.turn is None or tracked.turn() is None:
                tracked.turn = ref(turn)


def _spans(page: RowPage, key: bytes) -> bool:
    """Return whether a key lies in the range of keys that a page of a scan covers.

    The key must not come before the scan's current position. If the page covers the key but has no row with it, the
    store has no such row.
    """
    return not page.has_more or (key < page.rows[0][0]) != (key < page.rows[-1][0])


def _next_row(
    view: View, stored: Sequence[tuple[bytes, bytes | None]], start: bytes, end: bytes, *, is_reversed: bool
) -> tuple[bytes, bytes | None] | None:
    """Return the key and bytes of a scan's next row, by merging the write buffer with a page from the store.

    The bytes are None for a deleted row. The result is None if no row is left.
    """
    key = view.first_key(start, end, is_reversed=is_reversed)
    if (
        stored
        and not view.hides_store
        and (key is None or (stored[-1][0] > key if is_reversed else stored[-1][0] < key))
    ):
        return stored[-1]
    return None if key is None else (key, cast("bytes | None", view.get(key)))

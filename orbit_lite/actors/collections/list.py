"""`DurableList`, an actor's list that is saved as one row for each position.

The list's header holds its first and last positions, so appending and counting read no rows.
"""

from __future__ import annotations

import builtins
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Mapping, Sized
from functools import partialmethod
from itertools import islice
from operator import index
from typing import TYPE_CHECKING, Any, ClassVar, Generic, Self, TypeVar, cast, overload

from orbit_lite.actors.collections.access import Access
from orbit_lite.actors.collections.base import Collection, checked_count
from orbit_lite.actors.collections.pending import Scan
from orbit_lite.actors.model.limits import MOST_ROWS
from orbit_lite.actors.turns.declared import Misuse, key_of_position, list_header, position_of_key, positions_in
from orbit_lite.errors import StorageError
from orbit_lite.model.rows import SpaceChange

_V = TypeVar("_V")
_T = TypeVar("_T")


class DurableList(Collection, Generic[_V]):
    """A list of any size that the cluster saves for an actor. Declare it in the actor's class:

        messages: DurableList[Message]

    The list grows at its end, and an item keeps its position when older items are dropped. A negative position counts
    from the end. Reads need `await`, except for `len()`. The options are the same as those of `DurableDict`.

    `await items[position]` reads an item or raises IndexError, and `items[position] = value` replaces an item. `del
    items[:-100]` keeps the newest 100 items. After `items.clear()`, positions begin at 0 again.
    """

    _kind = "list"
    _INSTEAD: ClassVar[Mapping[str, str]] = {
        "for": "write `async for item in {0}`, or `await {0}[start:stop]` for a plain list",
        "[::step]": "write `{0}.items(reverse=True)`, or take every nth of `await {0}[start:stop]`",
        "popleft": "write `await {0}.pop(0)`",
        **dict.fromkeys(["==", "<", "copy", "+", "*"], "`await {0}[:]` is a plain list of it"),
        **dict.fromkeys(["in", "index", "count"], "search it with `async for item in {0}`, or keep a DurableDict"),
        **dict.fromkeys(
            ["insert", "appendleft", "remove", "sort", "reverse", "del", "pop(position)", "[:] ="],
            "its items keep their positions. Use `append`, `drop_oldest(count)`, `del {0}[:-count]`, `pop()`, "
            "`pop(0)` and `clear()`, or else a DurableDict",
        ),
    }

    def __set__(self, instance: object, content: Iterable[_V] | DurableList[_V]) -> None:
        self._assign(instance, content)

    # ------------------------------------------------------------ positions

    @property
    def positions(self) -> range:
        """The range of the items' positions. `positions.stop` is the position that the next item will get."""
        return _positions(self._access())

    def __len__(self) -> int:
        return len(self.positions)

    def __bool__(self) -> bool:
        return self._instance is None or bool(self.positions)

    def length(self) -> Coroutine[Any, Any, int]:
        """Return the number of items, as `len()` does."""

        async def length() -> int:
            return len(self)

        return self._read_later("{}.length()", length)

    def _key(self, position: int, positions: range) -> bytes:
        if (found := index(position) + (positions.stop if position < 0 else 0)) in positions:
            return key_of_position(found)
        there = f"positions {positions.start} to {positions.stop - 1}" if positions else "no items"
        raise IndexError(f"self.{self._name}[{position}] does not exist: the list has {there}")

    # ------------------------------------------------------------ changes

    def append(self, value: _V) -> int:
        """Add an item at the end, and return its position."""
        return self._add([value])

    def extend(self, values: Iterable[_V]) -> None:
        """Add items at the end. If any item is refused, no item is added."""
        self._add(self._take(values))

    def __iadd__(self, values: Iterable[_V]) -> Self:
        self.extend(values)
        return self

    def _take(self, content: Iterable[_V]) -> list[_V]:
        values = list(islice(rest := iter(content), MOST_ROWS + 1))
        if len(values) > MOST_ROWS:
            self._access().check_count(len(content if isinstance(content, Sized) else values))
        return [*values, *rest]

    def _replace(self, content: list[_V]) -> None:
        self._add(content, is_new=True)

    def _add(self, values: list[_V], *, is_new: bool = False) -> int:
        access = self._access()
        with access.writing():
            positions = positions_in(header := b"" if is_new else access.admit())
            first, end = positions.start, positions.stop
            if rows := {key_of_position(position): value for position, value in enumerate(values, end)}:
                floor = b"" if header else key_of_position(0)  # the store does not count a space with a floor
                access.put(rows, list_header(first, end + len(rows)), is_new=not header, floor=floor)
        return end

    def __setitem__(self, position: int, value: _V) -> None:
        if isinstance(cast(object, position), builtins.slice):
            self._refuse("[:] =")
        access = self._access()
        with access.writing():
            access.put({self._key(position, _positions(access)): value}, None, is_new=False)

    def drop_oldest(self, count: int = 1) -> None:
        """Remove the oldest items, at most `count`. That costs the same for any count."""
        access = self._access()
        with access.writing():
            positions = _positions(access)
            if dropped := positions[: checked_count(index(count), "count")]:
                header = list_header(dropped.stop, positions.stop)
                access.write(SpaceChange(floor=key_of_position(dropped.stop), header=header), dropped=dropped)

    def __delitem__(self, which: int | builtins.slice) -> None:
        """Remove the oldest items, or all items.

        `del items[:-100]` keeps only the newest 100 items, and `del items[:]` is the same as `clear()`. Other forms of
        `del` are refused.
        """
        if which == builtins.slice(None):
            return self.clear()
        if not isinstance(which, builtins.slice) or which.start or which.step or (which.stop or 0) >= 0:
            self._refuse("del")
        return self.drop_oldest(max(0, len(self) + which.stop))

    def pop(self, position: int = -1) -> Coroutine[Any, Any, _V]:
        """Remove and return the newest item, whose position the next new item takes. `pop(0)` removes the oldest item.

        Raises IndexError if the list is empty.
        """
        if position not in (0, -1):
            self._refuse("pop(position)")

        async def pop(self: Self) -> Any:
            access = self._access()
            while positions := _positions(access):
                data = await _row(access, key := key_of_position(positions[position]))
                with access.writing():
                    if data is None or positions != _positions(access):
                        continue  # another task has changed the list
                    value = access.load(key, data)
                    if position:
                        access.write(SpaceChange({key: None}, header=list_header(positions.start, positions.stop - 1)))
                    else:
                        self.drop_oldest()
                    return value
            raise IndexError(f"pop from the empty list self.{self._name}")

        return self._change_later("{}.pop(0)" if position == 0 else "{}.pop()", pop)

    # ------------------------------------------------------------ reads

    @overload
    def __getitem__(self, position: int) -> Coroutine[Any, Any, _V]: ...

    @overload
    def __getitem__(self, position: builtins.slice) -> Scan[_V]: ...

    def __getitem__(self, position: int | builtins.slice) -> Coroutine[Any, Any, Any]:
        """Return the item at a position, or else raise IndexError. `[start:stop]` returns a range, as `slice` does."""
        if not isinstance(position, builtins.slice):
            return self._read_later("{}[position]", lambda: self._for_reading()._get(position))
        if position.step not in (None, 1):
            self._refuse("[::step]")
        return self.slice(position.start, position.stop)

    async def _get(self, position: int) -> Any:
        access, data = self._access(), None
        while data is None:  # another task has removed the item
            data = await _row(access, key := self._key(position, _positions(access)))
        return access.load(key, data)

    @overload
    def get(self, position: int) -> Coroutine[Any, Any, _V | None]: ...

    @overload
    def get(self, position: int, default: _T) -> Coroutine[Any, Any, _V | _T]: ...

    def get(self, position: int, default: Any = None) -> Coroutine[Any, Any, Any]:
        """Return the item at a position, or else the default."""

        async def get() -> Any:
            try:
                return await self._for_reading()._get(position)
            except IndexError:
                return default

        return self._read_later("{}.get(position)", get)

    def slice(self, start: int | None = None, stop: int | None = None) -> Scan[_V]:
        """Return the items with start <= position < stop, for `async for`, or as a list for `await`.

        Positions that the list does not have are skipped.
        """
        return self._scan("{}.slice(start, stop)", Access.load, start, stop)

    def items(
        self, start: int | None = None, stop: int | None = None, *, reverse: bool = False, limit: int | None = None
    ) -> Scan[tuple[int, _V]]:
        """Return (position, item) pairs with start <= position < stop, for `async for`, or as a list for `await`.

        Args:
            reverse: the newest item first.
            limit: at most this many items.
        """

        def item(access: Access, key: bytes, data: bytes) -> tuple[int, _V]:
            return position_of_key(key), access.load(key, data)

        return self._scan("{}.items()", item, start, stop, reverse=reverse, limit=checked_count(limit, "limit"))

    def __aiter__(self) -> AsyncIterator[_V]:
        return self._for_reading()._each()

    async def _each(self) -> AsyncIterator[_V]:
        position = 0
        while position < (stop := self.positions.stop):  # as in a plain list, a loop reaches what it appends
            async for value in self.slice(position or None):
                yield value
            position = stop

    def __reversed__(self) -> Scan[_V]:
        return self._scan("reversed({})", Access.load, None, None, reverse=True)

    def _scan(
        self,
        form: str,
        make: Callable[[Access, bytes, bytes], _T],
        start: int | None,
        stop: int | None,
        *,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Scan[_T]:
        before = self.positions if make is Access.load and not reverse else range(0)  # a slice looks like a copy

        async def each(self: Self) -> AsyncIterator[_T]:
            access = self._access()
            positions = _positions(access)
            if positions != before:
                meant = range(before.stop)[start:stop]
                meant = range(max(meant.start, before.start), meant.stop)
                if meant and not (meant[0] in positions and meant[-1] in positions):
                    text = form.format(f"self.{self._name}")
                    raise Misuse(f"`{text}` is no copy, and has lost items: write `await {text}` before removing them")
            asked = range(positions.stop)[start:stop]
            first = max(asked.start, positions.start)
            most = limit if start is None and stop is None else min(len(asked), len(asked) if limit is None else limit)
            rows = access.scan(key_of_position(first), key_of_position(asked.stop), is_reversed=reverse, limit=most)
            async for key, data in rows:
                yield make(access, key, data)
                self._check_swap()

        return Scan(self._name, form, lambda: each(self._for_reading()))

    if not TYPE_CHECKING:

        def __add__(self, _):
            self._refuse("+")

        __radd__ = __add__
        __mul__ = __rmul__ = partialmethod(Collection._refuse, "*")
        __lt__ = __le__ = __gt__ = __ge__ = partialmethod(Collection._refuse, "<")


async def _row(access: Access, key: bytes) -> bytes | None:
    """Return the bytes of a list's item, or None if another task has removed it during the read.

    Raises StorageError if the item should exist, but the store lacks it.
    """
    if (data := await access.get(key)) is None and position_of_key(key) in _positions(access):
        raise StorageError(f"the store has lost {access.declared.row_name(key)}")
    return data


def _positions(access: Access) -> range:
    return positions_in(access.admit())

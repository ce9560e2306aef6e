"""`DurableDict` and `DurableList`: all that a program can do with them.

Changes need no `await`, since they go to the write buffer. Reads need one, since the rows may be on disk. What a plain
dict or list can do and these cannot raises at once, and says what to write.
"""

from __future__ import annotations

import builtins
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Mapping
from contextlib import suppress
from operator import index
from typing import TYPE_CHECKING, Any, ClassVar, Generic, NoReturn, Self, TypedDict, TypeVar, Unpack, cast, overload

from orbit_lite.durable._access import Access
from orbit_lite.durable._buffer import WriteBuffer
from orbit_lite.durable._declared import Misuse, key_of_position, list_header, position_of_key, positions_in
from orbit_lite.durable._declaring import Declarable, is_constructing
from orbit_lite.durable._keys import after as after_prefix
from orbit_lite.durable._pending import Pending, Scan
from orbit_lite.durable._state_attribute import turns_of
from orbit_lite.durable._working_rows import WorkingRows
from orbit_lite.model._rows import SpaceChange

__all__ = ["DurableDict", "DurableList"]

_K = TypeVar("_K")
_V = TypeVar("_V")
_T = TypeVar("_T")

#: No default was given, and a key has no value.
_MISSING: Any = object()
_ABSENT: Any = object()


class Collection(Declarable):
    """What both kinds of collection share."""

    #: For what a program may try, what to write instead. {0} stands for the collection.
    _INSTEAD: ClassVar[Mapping[str, str]]

    # ------------------------------------------------------------ the attribute

    def __delete__(self, instance: object) -> None:
        self.__get__(instance).clear()

    def _assign(self, instance: object, content: Any, copy: Callable[[Any], Any]) -> None:
        own = self.__get__(instance)
        if isinstance(content, type(self)) and content._instance is None:
            if content._options not in (self._options, (None, ())):
                raise Misuse(f"give the options in the class body: `{own._name}: … = {type(self).__name__}(…)`")
            content = ()
        elif isinstance(content, type(self)) and content._instance is instance and content._name == own._name:
            return  # after `+=`
        elif content is None:
            raise Misuse(f"`self.{own._name}` cannot be None: write `self.{own._name}.clear()`")
        if content := copy(content):
            own._replace(content)
        elif turns_of(instance) is not None or own._plain_rows() is not None:  # else `__init__` runs
            own.clear()

    def _replace(self, content: Any) -> None:
        raise NotImplementedError

    @property
    def _name(self) -> str:
        return "items" if self._declared is None else self._declared.name

    def _access(self) -> Access:
        declared, instance = self._declared, self._instance
        if declared is None or instance is None:
            example = f"`items: {type(self).__name__}[{'str, int' if self._kind == 'dict' else 'str'}]`"
            raise Misuse(
                f"this collection belongs to no actor: declare it in the body of an @actor class, as {example}"
            )
        if (turns := turns_of(instance)) is not None:
            return Access(declared, turns.state.rows or turns.state.open_rows(declared.spaces), turns)
        if is_constructing.get():
            raise Misuse(f"`self.{self._name}` cannot be used in `__init__`: use it in `async def on_activate(self)`")
        if (rows := self._plain_rows()) is None:
            rows = WorkingRows(WriteBuffer({}))
            if declared.slot is not None:
                declared.slot.__set__(instance, rows)
            elif hasattr(instance, "__dict__"):
                vars(instance)[declared.name] = rows
            else:
                raise Misuse(f"without a node, {type(instance).__name__} needs {declared.name!r} in its __slots__")
        return Access(declared, rows, None)

    def _plain_rows(self) -> WorkingRows | None:
        """Return the rows that an instance without a node keeps in memory, if it has any yet."""
        slot = None if self._declared is None else self._declared.slot
        with suppress(AttributeError, KeyError):
            rows: WorkingRows = self._instance.__dict__[self._name] if slot is None else slot.__get__(self._instance)
            return rows
        return None

    # ------------------------------------------------------------ both kinds

    def clear(self) -> None:
        """Remove everything. That costs the same for any length. The positions of a list begin at 0 again."""
        self._access().clear()

    def _change_later(self, form: str, change: Callable[[], Coroutine[Any, Any, _T]]) -> Pending[_T]:
        """Return a change that needs a read. If it is never awaited, the turn fails."""
        awaited = self._access().expect_await(form.format(f"self.{self._name}"))

        def begin() -> Coroutine[Any, Any, _T]:
            awaited()
            return change()

        return Pending(self._name, form, begin)

    def _refuse(self, what: str) -> NoReturn:
        instead = self._INSTEAD[what].format(f"self.{self._name}")
        raise Misuse(f"a {type(self).__name__} cannot do `{what}`: {instead}")

    @property
    def _orbit_advice(self) -> str:
        """What to write instead of returning or saving the collection; see `kind_of`."""
        return self._INSTEAD["copy"].format(f"self.{self._name}")

    def __repr__(self) -> str:
        return f"<{type(self).__name__}{'' if self._declared is None else f' {self._name}'}>"

    if not TYPE_CHECKING:  # so that type checkers find these mistakes, too
        __hash__ = object.__hash__

        def __getattr__(self, name):
            if name in self._INSTEAD:
                self._refuse(name)
            raise AttributeError(f"a {type(self).__name__} has no attribute {name!r}", name=name, obj=self)

        def __copy__(self, *_):
            return self if self._instance is None else self._refuse("copy")

        __deepcopy__ = __copy__

        def __iter__(self):
            self._refuse("for")

        def __contains__(self, _):
            self._refuse("in")

        def __eq__(self, other):
            return self._refuse("==") if isinstance(other, list | dict) else NotImplemented


class Bounds(TypedDict, Generic[_K], total=False):
    """Which keys of a dict to read; see `DurableDict.items`."""

    start: _K | None
    stop: _K | None
    prefix: str | bytes | tuple[Any, ...] | None
    after: _K | None
    reverse: bool
    limit: int | None


class DurableDict(Collection, Generic[_K, _V]):
    """A dict of any size that the cluster keeps for an actor, ordered by key. Declare it in the actor's class:

        posts: DurableDict[str, int]

    Changes are saved with the state that the method leaves, or not at all. Reads need `await`, and see those changes.
    `d[key] = value`, `del d[key]` and `d.clear()` change it, and `await d[key]` reads a value or raises KeyError.

    Args:
        saved_as: the attribute's earlier name, as in `posts: DurableDict[str, int] = DurableDict(saved_as="counts")`.
        upgrades: functions that migrate older values, oldest first, as those of `@actor` do for the state.
    """

    _kind = "dict"
    _INSTEAD: ClassVar[Mapping[str, str]] = {
        "for": "write `async for key in {0}`, or `async for key, value in {0}.items()`",
        "in": "write `await {0}.contains(key)`",
        "len()": "write `await {0}.length()`",
        "if": "write `if await {0}.length()`",
        "popitem": "find a key with `await {0}.keys(limit=1)`, and write `await {0}.pop(key)`",
        **dict.fromkeys(["==", "copy"], "`dict(await {0}.items())` is a plain dict of it"),
        **dict.fromkeys(["set", "put", "add"], "write `{0}[key] = value`"),
        **dict.fromkeys(["delete", "remove", "discard"], "write `del {0}[key]`"),
    }

    def __set__(self, instance: object, content: Mapping[_K, _V] | DurableDict[_K, _V]) -> None:
        self._assign(instance, content, dict)

    # ------------------------------------------------------------ changes

    def __setitem__(self, key: _K, value: _V) -> None:
        self._put([(key, value)])

    def update(self, items: Mapping[_K, _V] | Iterable[tuple[_K, _V]]) -> None:
        """Set several keys. If a key or a value is refused, none is set."""
        self._put(items.items() if isinstance(items, Mapping) else items)

    def _replace(self, content: Mapping[_K, _V]) -> None:
        self._put(content.items(), is_new=True)

    def _put(self, items: Iterable[tuple[_K, _V]], *, is_new: bool = False) -> None:
        access = self._access()
        values = {access.declared.encode(key): value for key, value in items}
        with access.writing():
            header = b"" if is_new else access.admit()
            if values:
                access.put(values, header or access.declared.dict_header(next(iter(values))), is_new=not header)

    def __delitem__(self, key: _K) -> None:
        """Remove a key, if it is there."""
        access = self._access()
        with access.writing():
            change = SpaceChange({access.declared.encode(key): None})
            if access.admit():
                access.write(change)

    @overload
    def pop(self, key: _K) -> Coroutine[Any, Any, _V]: ...

    @overload
    def pop(self, key: _K, default: _T) -> Coroutine[Any, Any, _V | _T]: ...

    def pop(self, key: _K, default: Any = _MISSING) -> Coroutine[Any, Any, Any]:
        """Remove a key and return its value, or else the default. Raises KeyError if there is neither."""

        async def pop() -> Any:
            if (value := await self._get(key, _MISSING if default is _MISSING else _ABSENT)) is _ABSENT:
                return default
            del self[key]
            return value

        return self._change_later("{}.pop(key)", pop)

    def setdefault(self, key: _K, default: _V) -> Coroutine[Any, Any, _V]:
        """Return the value of a key. If there is none, set and return the default."""

        async def setdefault() -> Any:
            if (value := await self._get(key, _ABSENT)) is _ABSENT:
                self[key] = value = default
            return value

        return self._change_later("{}.setdefault(key, default)", setdefault)

    # ------------------------------------------------------------ reads

    def __getitem__(self, key: _K) -> Coroutine[Any, Any, _V]:
        """Return the value of a key. Raises KeyError."""
        return Pending(self._name, "{}[key]", lambda: self._get(key, _MISSING))

    @overload
    def get(self, key: _K) -> Coroutine[Any, Any, _V | None]: ...

    @overload
    def get(self, key: _K, default: _V) -> Coroutine[Any, Any, _V]: ...

    @overload
    def get(self, key: _K, default: _T) -> Coroutine[Any, Any, _V | _T]: ...

    def get(self, key: _K, default: Any = None) -> Coroutine[Any, Any, Any]:
        """Return the value of a key, or else the default."""
        return Pending(self._name, "{}.get(key)", lambda: self._get(key, default))

    async def _get(self, key: _K, default: Any) -> Any:
        access = self._access()
        row = access.declared.encode(key)
        if (data := await access.get(row)) is not None:
            return access.load(row, data)
        if default is _MISSING:
            raise KeyError(key)
        return default

    def contains(self, key: _K) -> Coroutine[Any, Any, bool]:
        """Return whether the dict has a key."""

        async def contains() -> bool:
            access = self._access()
            return await access.get(access.declared.encode(key)) is not None

        return Pending(self._name, "{}.contains(key)", contains)

    def length(self) -> Coroutine[Any, Any, int]:
        """Return the number of keys, without reading them."""
        return Pending(self._name, "{}.length()", lambda: self._access().count())

    def items(self, **bounds: Unpack[Bounds[_K]]) -> Scan[tuple[_K, _V]]:
        """Return keys and values in the order of the keys, for `async for`, or as a list for `await`.

        Args:
            start, stop: only keys with start <= key < stop, also in reverse.
            prefix: only texts or bytes that begin with this, or tuples that begin with these items.
            after: only keys that come after this one in the order of reading, such as the last key of the last page.
            reverse: the largest key first.
            limit: at most this many.
        """
        return self._scan(
            "items", lambda access, key, data: (access.declared.decode(key), access.load(key, data)), **bounds
        )

    def keys(self, **bounds: Unpack[Bounds[_K]]) -> Scan[_K]:
        """Like `items`, but return only the keys."""
        return self._scan("keys", lambda access, key, _: access.declared.decode(key), **bounds)

    def values(self, **bounds: Unpack[Bounds[_K]]) -> Scan[_V]:
        """Like `items`, but return only the values."""
        return self._scan("values", Access.load, **bounds)

    def __aiter__(self) -> AsyncIterator[_K]:
        return aiter(self.keys())

    def __reversed__(self) -> Scan[_K]:
        return self.keys(reverse=True)

    def _scan(
        self,
        method: str,
        make: Callable[[Access, bytes, bytes], _T],
        *,
        start: _K | None = None,
        stop: _K | None = None,
        prefix: Any = None,
        after: _K | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Scan[_T]:
        encode = self._access().declared.encode
        starts = [] if start is None else [encode(start)]
        ends = [] if stop is None else [encode(stop)]
        if prefix is not None:
            starts.append(encode(prefix, is_prefix=True))
            ends.append(after_prefix(starts[-1]))
        if after is not None and reverse:
            ends.append(encode(after))
        elif after is not None:
            starts.append(encode(after) + b"\0")
        first, end, most = max(starts, default=b""), min(ends, default=None), _count(limit, "limit")

        async def each() -> AsyncIterator[_T]:
            access = self._access()
            async for key, data in access.scan(first, end, is_reversed=reverse, limit=most):
                yield make(access, key, data)

        return Scan(self._name, f"{{}}.{method}()", each)

    if not TYPE_CHECKING:

        def __len__(self):  # noqa: PLE0303  # it never returns
            self._refuse("len()")

        def __bool__(self):
            return self._instance is None or self._refuse("if")


class DurableList(Collection, Generic[_V]):
    """A list of any size that the cluster keeps for an actor. Declare it in the actor's class:

        messages: DurableList[Message]

    It grows at its end, and an item keeps its position when older ones are dropped. A negative position counts from the
    end. Changes, reads and options are as in `DurableDict`, but `len()` needs no `await`. `await items[position]` reads
    an item or raises IndexError, `items[position] = value` replaces it, `del items[:-100]` keeps the newest 100, and
    `items.clear()` begins anew at position 0.
    """

    _kind = "list"
    _INSTEAD: ClassVar[Mapping[str, str]] = {
        "for": "write `async for item in {0}`, or `await {0}[start:stop]` for a plain list",
        "[::step]": "write `{0}.items(reverse=True)`, or take every nth of `await {0}[start:stop]`",
        "popleft": "write `await {0}.pop(0)`",
        **dict.fromkeys(["==", "copy", "+"], "`await {0}[:]` is a plain list of it"),
        **dict.fromkeys(["in", "index", "count"], "search it with `async for item in {0}`, or keep a DurableDict"),
        **dict.fromkeys(
            ["insert", "remove", "sort", "reverse", "del", "pop(position)", "[:] ="],
            "its items keep their positions. Use `append`, `drop_oldest(count)`, `del {0}[:-count]`, `pop()` and "
            "`pop(0)`, or else a DurableDict",
        ),
    }

    def __set__(self, instance: object, content: Iterable[_V] | DurableList[_V]) -> None:
        self._assign(instance, content, list)

    # ------------------------------------------------------------ positions

    @property
    def positions(self) -> range:
        """The positions of the items, from the oldest to the newest. `positions.stop` is that of the next one."""
        return _positions(self._access())

    def __len__(self) -> int:
        return len(self.positions)

    def __bool__(self) -> bool:
        return self._instance is None or bool(self.positions)

    def length(self) -> Coroutine[Any, Any, int]:
        """Return the number of items, as `len()` does."""

        async def length() -> int:
            return len(self)

        return Pending(self._name, "{}.length()", length)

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
        """Add items at the end. If one is refused, none is added."""
        self._add(list(values))

    def __iadd__(self, values: Iterable[_V]) -> Self:
        self.extend(values)
        return self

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
            if dropped := positions[: _count(index(count), "count")]:
                access.write(
                    SpaceChange(floor=key_of_position(dropped.stop), header=list_header(dropped.stop, positions.stop))
                )

    def __delitem__(self, which: int | builtins.slice) -> None:
        """`del items[:-100]` drops all but the newest 100, and `del items[:]` is `clear()`."""
        if which == builtins.slice(None):
            return self.clear()
        if not isinstance(which, builtins.slice) or which.start or which.step or (which.stop or 0) >= 0:
            self._refuse("del")
        return self.drop_oldest(max(0, len(self) + which.stop))

    def pop(self, position: int = -1) -> Coroutine[Any, Any, _V]:
        """Remove and return the newest item, whose position is then free, or with 0 the oldest. Raises IndexError."""
        if position not in (0, -1):
            self._refuse("pop(position)")

        async def pop() -> Any:
            access = self._access()
            while positions := _positions(access):
                data = await access.get(key := key_of_position(positions[position]))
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
        """Return the item at a position, or else raise IndexError. For `[start:stop]`, see `slice`."""
        if not isinstance(position, builtins.slice):
            return Pending(self._name, "{}[position]", lambda: self._get(position))
        if position.step not in (None, 1):
            self._refuse("[::step]")
        return self.slice(position.start, position.stop)

    async def _get(self, position: int) -> Any:
        access, data = self._access(), None
        while data is None:  # another task has removed the item
            data = await access.get(key := self._key(position, _positions(access)))
        return access.load(key, data)

    @overload
    def get(self, position: int) -> Coroutine[Any, Any, _V | None]: ...

    @overload
    def get(self, position: int, default: _T) -> Coroutine[Any, Any, _V | _T]: ...

    def get(self, position: int, default: Any = None) -> Coroutine[Any, Any, Any]:
        """Return the item at a position, or else the default."""

        async def get() -> Any:
            try:
                return await self._get(position)
            except IndexError:
                return default

        return Pending(self._name, "{}.get(position)", get)

    def slice(self, start: int | None = None, stop: int | None = None) -> Scan[_V]:
        """Return the items with start <= position < stop that the list has, for `await` or `async for`."""
        return self._scan("{}.slice(start, stop)", Access.load, start, stop)

    def items(
        self, start: int | None = None, stop: int | None = None, *, reverse: bool = False, limit: int | None = None
    ) -> Scan[tuple[int, _V]]:
        """Like `slice`, but return each item with its position. reverse: the newest first. limit: at most this many."""

        def item(access: Access, key: bytes, data: bytes) -> tuple[int, _V]:
            return position_of_key(key), access.load(key, data)

        return self._scan("{}.items()", item, start, stop, reverse=reverse, limit=_count(limit, "limit"))

    def __aiter__(self) -> AsyncIterator[_V]:
        return aiter(self.slice())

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
        async def each() -> AsyncIterator[_T]:
            access = self._access()
            positions = _positions(access)
            asked = range(positions.stop)[start:stop]
            first = max(asked.start, positions.start)
            most = limit if start is None and stop is None else min(len(asked), len(asked) if limit is None else limit)
            rows = access.scan(key_of_position(first), key_of_position(asked.stop), is_reversed=reverse, limit=most)
            async for key, data in rows:
                yield make(access, key, data)

        return Scan(self._name, form, each)

    if not TYPE_CHECKING:

        def __add__(self, _):
            self._refuse("+")

        __radd__ = __add__


def _positions(access: Access) -> range:
    return positions_in(access.admit())


def _count(count: int | None, name: str) -> int | None:
    if count is not None and index(count) < 0:
        raise ValueError(f"{name}={count}: must not be negative")
    return count

"""`DurableDict`, an actor's dict that is saved as one row for each key. The rows sort like the dict's keys."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Mapping
from functools import partialmethod
from typing import TYPE_CHECKING, Any, ClassVar, Generic, Self, TypedDict, TypeVar, Unpack, cast, overload

from orbit_lite.actors.collections.access import Access
from orbit_lite.actors.collections.base import Collection, checked_count
from orbit_lite.actors.collections.pending import Scan
from orbit_lite.actors.model.limits import MOST_ROWS
from orbit_lite.actors.store.keys import after as after_prefix
from orbit_lite.actors.store.keys import without_key
from orbit_lite.model.rows import SpaceChange

_K = TypeVar("_K")
_V = TypeVar("_V")
_T = TypeVar("_T")

#: Sentinels: `_MISSING` says that no default was given, and `_ABSENT` that a key has no value.
_MISSING: Any = object()
_ABSENT: Any = object()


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
        "fromkeys": "write `{0} = dict.fromkeys(keys, value)`",
        "popitem": "find a key with `await {0}.keys(limit=1)`, and write `await {0}.pop(key)`",
        **dict.fromkeys(["==", "copy", "|"], "`dict(await {0}.items())` is a plain dict of it"),
        **dict.fromkeys(["set", "put", "add"], "write `{0}[key] = value`"),
        **dict.fromkeys(["delete", "remove", "discard"], "write `del {0}[key]`"),
    }

    def __set__(self, instance: object, content: Mapping[_K, _V] | DurableDict[_K, _V]) -> None:
        self._assign(instance, content)

    # ------------------------------------------------------------ changes

    def __setitem__(self, key: _K, value: _V) -> None:
        access = self._access()
        self._put(access, {access.declared.encode_new(key): value})

    def update(self, items: Mapping[_K, _V] | Iterable[tuple[_K, _V]] = (), **named: _V) -> None:
        """Set several keys. If a key or a value is refused, none is set."""
        self._put(self._access(), self._take(items) | self._take(named))

    def __ior__(self, items: Mapping[_K, _V] | Iterable[tuple[_K, _V]]) -> Self:
        self.update(items)
        return self

    def _take(self, content: Any) -> dict[bytes, _V]:
        if isinstance(content, Mapping) and len(content) > MOST_ROWS:
            self._access().check_count(len(content))
        values, access = {}, None
        has_keys = hasattr(content, "keys")  # as `dict` decides it
        for key, value in ((key, content[key]) for key in content.keys()) if has_keys else content:  # noqa: SIM118
            access = access or self._access()  # `__init__` may assign an empty dict
            values[access.declared.encode_new(key)] = value
            if len(values) > MOST_ROWS:
                access.check_count(len(values))
        return values

    def _replace(self, content: dict[bytes, _V]) -> None:
        self._put(self._access(), content, is_new=True)

    def _put(self, access: Access, values: dict[bytes, _V], *, is_new: bool = False) -> None:
        with access.writing():
            header = b"" if is_new else access.admit()
            if values:
                access.tell_loops(self._running_usage(), values)
                header, is_new = header or access.declared.dict_header(next(iter(values))), not header
                access.put(values, without_key(header), is_new=is_new)

    def __delitem__(self, key: _K) -> None:
        """Remove a key, if it is there."""
        access = self._access()
        with access.writing():
            rows = {access.declared.encode(key): None}
            if header := access.admit():
                access.tell_loops(self._running_usage(), rows)
                access.write(SpaceChange(rows, header=without_key(header)))

    @overload
    def pop(self, key: _K) -> Coroutine[Any, Any, _V]: ...

    @overload
    def pop(self, key: _K, default: _T) -> Coroutine[Any, Any, _V | _T]: ...

    def pop(self, key: _K, default: Any = _MISSING) -> Coroutine[Any, Any, Any]:
        """Remove a key and return its value, or else the default. Raises KeyError if there is neither."""

        async def pop(self: Self) -> Any:
            if (value := await self._get(key, _MISSING if default is _MISSING else _ABSENT)) is _ABSENT:
                return default
            del self[key]
            return value

        return self._change_later("{}.pop(key)", pop)

    def setdefault(self, key: _K, default: _V | None = None) -> Coroutine[Any, Any, _V]:
        """Return the value of a key. If there is none, set and return the default."""

        async def setdefault(self: Self) -> Any:
            if (value := await self._get(key, _ABSENT)) is _ABSENT:
                self[key] = value = cast(_V, default)
            return value

        return self._change_later("{}.setdefault(key, default)", setdefault)

    # ------------------------------------------------------------ reads

    def __getitem__(self, key: _K) -> Coroutine[Any, Any, _V]:
        """Return the value of a key. Raises KeyError."""
        return self._read_later("{}[key]", lambda: self._for_reading()._get(key, _MISSING))

    @overload
    def get(self, key: _K) -> Coroutine[Any, Any, _V | None]: ...

    @overload
    def get(self, key: _K, default: _V) -> Coroutine[Any, Any, _V]: ...

    @overload
    def get(self, key: _K, default: _T) -> Coroutine[Any, Any, _V | _T]: ...

    def get(self, key: _K, default: Any = None) -> Coroutine[Any, Any, Any]:
        """Return the value of a key, or else the default."""
        return self._read_later("{}.get(key)", lambda: self._for_reading()._get(key, default))

    async def _get(self, key: _K, default: Any) -> Any:
        access = self._access()
        row = access.declared.encode(key)
        if (data := await access.get(row)) is not None:
            access.tell_loops(self._usage, (row,), data)
            return access.load(row, data)
        if default is _MISSING:
            raise KeyError(key)
        return default

    def contains(self, key: _K) -> Coroutine[Any, Any, bool]:
        """Return whether the dict has a key."""

        async def contains() -> bool:
            access = self._access()
            return await access.get(access.declared.encode(key)) is not None

        return self._read_later("{}.contains(key)", contains)

    def length(self) -> Coroutine[Any, Any, int]:
        """Return the number of keys, without reading them."""
        return self._read_later("{}.length()", lambda: self._access().count())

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
        """Return the keys in order, for `async for`, or as a list for `await`. It takes the options of `items`."""
        return self._scan("keys", lambda access, key, _: access.declared.decode(key), **bounds)

    def values(self, **bounds: Unpack[Bounds[_K]]) -> Scan[_V]:
        """Return the values in key order, for `async for`, or as a list for `await`. Options are as for `items`."""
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
        first, end, most = max(starts, default=b""), min(ends, default=None), checked_count(limit, "limit")

        async def each(self: Self) -> AsyncIterator[_T]:
            access = self._access()
            async for key, data in access.scan(
                first, end, is_reversed=reverse, limit=most, usage=self._running_usage()
            ):
                yield make(access, key, data)
                self._check_swap()

        return Scan(self._name, f"{{}}.{method}()", lambda: each(self._for_reading()))

    if not TYPE_CHECKING:
        __or__ = __ror__ = partialmethod(Collection._refuse, "|")

        def __len__(self):  # noqa: PLE0303  # it never returns
            self._refuse("len()")

        def __bool__(self):
            return self._instance is None or self._refuse("if")

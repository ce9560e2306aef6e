"""Catches a missing `await` on a read of a collection, by returning a coroutine that refuses every other use.

A plain coroutine is truthy, compares unequal to everything, and can be formatted. So without `await`,
`if d.contains(key):` would be silently wrong.
"""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Generator
from typing import TYPE_CHECKING, Any, NoReturn, TypeVar, cast
from weakref import ref

from orbit_lite.actors.turns.declared import Misuse
from orbit_lite.actors.turns.usage import Usage

_T = TypeVar("_T")

_set = object.__setattr__  # for speed: `Pending.__setattr__` is a Python call
_OPERATORS = ("add", "sub", "mul", "truediv", "floordiv", "mod", "pow", "and", "or", "xor", "lshift", "rshift")
_USES = (
    *("int", "float", "index", "str", "format", "len", "reversed", "contains", "neg", "abs", "round"),
    *("pos", "invert", "divmod", "rdivmod", "getitem", "setitem", "delitem", "eq", "ne", "lt", "le", "gt", "ge"),
    *_OPERATORS,
    *(f"r{name}" for name in _OPERATORS),
)


class Pending(Coroutine[Any, Any, _T]):
    """A lazy coroutine for an operation on a collection. Any use other than `await` raises an error with advice.

    Args:
        name: the collection's attribute name.
        form: how a program writes the operation, with {} for the collection, such as "{}.get(key)".
        begin: creates the real coroutine, when this object is first awaited.
    """

    __slots__ = ("_begin", "_form", "_name", "_work")

    _why = "reads from the store"
    _name: str
    _form: str
    _begin: Callable[[], Coroutine[Any, Any, _T]]
    _work: Coroutine[Any, Any, _T] | None

    def __init__(self, name: str, form: str, begin: Callable[[], Coroutine[Any, Any, _T]]) -> None:
        _set(self, "_name", name)
        _set(self, "_form", form)
        _set(self, "_begin", begin)
        _set(self, "_work", None)

    def _started(self) -> Coroutine[Any, Any, _T]:
        if (work := self._work) is None:
            _set(self, "_work", work := self._begin())
            _set(self, "_begin", None)  # a finished task must not keep the collection, as a swap would
        return work

    def __await__(self) -> Generator[Any, None, _T]:
        return self._started().__await__()

    def send(self, value: Any) -> Any:
        return self._started().send(value)

    def throw(self, *error: Any) -> Any:
        return self._started().throw(*error)

    def close(self) -> None:
        self._started().close()

    @property
    def _text(self) -> str:
        return self._form.format(f"self.{self._name}")

    @property
    def _orbit_advice(self) -> str:
        """A hint that tells the programmer to `await` this object.

        If a program uses or returns the object without `await`, `kind_of` adds this hint to the error.
        """
        return f"write `await {self._text}`"

    def _refuse(self, *_: object) -> NoReturn:
        raise Misuse(f"`{self._text}` {self._why}: {self._orbit_advice}")

    def _refuse_update(self, _: object) -> NoReturn:
        row = f"self.{self._name}[key]"
        raise Misuse(f"`{self._text}` reads from the store: write `{row} = await {row} + 1`, or `.get(key, 0)` in it")

    def __bool__(self) -> bool:
        if not sys._getframe(1).f_globals.get("__name__", "").startswith("asyncio."):  # which asks in a task's `repr`
            self._refuse()
        return True

    def __repr__(self) -> str:
        return f"<{self._text}, which needs `await`>"

    if not TYPE_CHECKING:  # so that type checkers find these mistakes, too

        def __getattr__(self, name):
            if name.startswith(("_", "cr_", "gi_")):  # asyncio looks for them
                raise AttributeError(name)
            self._refuse()

        def __iter__(self):
            yield self._refuse()  # `dict(…)` replaces the error if it comes any earlier

        def __setattr__(self, name, value):
            if not name.startswith("_"):
                self._refuse()
            object.__setattr__(self, name, value)


for _name in _USES:
    setattr(Pending, f"__{_name}__", Pending._refuse)
for _name in _OPERATORS:
    setattr(Pending, f"__i{_name}__", Pending._refuse_update)


class Read(Pending[_T]):
    """An awaitable read of one value from a collection.

    If the program never awaits the read, the actor's method call fails. That catches mistakes such as
    `d.get(key) is None`, where this object cannot raise an error itself, because `is` calls none of its methods.
    """

    __slots__ = ("__weakref__", "_notes", "_token")

    _notes: dict[object, Any]
    _token: object

    def __init__(self, name: str, form: str, begin: Callable[[], Coroutine[Any, Any, _T]], usage: Usage | None) -> None:
        Pending.__init__(self, name, form, begin)
        _set(self, "_notes", notes := {} if usage is None else usage.unawaited)
        _set(self, "_token", token := object())
        caller = sys._getframe(3)
        notes[token] = ref(self), name, form, caller.f_code, caller.f_lineno
        if usage is None:  # no turn can fail, so let Python warn
            cast(Any, self._started()).__qualname__ = self._text

    def _started(self) -> Coroutine[Any, Any, _T]:
        self._notes.pop(self._token, None)
        return Pending._started(self)

    @property
    def _orbit_advice(self) -> str:
        self.close()  # one error is enough
        return super()._orbit_advice


class Scan(Pending[list[_T]]):
    """A range of a collection. `async for` reads it page by page, and `await` returns all of it as a list."""

    __slots__ = ("_begun", "_items")

    def __init__(self, name: str, form: str, items: Callable[[], AsyncIterator[_T]]) -> None:
        async def collect(found: AsyncIterator[_T]) -> list[_T]:
            return [item async for item in found]

        super().__init__(name, form, lambda: collect(items()))
        self._items = items
        self._begun: AsyncIterator[_T] | None = None

    def send(self, value: Any) -> Any:
        self._items = self._refuse  # a task runs it, and must not keep the collection
        return super().send(value)

    def __aiter__(self) -> AsyncIterator[_T]:
        return self._begun or self._items()

    def __anext__(self) -> Awaitable[_T]:
        self._begun = aiter(self)
        return anext(self._begun)

    @property
    def _orbit_advice(self) -> str:
        """A hint for error messages, which tells the programmer to use `await` or `async for` on this object.

        `kind_of` adds the hint to the name of this object's class.
        """
        return f"write `async for … in {self._text}`, or `await {self._text}` for a list"

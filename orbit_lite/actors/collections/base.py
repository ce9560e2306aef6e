"""The base of `DurableDict` and `DurableList`: how they reach their actor's rows, and how they report misuse.

Changes need no `await`, since they go to the write buffer. Reads need `await`, since the rows may be on disk. An
operation of a plain dict or list that these classes lack raises at once, and the error says what to write instead.

After `del self.state`, a write in the same method fails, unless the method assigns a new state.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Mapping
from contextlib import suppress
from operator import index
from typing import TYPE_CHECKING, Any, ClassVar, NoReturn, Self, TypeVar

from orbit_lite.actors.collections.access import Access
from orbit_lite.actors.collections.discovery import Declarable, is_constructing
from orbit_lite.actors.collections.pending import Pending, Read
from orbit_lite.actors.turns.buffer import WriteBuffer
from orbit_lite.actors.turns.declared import Misuse
from orbit_lite.actors.turns.state_attribute import turns_of
from orbit_lite.actors.turns.usage import Usage, swap_problem
from orbit_lite.actors.turns.working_rows import WorkingRows
from orbit_lite.actors.turns.writers import current_turn

_T = TypeVar("_T")


class Collection(Declarable):
    """The base class of `DurableDict` and `DurableList`.

    It is a descriptor: reading the attribute on an actor instance returns a collection that is bound to that actor.
    """

    #: The advice for each unsupported operation: what to write instead. {0} stands for the collection.
    _INSTEAD: ClassVar[Mapping[str, str]]
    #: The notes of the turn in which the attribute has returned this object, and how often that turn had assigned to
    #: the attribute by then.
    _usage: Usage | None = None
    _assignments = 0
    _is_used = False

    # ------------------------------------------------------------ the attribute

    def __get__(self, instance: object, owner: type | None = None) -> Self:
        if instance is None:
            return self
        bound = self._bind(instance)
        if (usage := bound._running_usage()) is not None:
            bound._usage, bound._assignments = usage, usage.assignments.get(name := self._name, 0)
            usage.note_returned(name, bound)
        return bound

    def _bind(self, instance: object) -> Self:
        bound = object.__new__(type(self))
        bound._options, bound._declared, bound._instance = self._options, self._declared, instance
        return bound

    def _for_reading(self) -> Self:
        """Return a copy of this collection object, for a read to use instead of the original.

        The copy prevents a false alarm. When a program assigns to the collection's attribute, the library checks
        whether anything still refers to the original object. Such a reference suggests that the program still expects
        the old items; see `_check_swap`. But a traceback or an abandoned loop can keep a read alive, and that read must
        not count as such a reference.
        """
        twin, self._is_used = object.__new__(type(self)), True
        twin.__dict__.update(self.__dict__)
        return twin

    def _running_usage(self) -> Usage | None:
        turn = current_turn.get()
        if (owner := turn if turn and turn.turns.host.instance is self._instance else self._plain_rows()) is None:
            return None
        usage = owner.usage = owner.usage or Usage()
        return usage

    def __delete__(self, instance: object) -> None:
        self._assign(instance, ())

    def _assign(self, instance: object, content: Any) -> None:
        own = self._bind(instance)
        if isinstance(content, type(self)) and content._instance is None:
            if content._options not in (self._options, (None, ())):
                raise Misuse(f"give the options in the class body: `{own._name}: … = {type(self).__name__}(…)`")
            content = ()
        elif isinstance(content, type(self)) and content._instance is instance and content._name == own._name:
            content._access()
            return  # after `+=`
        elif content is None:
            raise Misuse(f"`self.{own._name}` cannot be None: write `self.{own._name}.clear()`")
        if content := own._take(content):
            own._replace(content)
        elif turns_of(instance) is not None or own._plain_rows() is not None:  # else `__init__` runs
            own.clear()
        if (usage := own._running_usage()) is not None:
            usage.assignments[own._name] = usage.assignments.get(own._name, 0) + 1
            returned = usage.returned.pop(own._name, {}).values()
            usage.swapped += [(own._name, collection) for collection in returned]

    def _take(self, content: Any) -> Any:
        """Collect the items of an assignment or an update, in the form that `_replace` takes.

        Raises InvocationFailed as soon as there are more items than one call may change.
        """
        raise NotImplementedError

    def _replace(self, content: Any) -> None:
        raise NotImplementedError

    @property
    def _name(self) -> str:
        return "items" if self._declared is None else self._declared.name

    def _check_swap(self) -> None:
        """Raise Misuse, and fail the actor's turn, if this collection object is used after its attribute was assigned.

        After `old = self.items; self.items = []`, a plain list `old` would still have its items, but a durable
        collection would not.
        """
        if (usage := self._usage) is not None and usage.assignments.get(self._name, 0) != self._assignments:
            if (turn := current_turn.get()) is not None and turn.usage is usage:
                turn.failure = swap_problem(self._name)
            raise Misuse(swap_problem(self._name))

    def _access(self) -> Access:
        if self._usage is not None and self._usage.assignments:
            self._check_swap()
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
        """Return the collection's rows if they are kept only in memory, or None if there are no such rows yet.

        Rows are kept in this way for an instance of the actor's class that no node hosts.
        """
        slot = None if self._declared is None else self._declared.slot
        with suppress(AttributeError, KeyError):
            rows: WorkingRows = self._instance.__dict__[self._name] if slot is None else slot.__get__(self._instance)
            return rows
        return None

    # ------------------------------------------------------------ both kinds

    def clear(self) -> None:
        """Remove all items. That costs the same for any length. The positions of a list begin at 0 again."""
        self._access().clear()

    def _read_later(self, form: str, read: Callable[[], Coroutine[Any, Any, _T]]) -> Pending[_T]:
        turn = current_turn.get()
        usage = self._running_usage() if turn is not None and turn.instance is self._instance else None
        return Read(self._name, form, read, usage)

    def _change_later(self, form: str, change: Callable[[Self], Coroutine[Any, Any, _T]]) -> Pending[_T]:
        """Return an awaitable for an operation that reads and then changes the collection, such as `pop`.

        If the program never awaits the result, the actor's running call fails.

        Args:
            form: the operation's source text for error messages, with {} in place of the collection.
            change: an async function that takes the collection, and carries out the operation.
        """
        awaited = self._access().expect_await(form.format(f"self.{self._name}"))

        def begin() -> Coroutine[Any, Any, _T]:
            awaited()
            return change(self._for_reading())

        return Pending(self._name, form, begin)

    def _refuse(self, what: str, *_: object) -> NoReturn:
        instead = self._INSTEAD[what].format(f"self.{self._name}")
        raise Misuse(f"a {type(self).__name__} cannot do `{what}`: {instead}")

    @property
    def _orbit_advice(self) -> str:
        """A hint that tells the programmer how to copy the collection's items.

        A program may not return or save the collection itself. If it tries, `kind_of` adds this hint to the error.
        """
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
            is_content = isinstance(other, list | Mapping | Collection) and self._instance is not None
            return self._refuse("==") if is_content else NotImplemented


def checked_count(count: int | None, name: str) -> int | None:
    """Return `count` if it is None or a whole number from 0 up. Otherwise raise TypeError or ValueError."""
    if count is not None and index(count) < 0:
        raise ValueError(f"{name}={count}: must not be negative")
    return count

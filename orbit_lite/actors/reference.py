"""References to actors, and the methods by which nodes, clients and actors reach all actors of the cluster."""

from __future__ import annotations

import logging
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any, ParamSpec, Protocol, TypeVar, TypeVarTuple, Unpack, cast, overload
from uuid import UUID

from orbit_lite._base.caches import lru_cache
from orbit_lite.actors.indexes.fields import Indexes
from orbit_lite.actors.model.limits import LONGEST_ID
from orbit_lite.actors.model.updates import Topic
from orbit_lite.actors.ports import ActorCaller
from orbit_lite.actors.proxy import Proxy, invoke_once, proxy_to
from orbit_lite.actors.queries.query import IndexStatus, ListIndexes, Query, Search
from orbit_lite.actors.registry import ActorType, actor_type_of
from orbit_lite.actors.runs.query import FindRuns
from orbit_lite.actors.scheduled.schedule import arguments_for
from orbit_lite.actors.subscriptions.events import check_cursor
from orbit_lite.actors.subscriptions.subscription import Subscription
from orbit_lite.actors.transactions.fingerprints import stands_for
from orbit_lite.actors.turns.declared import Misuse
from orbit_lite.actors.values.arguments import render_arguments, split_stamps
from orbit_lite.actors.values.changes.stamps import doubt_listeners
from orbit_lite.actors.workflows.handle import WorkflowRun
from orbit_lite.actors.workflows.launching import Launch, launch_of
from orbit_lite.actors.workflows.messages import parse_run_id
from orbit_lite.actors.workflows.targets import class_target, target_of
from orbit_lite.config import Duration, limit_of
from orbit_lite.errors import ConfigurationError, InvalidQuery, ParseError, quote
from orbit_lite.model import AddressableReference, Json, Key, Outcome

_Actor = TypeVar("_Actor")
_Result = TypeVar("_Result")
_State = TypeVar("_State")
_Args = TypeVarTuple("_Args")
_Parameters = ParamSpec("_Parameters")

_INDEXES = "__orbit_indexes__"
_KEY = "an idempotency key"

_log = logging.getLogger("orbit_lite.actors")


@lru_cache(256)  # so each is logged once
def _log_doubt(doubt: str) -> None:
    _log.warning("a saved value %s; `orbit-lite actors check` lists them", doubt)


doubt_listeners.append(_log_doubt)  # nodes and clients both load this module


class _Durable(Protocol[_State]):
    state: _State


def declared_type(cls: type) -> ActorType:
    """Return the actor type of a class. Raises ConfigurationError if the class is no actor."""
    if (actor_type := actor_type_of(cls)) is None:
        name = getattr(cls, "__name__", type(cls).__name__)
        raise ConfigurationError(f"{name} is not an actor: give a class with @actor(NAME), or that name")
    return actor_type


def indexes_of(cls: type) -> Indexes:
    """Return the indexed fields of an actor class's state. The class need not be registered where it is queried."""
    if (indexes := vars(cls).get(_INDEXES)) is None:
        if (states := declared_type(cls)._state_type({})) is None:
            raise InvalidQuery(f"{cls.__name__} has no `state`, so nothing of it is saved")
        setattr(cls, _INDEXES, indexes := Indexes(cls, states))
    return indexes


def transaction_id(id: object) -> str:
    """Check the id that a caller has chosen for a transaction, and return it as text. Raises ParseError."""
    return _chosen_id(id, "a transaction's id")


def _chosen_id(id: object, what: str) -> str:
    if isinstance(id, UUID) or type(id) is int:
        id = str(id)
    if not isinstance(id, str) or not id:
        raise ParseError(f"{what} is a UUID, an integer, or text that is not empty: got {quote(repr(id))}")
    try:
        size = len(id.encode())
    except UnicodeEncodeError as error:
        raise ParseError(f"{what} holds a lone surrogate: {quote(ascii(id))}") from error
    if size > LONGEST_ID:
        raise ParseError(f"{size:,} bytes in {what} are past the limit of {LONGEST_ID:,}")
    return str.__str__(id)


class ActorRef:
    """A reference to an actor, wherever it lives. Creating one neither calls nor activates the actor."""

    __slots__ = ("_caller", "reference")

    def __init__(self, caller: ActorCaller, reference: AddressableReference) -> None:
        self._caller = caller
        self.reference = reference

    def invoke(
        self, method: str, *args: Json, timeout: Duration | None = None, idempotency_key: str | UUID | int | None = None
    ) -> Coroutine[Any, Any, Json]:
        """Call a method by its name, and return its result.

        Args:
            timeout: the time limit of the call. None means the default of the node or client.
            idempotency_key: as in `actor`.

        Raises:
            InvocationFailed: the method raised an error, or the actor refused the call.
            OrbitError: the call failed in another way. Its `executed` says whether the method may have run.
        """
        if idempotency_key is not None:
            key = _chosen_id(idempotency_key, _KEY)
            return invoke_once(self._caller, self.reference, method, args, timeout=limit_of(timeout), key=key)
        return self._caller.invoke(self.reference, method, args, timeout=limit_of(timeout))

    def stream(self, method: str, *args: Json, timeout: Duration | None = None) -> AsyncGenerator[Json, None]:
        """Call a method that is an async generator, and yield its values. Raises the same errors as `invoke`.

            async for entry in account.stream("history"):

        The method waits until you take its values, and the actor's other calls wait until the method has ended. To end
        the method as soon as you leave the loop, wrap the generator in `contextlib.aclosing`.

        Args:
            timeout: the time limit for all values together.
        """
        return self._caller.stream(self.reference, method, args, timeout=limit_of(timeout))

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, ActorRef):
            return NotImplemented
        return self.reference == other.reference and self._caller is other._caller

    def __hash__(self) -> int:
        return hash(self.reference)

    def __repr__(self) -> str:
        return f"<ActorRef {quote(str(self.reference))}>"


stands_for.register(ActorRef, lambda actor: actor.reference)


class ActorAccess:
    """Gives nodes, clients and actors access to all actors of the cluster."""

    __slots__ = ()

    def _way(self) -> ActorCaller:
        """Return the node or client through which the calls are made."""
        raise NotImplementedError

    @overload
    def actor(
        self,
        actor: type[_Actor],
        key: Key | str | int | None = None,
        *,
        timeout: Duration | None = None,
        idempotency_key: str | UUID | int | None = None,
    ) -> _Actor: ...

    @overload
    def actor(self, actor: str, key: Key | str | int | None = None) -> ActorRef: ...

    def actor(
        self,
        actor: Any,
        key: Key | str | int | None = None,
        *,
        timeout: Duration | None = None,
        idempotency_key: str | UUID | int | None = None,
    ) -> Any:
        """Return a proxy with the actor's methods. This neither calls nor activates the actor.

        If you pass a type name instead of a class, the result is an `ActorRef`.

        Args:
            key: a string, an integer, or None for a type with a single actor.
            timeout: the time limit of each call. None means the default of the node or client.
            idempotency_key: names one change of a durable actor, as a web request's Idempotency-Key does. For at least
                ten minutes, the same call with this key gets the first result or error, and does not run again. A
                different call with this key raises IdempotencyKeyReused. Read-only methods ignore the key.
        """
        if isinstance(actor, str):
            if idempotency_key is not None:
                raise Misuse(f"give the key to the call: actor({actor!r}).invoke(…, idempotency_key=…)")
            if timeout is not None:
                raise Misuse(f"give the time limit to the call: actor({actor!r}).invoke(…, timeout={timeout})")
            return ActorRef(self._way(), AddressableReference.of(actor, key))
        once = "" if idempotency_key is None else _chosen_id(idempotency_key, _KEY)
        return proxy_to(actor, key, self._way(), limit_of(timeout), once)

    async def transact(
        self,
        function: Callable[[Unpack[_Args]], Awaitable[_Result]],
        *args: *_Args,
        id: str | UUID | int | None = None,
        timeout: Duration | None = None,
    ) -> _Result:
        """Run `function(*args)` as a transaction: the changes of its actor calls are all saved, or none.

        The function runs again after a conflict with another transaction, so it should do nothing but call actors. An
        exception rolls everything back, and reaches the caller. If an actor's method calls `transact`, that actor's
        state takes part.

        Args:
            id: a name of your choice, such as an order number. For a day after a commit, the same id, function and
                arguments return the first result, and run nothing.
            timeout: the time limit of the whole transaction. None means the default of the node or client.

        Raises:
            IdempotencyKeyReused: the id has committed with another function or other arguments, or for another actor.
            TransactionAborted: the transaction did not commit in time, and nothing has changed.
            TransactionInDoubt: the cluster became unreachable during the commit. Ask `outcome` what happened.
        """
        if not callable(function):  # such as a coroutine, which could run only once
            raise Misuse("transact takes a function and its arguments, as in transact(transfer, 'alice', 'bob')")
        name = None if id is None else transaction_id(id)
        return await self._way().run_transaction(function, args, id=name, timeout=limit_of(timeout))

    async def outcome(self, id: str | UUID | int) -> Outcome:
        """Return how a transaction has ended. The cluster knows that for a day.

        A transaction that has not committed by now never will. You may still run a new transaction with the same id.
        """
        return await self._way().outcome(transaction_id(id))

    # No annotation can check a function's keywords beside further ones. So the next four leave its arguments open.

    @overload
    async def launch(
        self,
        workflow: Callable[..., Awaitable[_Result]],
        /,
        *args: object,
        id: str | UUID | int | None,
        **keywords: object,
    ) -> WorkflowRun[_Result]: ...

    @overload
    async def launch(
        self,
        workflow: Callable[..., Awaitable[_Result]],
        /,
        *args: object,
        queue_key: str | UUID | int | None,
        **keywords: object,
    ) -> WorkflowRun[_Result]: ...

    @overload
    async def launch(
        self, workflow: Callable[..., Awaitable[_Result]], /, *args: object, priority: int | None, **keywords: object
    ) -> WorkflowRun[_Result]: ...

    @overload
    async def launch(
        self,
        workflow: Callable[..., Awaitable[_Result]],
        /,
        *args: object,
        after: Duration | datetime | None,
        **keywords: object,
    ) -> WorkflowRun[_Result]: ...

    @overload
    async def launch(
        self,
        workflow: Callable[_Parameters, Awaitable[_Result]],
        /,
        *args: _Parameters.args,
        **keywords: _Parameters.kwargs,
    ) -> WorkflowRun[_Result]: ...

    async def launch(
        self,
        workflow: Callable[..., Awaitable[_Result]],
        /,
        *args: object,
        id: object = None,
        queue_key: object = None,
        priority: object = None,
        **keywords: object,
    ) -> WorkflowRun[_Result]:
        """Start a run of a workflow, as in `launch(order.fulfil, 500)`. Return the run's handle once the run is saved.

        Inside the actor's own method or a transaction, the run is saved together with the other changes, or not at all.
        Inside a workflow, `self.context.launch` is a step that starts an independent run, not a child run.

        Args:
            id: the run's name among the runs of its actor. If that run exists, it is returned, and nothing starts.
                A launch with other arguments raises IdempotencyKeyReused.
            queue_key: the customer, tenant or other group to which the per-key limits of the workflow's `Queue` apply.
            priority: in a queue, a run with a higher priority starts first.
            keywords: further keyword arguments for the workflow. If the workflow has a parameter with the name of an
                option above, pass that argument through `functools.partial`.

        `launch` has two more options, unless the workflow itself takes arguments of these names:

        - `after` delays the run by a duration, or until a datetime. The run holds no queue slot meanwhile.
        - `rerun=True` starts a new run if the existing run with the same `id` has ended.
        """
        start = launch_of(workflow, args, keywords, run_id=id, queue_key=queue_key, priority=priority)
        return await self._launch(start, workflow, args, keywords)

    async def _launch(
        self,
        start: Launch,
        workflow: Callable[..., Awaitable[_Result]],
        args: Sequence[object],
        keywords: dict[str, object],
    ) -> WorkflowRun[_Result]:
        """Carry out `start`, which `launch` has made from the other arguments."""
        return WorkflowRun(start.target, await start.save())

    def get_run(self, workflow: Callable[..., Awaitable[_Result]], /, id: str | UUID | int) -> WorkflowRun[_Result]:
        """Return the handle of a run, as in `get_run(order.fulfil, "order-77")`. This does not call the actor."""
        return WorkflowRun(target_of(workflow), parse_run_id(id))

    async def runs(
        self, workflow: Callable[..., Awaitable[_Result]], /, *, status: str | Sequence[str] | None = None
    ) -> AsyncGenerator[WorkflowRun[_Result], None]:
        """Yield the runs of a workflow that have not expired, sorted by actor and id. This activates no actor.

            async for run in node.runs(Order.fulfil, status="failed"):

        Args:
            workflow: the method of a class for the runs of all its actors, or the method of a proxy for one actor's
                runs.
            status: one status or several. None means all.
        """
        is_of_one = hasattr(workflow, "__self__")
        target = target_of(workflow) if is_of_one else class_target(workflow, self._way())
        name, only = target.reference.addressable_type, target.reference if is_of_one else None
        statuses, cursor = [status] if isinstance(status, str) else [*(status or ())], ""
        while statuses or status is None:
            request = FindRuns(name, target.method.name, only, statuses, cursor)
            found, cursor = await self._way()._query(request)
            for actor, run in found:
                yield WorkflowRun(replace(target, reference=actor), run.id)
            if not cursor:
                return

    @overload
    def find(self, actor: type[_Durable[_State]], /, **conditions: object) -> Query[_State]: ...

    @overload
    def find(self, actor: str, /, **conditions: Json) -> Query[Any]: ...

    def find(self, actor: type | str, /, **conditions: object) -> Query[Any]:
        """Return a query for the saved actors of a type whose state meets all conditions. It activates no actor.

            async for key, order in node.find(Order, status="open", total__gte=100).order_by("total").limit(10):

        Each condition names an `Indexed` field, alone for equality, or followed by `__lt`, `__lte`, `__gt`, `__gte` or
        `__startswith`. Given a type name instead of a class, values and states are JSON. Raises InvalidQuery.
        """
        if isinstance(actor, str):
            return Query(self._way(), Search(actor))._where(conditions)
        actor_type = declared_type(actor)
        return Query(self._way(), Search(actor_type.name), indexes_of(actor), actor_type.key)._where(conditions)

    async def indexes(
        self, actor: type | str, *, duplicates: bool = False, timeout: Duration | None = None
    ) -> Sequence[IndexStatus]:
        """Return for each indexed field of a type whether its index is ready.

        Args:
            duplicates: also look for actors that shared a value before its field became unique. This reads whole
                indexes.
        """
        question = ListIndexes(actor if isinstance(actor, str) else declared_type(actor).name, duplicates)
        return cast("Sequence[IndexStatus]", await self._way()._query(question, timeout=limit_of(timeout)))

    @overload
    def watch(self, method: Callable[..., Awaitable[_Result]], /, *args: object) -> Subscription[_Result]: ...

    @overload
    def watch(self, actor: ActorRef, method: str, /, *args: Json) -> Subscription[Json]: ...

    def watch(self, method: Any, /, *args: Any) -> Subscription[Any]:
        """Subscribe to the result of a read-only method: get the result now, and again whenever it changes.

            async for status in node.watch(order.status):

        A slow subscriber skips to the newest result. If the method raises, the loop raises the same error. For an
        ActorRef, write `watch(order, "status")`.
        """
        if isinstance(method, ActorRef) and args and isinstance(args[0], str) and args[0]:
            return Subscription(self._way(), Topic(method.reference, args[0], render_arguments(args[1:])))
        if not isinstance(proxy := getattr(method, "__self__", None), Proxy):
            raise Misuse("watch takes an actor's method and its arguments, as in watch(order.total, 'EUR')")
        actor_type = proxy._actor_type
        watched = actor_type.method(method.__name__).typed()
        arguments, _ = split_stamps(arguments_for(watched, args))
        topic = Topic(proxy._reference, watched.name, arguments)
        return Subscription(self._way(), topic, watched.result, actor_type.errors)

    def events(self, actor: object, /, *, after: str | None = None, drafts: bool = False) -> Subscription[Any]:
        """Subscribe to the events that an actor publishes. They come in order, each with its cursor.

            async for cursor, event in node.events(order):

        The loop raises CursorExpired or SubscriberTooSlow if it would miss an event.

        Args:
            after: the cursor of the event after which to continue, or "now" for only new events. None begins with the
                oldest event that the actor still keeps.
            drafts: also yield the actor's drafts, the unsaved values that it sends with `context.draft`. Their cursor
                is None.
        """
        if not isinstance(actor, Proxy | ActorRef):
            raise Misuse(f"events takes what `actor(…)` returns, not {type(actor).__name__}")
        reference, form = (
            (actor._reference, declared_type(actor._actor_type.cls)._events)
            if isinstance(actor, Proxy)
            else (actor.reference, None)
        )
        cursor = check_cursor("" if after is None else after)
        return Subscription(self._way(), Topic(reference, after=cursor, with_drafts=drafts), form)

"""References to actors, and the context by which an actor calls others."""

from __future__ import annotations

import logging
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from functools import lru_cache
from typing import TYPE_CHECKING, Any, NoReturn, ParamSpec, Protocol, TypeVar, TypeVarTuple, Unpack, cast, overload
from uuid import UUID

from orbit_lite import _compat
from orbit_lite._actors import runs, subscriptions, workflows
from orbit_lite._actors.calls.routing import refuse_key
from orbit_lite._actors.definition import check_names
from orbit_lite._actors.idempotency import keyed_id
from orbit_lite._actors.indexes.fields import Indexes
from orbit_lite._actors.ports import ActorCaller
from orbit_lite._actors.proxy import Proxy, invoke_once, proxy_to
from orbit_lite._actors.queries.query import IndexStatus, ListIndexes, Query, Search
from orbit_lite._actors.registry import ActorType, actor_type_of
from orbit_lite._actors.scheduled.schedule import arguments_for, check_name, first_time, rule_of
from orbit_lite._actors.subscriptions.events import check_cursor
from orbit_lite._actors.subscriptions.subscription import Subscription
from orbit_lite._actors.turns.declared import Misuse
from orbit_lite._actors.workflows.targets import class_target, target_of
from orbit_lite._values.arguments import render_arguments
from orbit_lite._values.changes.stamps import doubt_listeners
from orbit_lite.config import Duration, limit_of, seconds_of
from orbit_lite.errors import ConfigurationError, InvalidQuery, InvocationFailed, ParseError, quote
from orbit_lite.model import AddressableReference, Json, Key, LaterCall, NodeId, Outcome, RecordedCall
from orbit_lite.model._limits import LONGEST_ID
from orbit_lite.model._updates import Topic
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.model.records import COMPUTED
from orbit_lite.model.shards import split_shard

if TYPE_CHECKING:
    # Their packages load these on first use, since a client needs none of them at its start.
    import orbit_lite._actors.runs.query
    import orbit_lite._actors.subscriptions.publishing
    import orbit_lite._actors.workflows.keyed_calls
    import orbit_lite._actors.workflows.launching
    import orbit_lite._actors.workflows.primitives
    import orbit_lite._actors.workflows.replay.tasks.loop  # noqa: F401
    from orbit_lite._actors.calls.cell import Cell
    from orbit_lite._actors.turns.writers import Turns
    from orbit_lite._actors.workflows.handle import WorkflowRun

__all__ = ["ActorAccess", "ActorContext", "ActorRef", "transaction_id"]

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


class _Transact(Protocol):
    """`ActorAccess.transact`, whose own type variables mypy cannot solve together with those of `step`."""

    def __call__(self, function: Any, *args: Any, id: None = ..., timeout: None = ...) -> Awaitable[Any]: ...


def _actor_type(cls: type) -> ActorType:
    if (actor_type := actor_type_of(cls)) is None:
        name = getattr(cls, "__name__", type(cls).__name__)
        raise ConfigurationError(f"{name} is not an actor: give a class with @actor(NAME), or that name")
    return actor_type


def indexes_of(cls: type) -> Indexes:
    """Return the fields of an actor class's state. The class need not be registered where it is only queried."""
    if (indexes := vars(cls).get(_INDEXES)) is None:
        if (states := _actor_type(cls)._state_type({})) is None:
            raise InvalidQuery(f"{cls.__name__} has no `state`, so nothing of it is saved")
        setattr(cls, _INDEXES, indexes := Indexes(cls, states))
    return indexes


def transaction_id(id: object) -> str:
    """Return the text of an id that a caller has chosen. Raises ParseError."""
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
        """Call a method and wait for its result. timeout: seconds; None = the default of node or client.

        idempotency_key: see `ActorAccess.actor`.

        Raises OrbitError: InvocationFailed when the method raised an error or refused the call; TimeoutError and
        NetworkError, whose `executed` says whether the method may have run.
        """
        if idempotency_key is not None:
            key = _chosen_id(idempotency_key, _KEY)
            return invoke_once(self._caller, self.reference, method, args, timeout=limit_of(timeout), key=key)
        return self._caller.invoke(self.reference, method, args, timeout=limit_of(timeout))

    def stream(self, method: str, *args: Json, timeout: Duration | None = None) -> AsyncGenerator[Json, None]:
        """Call a method that is an async generator, and yield its values:

            async for entry in account.stream("history"):

        The method waits until you take its values, and other calls to the actor wait until it has ended. Leaving the
        loop ends it; wrap the generator in `contextlib.aclosing` to end it at once. timeout: seconds for all values.
        Raises the same errors as `invoke`.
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


class ActorAccess:
    """Gives nodes, clients and actors access to all actors of the cluster."""

    __slots__ = ()

    def _way(self) -> ActorCaller:
        """Return the underlying caller."""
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
        actor: Any = None,
        key: Key | str | int | None = None,
        *,
        timeout: Duration | None = None,
        idempotency_key: str | UUID | int | None = None,
        addressable_type: str | None = None,
    ) -> Any:
        """Return an actor. Given a class, return a proxy with its methods; given a type name, return an ActorRef.

        key: see `Key.of` for plain keys. timeout: seconds for each method call; None = the default of node or client.
        addressable_type: deprecated. This neither calls nor activates the actor.

        idempotency_key: names the one change that you ask of a durable actor, such as a web request's Idempotency-Key.
        For at least ten minutes, the same call with this key gets the first result or failure and runs nothing. Another
        call with it raises IdempotencyKeyReused. Read-only methods ignore it.
        """
        if isinstance(actor, str):
            if idempotency_key is not None:
                raise Misuse(f"give the key to the call: actor({actor!r}).invoke(…, idempotency_key=…)")
            if timeout is not None:
                raise Misuse(f"give the time limit to the call: actor({actor!r}).invoke(…, timeout={timeout})")
            return ActorRef(self._way(), AddressableReference.of(actor, key))
        if actor is None:
            return _compat.load("actors").actor(self, addressable_type, key)
        once = "" if idempotency_key is None else _chosen_id(idempotency_key, _KEY)
        return proxy_to(actor, key, self._way(), limit_of(timeout), once)

    async def transact(
        self,
        function: Callable[[Unpack[_Args]], Awaitable[_Result]],
        *args: *_Args,
        id: str | UUID | int | None = None,
        timeout: Duration | None = None,
    ) -> _Result:
        """Run `function(*args)` as a transaction: its calls' changes take effect together or not at all.

        The function may run several times, because other transactions can conflict with it. So it should do nothing but
        call actors. An exception rolls everything back and propagates. If an actor's method calls this, its own state
        takes part.

        id: a name of your choice, such as an order number. If this id has already committed, the earlier result is
        returned and nothing runs; the cluster remembers it for at least ten minutes. timeout: seconds for everything;
        None = the default of node or client.

        Raises TransactionAborted if it did not commit in time: nothing has changed. Raises TransactionInDoubt if the
        cluster became unreachable during the commit: check the `outcome`.
        """
        if not callable(function):  # such as a coroutine, which could run only once
            raise Misuse("transact takes a function and its arguments, as in transact(transfer, 'alice', 'bob')")
        name = None if id is None else transaction_id(id)
        return await self._way().run_transaction(function, args, id=name, timeout=limit_of(timeout))

    async def outcome(self, id: str | UUID | int) -> Outcome:
        """Return how a transaction ended. If it has not committed by now, it never will, but its id may run again."""
        return await self._way().outcome(transaction_id(id))

    # No annotation can check a function's keywords beside further ones. So the next three leave its arguments open.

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
        """Start a run of a workflow, as in `launch(order.fulfil, 500)`, and return its handle once it is saved.

        In the actor's own method, or in a transaction, the run is saved with their changes or not at all. In a
        workflow, `self.context.launch` is a step: it starts the run once, and that run is no child.

        Args:
            id: a name among the runs of that actor. If it has such a run, that one is returned, and nothing starts.
            queue_key: whose run it is, for the limits and turns of the workflow's `Queue`.
            priority: higher goes first.
            keywords: go to the workflow. To give it one of the three names above, use `functools.partial`.
        """
        start = workflows.launching.launch_of(
            workflow, args, keywords, run_id=id, queue_key=queue_key, priority=priority
        )
        if isinstance(self, ActorContext) and workflows.replay.tasks.loop.running_workflow() is not None:
            return await workflows.primitives.launch(self, workflow, args, keywords, start)
        return workflows.handle.WorkflowRun(start.target, await start.save())

    def get_run(self, workflow: Callable[..., Awaitable[_Result]], /, id: str | UUID | int) -> WorkflowRun[_Result]:
        """Return the handle of a run, as in `get_run(order.fulfil, "order-77")`. This does not call the actor."""
        return workflows.handle.WorkflowRun(target_of(workflow), workflows.messages.parse_run_id(id))

    async def runs(
        self, workflow: Callable[..., Awaitable[_Result]], /, *, status: str | Sequence[str] | None = None
    ) -> AsyncGenerator[WorkflowRun[_Result], None]:
        """Yield the runs of a workflow that have not expired, by actor and id. This activates no actor.

            async for run in node.runs(Order.fulfil, status="failed"):

        workflow: the method of a class, or that of one actor. status: one or several; None = all.
        """
        is_of_one = hasattr(workflow, "__self__")
        target = target_of(workflow) if is_of_one else class_target(workflow, self._way())
        name, only = target.reference.addressable_type, target.reference if is_of_one else None
        statuses, cursor = [status] if isinstance(status, str) else [*(status or ())], ""
        while statuses or status is None:
            request = runs.query.FindRuns(name, target.method.name, only, statuses, cursor)
            found, cursor = await self._way()._query(request)
            for actor, run in found:
                yield workflows.handle.WorkflowRun(replace(target, reference=actor), run.id)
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
        actor_type = _actor_type(actor)
        return Query(self._way(), Search(actor_type.name), indexes_of(actor), actor_type.key)._where(conditions)

    async def indexes(
        self, actor: type | str, *, duplicates: bool = False, timeout: Duration | None = None
    ) -> Sequence[IndexStatus]:
        """Return for each indexed field of a type whether its index is ready.

        duplicates: also read each unique index whole, for values that actors shared before the field became unique.
        """
        question = ListIndexes(actor if isinstance(actor, str) else _actor_type(actor).name, duplicates)
        return cast("Sequence[IndexStatus]", await self._way()._query(question, timeout=limit_of(timeout)))

    @overload
    def watch(self, method: Callable[..., Awaitable[_Result]], /, *args: object) -> Subscription[_Result]: ...

    @overload
    def watch(self, actor: ActorRef, method: str, /, *args: Json) -> Subscription[Json]: ...

    def watch(self, method: Any, /, *args: Any) -> Subscription[Any]:
        """Return the result of a read-only method, now and whenever a commit of its actor changes it.

            async for status in node.watch(order.status):

        A slow loop skips results, and always gets the newest. For an ActorRef, write `watch(order, "status")`. The loop
        raises what the method raises.
        """
        if isinstance(method, ActorRef) and args and isinstance(args[0], str) and args[0]:
            return Subscription(self._way(), Topic(method.reference, args[0], render_arguments(args[1:])))
        if not isinstance(proxy := getattr(method, "__self__", None), Proxy):
            raise Misuse("watch takes an actor's method and its arguments, as in watch(order.total, 'EUR')")
        actor_type = proxy._actor_type
        watched = actor_type.method(method.__name__).typed()
        topic = Topic(proxy._reference, watched.name, arguments_for(watched, args))
        return Subscription(self._way(), topic, watched.result, actor_type.errors)

    def events(self, actor: object, /, *, after: str | None = None, drafts: bool = False) -> Subscription[Any]:
        """Return each event that an actor publishes, in order, with its cursor.

            async for cursor, event in node.events(order):

        after: a cursor, or "now"; None: from the oldest event that is kept. drafts: also return the actor's drafts,
        with None as their cursor. The loop raises CursorExpired and SubscriberTooSlow if events would be missing.
        """
        if not isinstance(actor, Proxy | ActorRef):
            raise Misuse(f"events takes what `actor(…)` returns, not {type(actor).__name__}")
        reference, form = (
            (actor._reference, _actor_type(actor._actor_type.cls)._events)
            if isinstance(actor, Proxy)
            else (actor.reference, None)
        )
        cursor = check_cursor("" if after is None else after)
        return Subscription(self._way(), Topic(reference, after=cursor, with_drafts=drafts), form)


class ActorContext(ActorAccess):
    """An actor's `context` attribute: its own reference, and access to other actors.

    epoch: a number that grows with every new home of the actor; None unless the cluster agrees on homes. An actor can
    send it with every write to a store, which then refuses writers with a smaller number than it has seen. shard: the
    number of the node's shard that runs the actor.
    """

    __slots__ = ("_caller", "_cell", "_retire", "epoch", "node_id", "recorder", "reference", "shard")

    def __init__(
        self,
        reference: AddressableReference,
        node_id: NodeId,
        caller: ActorCaller,
        retire: Callable[[], None],
        *,
        epoch: int | None = None,
    ) -> None:
        self.reference = reference
        self.node_id, self.shard = split_shard(node_id)
        self.epoch = epoch
        self._caller = caller
        self._retire = retire
        #: Set if a node hosts the actor.
        self._cell: Cell | None = None
        #: Set if it is durable, too.
        self.recorder: Turns | None = None

    @property
    def key(self) -> Key:
        """The actor's key; `key.value` is the plain string or integer."""
        return self.reference.key

    def _way(self) -> ActorCaller:
        return self._caller

    def deactivate(self) -> None:
        """Deactivate this actor once the calls in its mailbox have run; the next call reactivates it."""
        workflows.replay.tasks.loop.refuse_in_workflow("deactivate its actor")
        self._retire()

    def later(
        self,
        method: str,
        *args: object,
        to: object = None,
        after: Duration = 0.0,
        at: datetime | None = None,
        every: Duration = "",
        name: str = "",
    ) -> str:
        """Schedule a call to this actor, or to `to`, which `actor` has returned. Return the call's name.

        The record is saved together with the state that the running method leaves, or not at all if the method fails.
        Then the cluster makes the call, even if all nodes were down in between. If the call fails, it is retried; a
        durable receiver saves its changes once. The actor needs a `state`.

        Args:
            args: as for a direct call. They are checked now, if the receiver's class is known.
            after: the time from now. at: a time with a timezone, instead.
            every: repeat it, such as "90s", or by a cron rule in UTC, such as "0 9 * * MON-FRI". Missed times are
                skipped.
            name: replaces the actor's scheduled call of the same name; see `cancel`. By default a new name.
        """
        recorder = self._recorder()
        if not isinstance(method, str):
            raise Misuse("later takes the name of a method and its arguments, as in later('credit', 100)")
        if to is None or isinstance(to, ActorRef):
            target, actor_type = self.reference if to is None else to.reference, None
        elif isinstance(to, Proxy):
            target, actor_type = to._reference, to._actor_type
        else:
            raise Misuse(f"to= takes what `self.context.actor(…)` returns, not {type(to).__name__}")
        hosted = None if self._cell is None else self._cell.shared.find_type(target.addressable_type)
        if actor_type is None or (hosted is not None and hosted.cls is actor_type.cls):
            actor_type = hosted
        check_names(target, method)
        if actor_type is None:
            arguments = render_arguments(cast("Sequence[Json]", args))
        else:
            target = actor_type.canonical(target, method)
            called = actor_type.method(method)
            arguments = arguments_for(called if actor_type is hosted else called.typed(), args, is_saved=True)
        rule = rule_of(every)
        delay = seconds_of(after, "after")
        due = first_time(recorder.records.now(), delay, at, rule)
        if rule and at is None and not delay:
            arguments += COMPUTED
        if isinstance(to, Proxy) and to._idempotency_key:
            if rule:
                raise Misuse("an idempotency key names one call, so it cannot be repeated with `every`")
            if _actor_type(to._actor_type.cls)._state_type({}) is None if hosted is None else hosted.state is None:
                raise refuse_key(target, method)
            if cast(Any, self._caller)._workflows.engine.has_receipts():
                once = keyed_id(to._idempotency_key, method, arguments)
                method, arguments = WORKFLOW, workflows.keyed_calls.with_key(once, method, arguments)
            else:  # release 0.2.0 would never make that call
                _log.warning("the idempotency key of a scheduled `%s` counts only once the upgrade is finished", method)
        call = LaterCall(check_name(name or recorder.activation.new_name()), target, method, arguments, due, rule)
        recorder.schedule(call)
        return call.name

    def cancel(self, name: str) -> None:
        """Cancel the actor's scheduled call of this name, if there is one and the running method succeeds."""
        self._recorder().schedule(check_name(name))

    async def recorded(self) -> Sequence[RecordedCall]:
        """Return the actor's scheduled calls, without those of the running method."""
        calls = (
            replace(one, call=workflows.keyed_calls.as_written(one.call)) for one in await self._recorder().scheduled()
        )
        return [one for one in calls if one.call.method != WORKFLOW]

    # ------------------------------------------------------------ workflows

    # As for `launch`, a call with an option leaves the function's arguments open.

    @overload
    def step(
        self,
        name: str,
        transact: _Transact,
        function: Callable[..., Awaitable[_Result]],
        /,
        *args: object,
        retries: int,
        retry_if: Callable[[Exception], object] | None = ...,
        **keywords: object,
    ) -> Coroutine[Any, Any, _Result]: ...

    @overload
    def step(
        self,
        name: str,
        function: Callable[..., Awaitable[_Result]],
        /,
        *args: object,
        retries: int,
        retry_if: Callable[[Exception], object] | None = ...,
        **keywords: object,
    ) -> Coroutine[Any, Any, _Result]: ...

    @overload
    def step(
        self,
        name: str,
        function: Callable[..., _Result],
        /,
        *args: object,
        retries: int,
        retry_if: Callable[[Exception], object] | None = ...,
        **keywords: object,
    ) -> Coroutine[Any, Any, _Result]: ...

    @overload
    def step(
        self,
        name: str,
        transact: _Transact,
        function: Callable[..., Awaitable[_Result]],
        /,
        *args: object,
        timeout: Duration | None,
        **keywords: object,
    ) -> Coroutine[Any, Any, _Result]: ...

    @overload
    def step(
        self,
        name: str,
        function: Callable[..., Awaitable[_Result]],
        /,
        *args: object,
        timeout: Duration | None,
        **keywords: object,
    ) -> Coroutine[Any, Any, _Result]: ...

    @overload
    def step(
        self,
        name: str,
        function: Callable[..., _Result],
        /,
        *args: object,
        timeout: Duration | None,
        **keywords: object,
    ) -> Coroutine[Any, Any, _Result]: ...

    @overload
    def step(
        self,
        name: str,
        function: Callable[..., Awaitable[_Result]],
        /,
        *args: object,
        queue_key: str | UUID | int | None,
        **keywords: object,
    ) -> Coroutine[Any, Any, _Result]: ...

    @overload
    def step(
        self,
        name: str,
        function: Callable[..., Awaitable[_Result]],
        /,
        *args: object,
        priority: int | None,
        **keywords: object,
    ) -> Coroutine[Any, Any, _Result]: ...

    @overload
    def step(
        self,
        name: str,
        function: Callable[..., object],
        /,
        *args: object,
        retry_if: Callable[[Exception], object] | None,
        **keywords: object,
    ) -> Coroutine[Any, Any, Any]: ...

    @overload
    def step(
        self, name: str, function: Callable[..., object], /, *args: object, backoff: Duration, **keywords: object
    ) -> Coroutine[Any, Any, Any]: ...

    @overload
    def step(
        self,
        name: str,
        transact: _Transact,
        function: Callable[_Parameters, Awaitable[_Result]],
        /,
        *args: _Parameters.args,
        **keywords: _Parameters.kwargs,
    ) -> Coroutine[Any, Any, _Result]: ...

    @overload
    def step(
        self,
        name: str,
        function: Callable[_Parameters, Awaitable[_Result]],
        /,
        *args: _Parameters.args,
        **keywords: _Parameters.kwargs,
    ) -> Coroutine[Any, Any, _Result]: ...

    @overload
    def step(
        self,
        name: str,
        function: Callable[_Parameters, _Result],
        /,
        *args: _Parameters.args,
        **keywords: _Parameters.kwargs,
    ) -> Coroutine[Any, Any, _Result]: ...

    def step(  # type: ignore[misc]  # to mypy, the keywords of an overload might be options of another type
        self,
        name: str,
        function: Callable[..., object],
        /,
        *args: object,
        retries: int = 0,
        retry_if: Callable[[Exception], object] | None = None,
        backoff: Duration = 1.0,
        timeout: Duration | None = None,
        queue_key: str | UUID | int | None = None,
        priority: int | None = None,
        **keywords: object,
    ) -> Coroutine[Any, Any, Any]:
        """In a workflow, run a function and save its result or exception. Once saved, it never runs again.

        Any function runs again if its node dies before that, and then repeats its SQL, mails and requests; see
        `step_key`. Only the data of durable actors changes exactly once, in a step that is an actor's method or
        `self.context.transact`. A workflow runs as a child. Any other function gets a thread if it is no `async def`.

        Args:
            name: finds the saved step again. It may repeat, as in a loop.
            function: its return annotation says how the result is saved.
            retries: further attempts after an exception. backoff: the pause before the first; each next one doubles.
            retry_if: gets the exception as it was raised, and returns whether to use one of the `retries`.
            timeout: for each attempt. By default none, and five minutes for a step that holds actors.
            queue_key: for a child, as in `launch`. priority: likewise.
            keywords: go to the function, as `args` do. To give it the name of an option, use `functools.partial`.
        """
        return workflows.primitives.step(
            self,
            name,
            function,
            args,
            keywords,
            retries=retries,
            retry_if=retry_if,
            backoff=backoff,
            timeout=limit_of(timeout),
            queue_key=queue_key,
            priority=priority,
        )

    @property
    def run_id(self) -> str:
        """In a workflow and in its steps, the id of the run, as `WorkflowRun.id` has it. Raises TypeError elsewhere."""
        return workflows.primitives.run_id(self.recorder)

    def sleep(self, duration: Duration) -> Coroutine[Any, Any, None]:
        """In a workflow, wait for a time, such as "3d". A crash does not change when it is up."""
        return workflows.primitives.sleep(duration)

    def wait(self, name: str, *, timeout: Duration | None = None, type: Any = Any) -> Coroutine[Any, Any, Any]:
        """In a workflow, return the value of the next `signal` of this name, or None if the time runs out.

        type: the value's class, if it is no JSON value.
        """
        return workflows.primitives.wait(name, timeout, type)

    def signal(self, name: str, value: object = True, *, run: str | UUID | int | None = None, type: Any = None) -> None:
        """Send a value to this actor's runs that are open now, or to the one with the id `run`.

        It is saved with the running method's changes, or not at all. Each run keeps it until it calls `wait`.
        type: the value's, if that cannot be seen in it, as for a generic class.
        """
        self._runs().services.inbox.send(
            workflows.primitives.signal(name, value, "" if run is None else workflows.messages.parse_run_id(run), type)
        )

    def start_over(self, *args: object) -> NoReturn:
        """In a workflow, forget the run's steps, and begin it again with these arguments. It keeps its signals."""
        workflows.primitives.start_over(args)

    def patched(self, name: str) -> bool:
        """In a workflow, return False if the run had passed this place before the code had this call, and else True.

        In a loop, that holds for each round. Later places with the same name get the answer of the first.
        """
        return workflows.primitives.patched(name)

    def now(self) -> datetime:
        """Return the time, in UTC. In a workflow's own code it is when its last step or wait ended, in every replay."""
        if (loop := workflows.replay.tasks.loop.running_workflow()) is not None:
            return datetime.fromtimestamp(loop.time(), UTC)
        return datetime.fromtimestamp(time.time() if self.recorder is None else self.recorder.records.now() / 1000, UTC)

    def uuid(self) -> UUID:
        """Return a new UUID. In a workflow's own code it is the same in every replay, and unfit for a secret."""
        return workflows.primitives.new_uuid()

    def _runs(self) -> Any:
        if self.recorder is None:
            raise ConfigurationError(f"{self.reference.addressable_type} has no method with @workflow")
        return self.recorder.attachment or cast(Any, self._caller)._workflows.runs_of(self._cell, self.recorder)

    def publish(self, event: object) -> None:
        """Add an event for the actor's subscribers. It is saved with the state that the method leaves, or not at all.

        event: a JSON value, or of the type that `@actor(…, events=…)` names.
        """
        turns = self._publisher()
        actor_type = cast(ActorType, cast("Cell", self._cell).actor_type)
        subscriptions.publishing.publish(turns, event, actor_type._events, actor_type._keep_events)

    def draft(self, value: Json) -> None:
        """Send a JSON value at once to the subscribers that ask for drafts. It is not saved, and may be lost."""
        subscriptions.publishing.draft(self._publisher(), value)

    def _publisher(self) -> Turns:
        if self.recorder is None:
            raise InvocationFailed.because("only an actor with a `state` or a collection has subscribers")
        return self.recorder

    def _recorder(self) -> Turns:
        if self.recorder is None:
            raise ConfigurationError(f"{self.reference.addressable_type} cannot schedule calls: it has no `state`")
        return self.recorder

    def __repr__(self) -> str:
        return f"<ActorContext {quote(str(self.reference))} on {self.node_id}>"


def context_for(cell: Cell) -> ActorContext:
    """Return the context for a cell's new instance."""
    shared = cell.shared
    context = ActorContext(
        cell.reference, shared.node_id, shared.caller, cell.lifecycle.reactivate, epoch=cell.epoch or None
    )
    context._cell = cell
    return context

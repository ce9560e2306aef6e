"""References to actors, and the context by which an actor calls others."""

from __future__ import annotations

import logging
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, NoReturn, ParamSpec, Protocol, TypeVar, TypeVarTuple, Unpack, cast, overload
from uuid import UUID, uuid4

from orbit_lite._base.caches import lru_cache
from orbit_lite.actors import workflows
from orbit_lite.actors.calls.routing import refuse_key
from orbit_lite.actors.definition import check_names
from orbit_lite.actors.idempotency import keyed_id
from orbit_lite.actors.indexes.fields import Indexes
from orbit_lite.actors.model.limits import LONGEST_ID
from orbit_lite.actors.model.updates import Topic
from orbit_lite.actors.ports import ActorCaller
from orbit_lite.actors.proxy import Proxy, invoke_once, proxy_to
from orbit_lite.actors.queries.query import IndexStatus, ListIndexes, Query, Search
from orbit_lite.actors.registry import ActorType, actor_type_of
from orbit_lite.actors.runs.query import FindRuns
from orbit_lite.actors.scheduled.schedule import arguments_for, check_name, first_time, rule_of
from orbit_lite.actors.subscriptions import publishing
from orbit_lite.actors.subscriptions.events import check_cursor
from orbit_lite.actors.subscriptions.subscription import Subscription
from orbit_lite.actors.transactions.fingerprints import stands_for
from orbit_lite.actors.turns.declared import Misuse
from orbit_lite.actors.values.arguments import render_arguments, split_stamps
from orbit_lite.actors.values.changes.stamps import doubt_listeners
from orbit_lite.actors.workflows import keyed_calls
from orbit_lite.actors.workflows.handle import WorkflowRun
from orbit_lite.actors.workflows.launching import launch_of
from orbit_lite.actors.workflows.messages import parse_run_id
from orbit_lite.actors.workflows.own_code import refuse_in_workflow, running_workflow
from orbit_lite.actors.workflows.targets import class_target, target_of
from orbit_lite.config import Duration, limit_of, seconds_of
from orbit_lite.errors import ConfigurationError, InvalidQuery, InvocationFailed, ParseError, quote
from orbit_lite.model import AddressableReference, Json, Key, LaterCall, NodeId, Outcome, RecordedCall
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.model.records import COMPUTED
from orbit_lite.model.shards import split_shard

if TYPE_CHECKING:
    import orbit_lite.actors.workflows.primitives  # noqa: F401  # it loads with the engine; see `control.loading`
    from orbit_lite.actors.calls.cell import Cell
    from orbit_lite.actors.turns.writers import Turns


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
    """A simplified type of `ActorAccess.transact`, for when that method is passed to `step` as its function.

    mypy cannot infer the type variables of the real signature in that position.
    """

    def __call__(self, function: Any, *args: Any, id: None = ..., timeout: None = ...) -> Awaitable[Any]: ...


def _actor_type(cls: type) -> ActorType:
    if (actor_type := actor_type_of(cls)) is None:
        name = getattr(cls, "__name__", type(cls).__name__)
        raise ConfigurationError(f"{name} is not an actor: give a class with @actor(NAME), or that name")
    return actor_type


def indexes_of(cls: type) -> Indexes:
    """Return the indexed fields of an actor class's state. The class need not be registered where it is queried."""
    if (indexes := vars(cls).get(_INDEXES)) is None:
        if (states := _actor_type(cls)._state_type({})) is None:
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
        if isinstance(self, ActorContext) and running_workflow() is not None:
            return await workflows.primitives.launch(self, workflow, args, keywords, start)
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
        actor_type = _actor_type(actor)
        return Query(self._way(), Search(actor_type.name), indexes_of(actor), actor_type.key)._where(conditions)

    async def indexes(
        self, actor: type | str, *, duplicates: bool = False, timeout: Duration | None = None
    ) -> Sequence[IndexStatus]:
        """Return for each indexed field of a type whether its index is ready.

        Args:
            duplicates: also look for actors that shared a value before its field became unique. This reads whole
                indexes.
        """
        question = ListIndexes(actor if isinstance(actor, str) else _actor_type(actor).name, duplicates)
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
            (actor._reference, _actor_type(actor._actor_type.cls)._events)
            if isinstance(actor, Proxy)
            else (actor.reference, None)
        )
        cursor = check_cursor("" if after is None else after)
        return Subscription(self._way(), Topic(reference, after=cursor, with_drafts=drafts), form)


class ActorContext(ActorAccess):
    """An actor's `context` attribute, which gives access to other actors, scheduled calls and workflow steps.

    Attributes:
        epoch: a number that grows whenever the actor starts on another node. Use it as a fencing token for writes to
            your own database. It is None if the nodes share no directory.
        shard: the number of the node's shard that runs the actor.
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
        #: Set if a node hosts the actor, and the actor is durable.
        self.recorder: Turns | None = None

    @property
    def key(self) -> Key:
        """The actor's key; `key.value` is the plain string or integer."""
        return self.reference.key

    def _way(self) -> ActorCaller:
        return self._caller

    def deactivate(self) -> None:
        """Deactivate this actor once the calls in its mailbox have run; the next call reactivates it."""
        refuse_in_workflow("deactivate its actor")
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
        """Schedule a call for later, and return the call's name.

        The call is saved together with the running method's changes, or not at all if that method fails. The cluster
        makes the call when it is due, even if all nodes were down in between, and retries it if it fails. A durable
        receiver saves the call's changes only once. The actor that calls `later` needs a `state`.

        Args:
            args: the method's arguments. They are checked now, if this node knows the target's class.
            to: the proxy of another actor to call. By default the actor calls itself.
            after: the delay from now.
            at: a time with a time zone, instead of `after`.
            every: a period such as "90s", or a cron expression in UTC such as "0 9 * * MON-FRI". Missed times are
                skipped.
            name: a name for `cancel`. The call replaces an earlier call of that name. By default the name is new.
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
            once = keyed_id(to._idempotency_key, method, arguments)
            method, arguments = WORKFLOW, keyed_calls.with_key(once, method, arguments)
        call = LaterCall(check_name(name or recorder.activation.new_name()), target, method, arguments, due, rule)
        recorder.schedule(call)
        return call.name

    def cancel(self, name: str) -> None:
        """Cancel the actor's scheduled call of this name, if it exists. That is undone if the running method fails."""
        self._recorder().schedule(check_name(name))

    async def recorded(self) -> Sequence[RecordedCall]:
        """Return the actor's scheduled calls. Calls that the running method has scheduled are not yet included."""
        calls = (replace(one, call=keyed_calls.as_written(one.call)) for one in await self._recorder().scheduled())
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
        """In a workflow, run a function and save its result or exception. A saved step never runs again.

        If the node crashes before the result is saved, the function runs again, and repeats its SQL, mails and
        requests. Give such effects `step_key()` as their idempotency key. Only changes of durable actors happen exactly
        once, in a step that is an actor's method or `self.context.transact`.

        A function that is a workflow starts a child run. A plain `def` function runs on a thread, but an actor's `def`
        method does so only if it has `@blocking`.

        Args:
            name: identifies the saved step. A name may repeat, as in a loop.
            function: what to run. Its return annotation says how the result is saved.
            retries: how many further attempts follow an exception.
            backoff: the delay before the first retry. It doubles with each further retry.
            retry_if: a function that gets the exception, and returns whether to retry.
            timeout: the time limit of each attempt. By default there is none, but five minutes for a step that locks
                actors.
            queue_key: for a child run, as in `launch`.
            priority: for a child run, as in `launch`.
            keywords: further keyword arguments for the function. If the function has a parameter with the name of an
                option above, pass that argument through `functools.partial`.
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
        """In a workflow, wait for a duration such as "3d". A crash does not change when the sleep ends."""
        return workflows.primitives.sleep(duration)

    def wait(self, name: str, *, timeout: Duration | None = None, type: Any = Any) -> Coroutine[Any, Any, Any]:
        """In a workflow, wait for the next `signal` of this name, and return its value. Return None after the timeout.

        Args:
            type: the value's class, if the value is not plain JSON.
        """
        return workflows.primitives.wait(name, timeout, type)

    def signal(self, name: str, value: object = True, *, run: str | UUID | int | None = None, type: Any = None) -> None:
        """Send a value to all open runs of this actor, or only to the run whose id is `run`.

        The signal is saved together with the running method's changes. Each run keeps the signal until it calls `wait`.
        The method fails if there is no such run, or if that has ended and its last wait for this name got no signal.
        It does not fail if it changes the actor's saved data.

        Args:
            type: the value's type, if the value itself does not show it, as with a generic class.
        """
        self._runs().services.inbox.send_or_fail(
            workflows.primitives.signal(name, value, "" if run is None else parse_run_id(run), type)
        )

    def start_over(self, /, *args: object, **keywords: object) -> NoReturn:
        """In a workflow, forget the run's steps, and begin the run again with these arguments. Its signals are kept."""
        workflows.primitives.start_over(args, keywords)

    def patched(self, name: str) -> bool:
        """In a workflow, choose between old and new code, so that you can change a workflow that has unfinished runs.

        Return False in a run that had already passed this line before you added the call of `patched`. Return True in
        all other runs.

        In a loop, the result is False for the rounds that the run had already passed, and True for later rounds. If you
        use the same name in several places, the later places get the answer of the first place.
        """
        return workflows.primitives.patched(name)

    def now(self) -> datetime:
        """Return the time in UTC.

        In a workflow's own code, this is the time at which the last step or wait ended, so every replay gets the same
        value.
        """
        if (loop := running_workflow()) is not None:
            return datetime.fromtimestamp(loop.time(), UTC)
        return datetime.fromtimestamp(time.time() if self.recorder is None else self.recorder.records.now() / 1000, UTC)

    def uuid(self) -> UUID:
        """Return a new UUID.

        In a workflow's own code, every replay gets the same UUID. Such a UUID is predictable, so do not use it as a
        secret.
        """
        return uuid4() if running_workflow() is None else workflows.primitives.new_uuid()

    def _runs(self) -> Any:
        if self.recorder is None:
            raise ConfigurationError(f"{self.reference.addressable_type} has no method with @workflow")
        return self.recorder.attachment or cast(Any, self._caller)._workflows.load().runs_of(self._cell, self.recorder)

    def publish(self, event: object) -> None:
        """Send an event to the actor's subscribers, once the running method's changes are saved.

        Args:
            event: a JSON value, or a value of the type in `@actor(…, events=…)`.
        """
        turns = self._publisher()
        actor_type = cast(ActorType, cast("Cell", self._cell).actor_type)
        publishing.publish(turns, event, actor_type._events, actor_type._keep_events)

    def draft(self, value: Json) -> None:
        """Send a JSON value at once to the subscribers that ask for drafts. It is not saved, and may be lost."""
        publishing.draft(self._publisher(), value)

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
    """Create the `context` attribute for a new instance of the cell's actor."""
    shared = cell.shared
    context = ActorContext(
        cell.reference, shared.node_id, shared.caller, cell.lifecycle.reactivate, epoch=cell.epoch or None
    )
    context._cell = cell
    return context

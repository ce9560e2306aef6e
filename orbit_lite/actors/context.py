"""The `context` attribute of an actor: its scheduled calls, its events, and the steps of its workflows."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, NoReturn, ParamSpec, Protocol, TypeVar, cast, overload
from uuid import UUID, uuid4

from orbit_lite.actors import workflows
from orbit_lite.actors.calls.routing import refuse_key
from orbit_lite.actors.definition import check_names
from orbit_lite.actors.idempotency import keyed_id
from orbit_lite.actors.ports import ActorCaller
from orbit_lite.actors.proxy import Proxy
from orbit_lite.actors.reference import ActorAccess, ActorRef, declared_type
from orbit_lite.actors.registry import ActorType
from orbit_lite.actors.scheduled.schedule import arguments_for, check_name, first_time, rule_of
from orbit_lite.actors.subscriptions import publishing
from orbit_lite.actors.turns.declared import Misuse
from orbit_lite.actors.values.arguments import render_arguments
from orbit_lite.actors.workflows import keyed_calls
from orbit_lite.actors.workflows.handle import WorkflowRun
from orbit_lite.actors.workflows.launching import Launch
from orbit_lite.actors.workflows.messages import parse_run_id
from orbit_lite.actors.workflows.own_code import refuse_in_workflow, running_workflow
from orbit_lite.config import Duration, limit_of, seconds_of
from orbit_lite.errors import ConfigurationError, InvocationFailed, quote
from orbit_lite.model import AddressableReference, Json, Key, LaterCall, NodeId, RecordedCall
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.model.records import COMPUTED
from orbit_lite.model.shards import split_shard

if TYPE_CHECKING:
    import orbit_lite.actors.workflows.primitives  # noqa: F401  # it loads with the engine; see `control.loading`
    from orbit_lite.actors.calls.cell import Cell
    from orbit_lite.actors.turns.writers import Turns


_Result = TypeVar("_Result")
_Parameters = ParamSpec("_Parameters")


class _Transact(Protocol):
    """A simplified type of `ActorAccess.transact`, for when that method is passed to `step` as its function.

    mypy cannot infer the type variables of the real signature in that position.
    """

    def __call__(self, function: Any, *args: Any, id: None = ..., timeout: None = ...) -> Awaitable[Any]: ...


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

    async def _launch(
        self,
        start: Launch,
        workflow: Callable[..., Awaitable[_Result]],
        args: Sequence[object],
        keywords: dict[str, object],
    ) -> WorkflowRun[_Result]:
        if running_workflow() is not None:
            return await workflows.primitives.launch(self, workflow, args, keywords, start)
        return await super()._launch(start, workflow, args, keywords)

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
            if declared_type(to._actor_type.cls)._state_type({}) is None if hosted is None else hosted.state is None:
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

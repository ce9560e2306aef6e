"""Finds the workflow that a program means when it names a method of a proxy, of its own actor, or of a class."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Coroutine
from functools import wraps
from typing import Any

from orbit_lite.actors.definition import definition_of
from orbit_lite.actors.ports import ActorCaller
from orbit_lite.actors.proxy import MAKE_STUB, Proxy, address_of, proxy_to
from orbit_lite.actors.turns.declared import Misuse
from orbit_lite.actors.values.methods import Method
from orbit_lite.actors.workflows.handle import Target
from orbit_lite.model import AddressableReference

#: The attribute of a workflow that has its class.
OWNER = "__orbit_owner__"
#: The attribute of a stub that has its `Method`.
_METHOD = "__orbit_method__"


def make_stub(method: Method) -> Callable[..., Any]:
    """Return the function that an actor's proxy has in place of the workflow method `method`.

    Calling the function starts a run of the workflow, and waits for the run's result.
    """

    @wraps(method.function)
    def call(self: Proxy, /, *args: Any, **named: Any) -> Coroutine[Any, Any, Any]:
        target = target_of(getattr(self, method.name))
        return target.call(args, named)

    setattr(call, _METHOD, method)
    return call


def target_of(function: Any) -> Target:
    """Return the actor and the workflow that a bound method of a proxy, or of a hosted actor, refers to.

    Raises Misuse, a TypeError, if the function is no such method.
    """
    is_workflow = getattr(function, MAKE_STUB, None) is make_stub
    owner = getattr(function, "__self__", None)
    if is_workflow and not isinstance(owner, Proxy):
        context = getattr(owner, "context", None)
        if context:
            owner = proxy_to(type(owner), context.key, context._way(), None)
    if not is_workflow or not isinstance(owner, Proxy):
        if inspect.iscoroutine(function):
            function.close()
        raise Misuse("give a method with @workflow of an actor, and do not call it: launch(order.fulfil, 500)")
    method = getattr(getattr(owner, function.__name__), _METHOD)
    caller, reference, actor_type, timeout, idempotency_key = address_of(owner)
    return Target(caller, reference, method, actor_type.errors, timeout, idempotency_key)


def class_target(function: Any, caller: ActorCaller) -> Target:
    """Return the workflow that an unbound method such as `Order.fulfil` refers to.

    Such a method names an actor type, but no single actor. So the actor reference in the result has no key.
    """
    actor_type = definition_of(getattr(function, OWNER, object))
    if actor_type is None:
        raise Misuse("give a method with @workflow of an actor's class: runs(Order.fulfil)")
    method = actor_type.methods[function.__name__].typed()
    return Target(caller, AddressableReference.of(actor_type.name, None), method, actor_type.errors)

"""The errors that callers get when an actor fails, and the names under which a node counts them."""

from __future__ import annotations

import logging
import re
import secrets
from contextlib import suppress

from orbit_lite.actors.collections.discovery import Declarable
from orbit_lite.actors.definition import ActorDefinition
from orbit_lite.actors.raised import registered_class, write_exception
from orbit_lite.actors.state import BadState
from orbit_lite.errors import (
    AddressableNotFound,
    ConfigurationError,
    DeadlockError,
    Executed,
    IndexNotReady,
    InvocationFailed,
    LeaseExpired,
    NetworkError,
    ParseError,
    SerializationError,
    TimeoutError,
    TransactionAborted,
    quote,
)
from orbit_lite.model import AddressableReference, NodeId
from orbit_lite.model.labels import actor_label, text_label
from orbit_lite.telemetry.secrets import redact_record

_log = logging.getLogger("orbit_lite.actors")
_log.addFilter(redact_record)  # all errors of methods and steps go to this logger

_NOT_AWAITABLE = re.compile(r"\b(int|NoneType)\b.* (in 'await' expression|be awaited)")
#: The library's errors that tell a programmer what to change. Others may name hosts and files.
_ADVICE = (
    ConfigurationError,
    ParseError,
    SerializationError,
    AddressableNotFound,
    DeadlockError,
    IndexNotReady,
    TimeoutError,
    TransactionAborted,
)


def method_failed(
    actor_type: ActorDefinition,
    reference: AddressableReference,
    method: str,
    cause: BaseException,
    doing: str = "",
    *,
    run_id: str = "",
    is_outage: bool = False,
) -> InvocationFailed:
    """Build the error that the caller gets when an actor's method or hook has raised the exception `cause`.

    The error includes the exception's message in three cases:

    - The exception is an InvocationFailed.
    - The actor lists the exception's class in `@actor(errors=…)`.
    - The exception is one of the library's errors that tell a programmer what to change.

    For any other exception, the error names only the class. The details go to the log.

    Args:
        doing: text to put before the class name of an unexpected exception.
        run_id: the run's id for the log, if the method is a workflow.
        is_outage: the method has only let the error of an outage pass, after which its transaction runs again. That is
            no fault of the method, so it is logged as a warning, without a traceback.
    """
    name = actor_type.name
    if (registered := registered_class(cause, actor_type.errors)) is not None:
        text = ""
        with suppress(Exception):  # the user's `__str__`
            text = str(cause)
        failed = InvocationFailed.of(method, name, f"{type(cause).__name__}{text and f': {text}'}")
        failed.raised = write_exception(cause, registered)
        return failed
    if isinstance(cause, InvocationFailed):
        return InvocationFailed.of(method, name, cause.message)
    if is_outage:
        _log.warning("%s of %s has met an outage: %r", method, quote(str(reference)), cause)
        return InvocationFailed.of(method, name, f"{type(cause).__name__}: the cluster could not serve a call of it")
    if isinstance(cause, AttributeError) and cause.name == "state" and actor_type.state is None:
        cause.add_note(f"The class has to annotate it, such as `state: {name}State`. Then the cluster keeps it.")
    log_reference = secrets.token_hex(4)
    _log.error(
        "%s of %s raised %s%s (reference %s)",
        method,
        quote(actor_label(reference)),
        type(cause).__name__,
        f" in run {quote(text_label(run_id))}" if run_id else "",
        log_reference,
        exc_info=cause,
        extra={"method": f"{name}.{method}", "code": InvocationFailed.orb_code, "reference": log_reference},
    )
    problem = type(cause).__name__
    if isinstance(cause, _ADVICE):
        problem = cause.message if isinstance(cause, BadState) else f"{problem}: {cause.message}"
    if type(cause) is TypeError and _NOT_AWAITABLE.search(str(cause)) and _has_collections(actor_type.cls):
        problem += "; changes of a collection, such as `append` and `clear`, need no `await`"
    return InvocationFailed.of(method, name, f"{doing}{problem} (reference {log_reference})")


def _has_collections(cls: type) -> bool:
    return any(isinstance(member, Declarable) for member in vars(cls).values())


def lease_over(node_id: NodeId, reference: AddressableReference, method: str, executed: Executed) -> LeaseExpired:
    """Return the caller's error for a call whose node may not run the actor any more."""
    when = "before it ran" if executed is Executed.NO else "while it ran"
    problem = f"node {node_id} lost the right to run the actor {when}"
    return LeaseExpired(f"{quote(method)} on {quote(str(reference))}: {problem}", executed=executed)


def failure_kind(error: BaseException, *, is_away: bool = False) -> str:
    """Return the name under which this node's metrics count a failed call, or "" if they do not count it.

    Args:
        error: the call's error.
        is_away: the call was forwarded. The other node counts it, unless it never arrived.
    """
    if is_away and not isinstance(error, NetworkError):
        return ""
    if type(error) is InvocationFailed and error.__cause__ is not None:
        return raised_kind(error.__cause__)
    return getattr(error, "orb_code", type(error).__name__)


def raised_kind(raised: BaseException) -> str:
    """Return the name under which the metrics count an exception of a method or a workflow; see `MethodStats`."""
    if type(raised) is InvocationFailed and raised.__cause__ is not None:  # as when a scheduled call is parked
        raised = raised.__cause__
    return f"{InvocationFailed.orb_code} {type(raised).__name__}"

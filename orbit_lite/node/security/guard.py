"""Authorizes each call before its request is read, by the tables in `permissions`.

The node that a client calls applies the rules for actors. If it forwards the call, it names the client in the metadata,
so the actor sees that client as `current_call().identity`.
"""

from __future__ import annotations

import logging
import time
from collections import Counter
from collections.abc import Container, Iterator
from functools import partial
from typing import Any, Final

from orbit_lite._base.caches import lru_cache
from orbit_lite.actors.idempotency import with_launcher
from orbit_lite.actors.store.answers import without_holder
from orbit_lite.errors import AuthenticationError, OrbitError, ParseError, Status, UniqueViolation, quote
from orbit_lite.model import Identity, NodeId, Prepare, Role, TransactionMessage
from orbit_lite.node.security.bearer import Authenticate
from orbit_lite.rpc import CallContext, ServerCall, current_call
from orbit_lite.rpc.decisions import decided
from orbit_lite.rpc.tls import CallerIdentity
from orbit_lite.security.permissions import METHODS, Rules
from orbit_lite.services.callers import CALLER_METADATA, Launcher
from orbit_lite.telemetry import Sample

_log = logging.getLogger("orbit_lite.security")

#: Each peer's denials are logged once in this many seconds, for at most this many peers.
_QUIET, _MOST_PEERS = 60.0, 1_000

_BEARER: Final = "bearer "

_parse = lru_cache(1_000)(Identity.parse)


def _call_of_client() -> CallContext | None:
    """Return the call that is being served if a client has made it. Return None if a node has, or there is no call.

    The distinction matters because the access rules for actors do not apply to calls from nodes.
    """
    call = current_call()
    return None if call is None or (call.peer.identity is not None and Role.NODE in call.peer.identity.roles) else call


class Guard:
    """Authenticates the caller of each call to a `Server`, and checks that the caller may make the call.

    Args:
        cluster: the name of the cluster.
        authenticate: checks bearer tokens.
        rules: the rules for who may call which actors.
    """

    def __init__(self, cluster: str, *, authenticate: Authenticate | None = None, rules: Rules | None = None) -> None:
        self._cluster = cluster
        self._authenticate = authenticate
        self._rules = rules or Rules(())
        self._rights = lru_cache(1_000)(self._rules._rights)
        self._open = frozenset(path for path, roles in METHODS.items() if not roles)
        self._granted: dict[frozenset[Role], frozenset[str]] = {}
        self._denials: Counter[str] = Counter()
        self._quiet_until: dict[str, float] = {}

    def __call__(self, call: ServerCall[Any, Any]) -> bool:
        """Return True if the caller may call this method. Otherwise raise AuthenticationError."""
        path, identity = call.method.path, call.peer.identity
        if identity is None:
            if path in self._open:
                return True
            call.identity = identity = self._shown(call)
        elif Role.NODE in identity.roles and (client := call.metadata.get(CALLER_METADATA)) is not None:
            call.identity = self._named(call, client)
        if path not in self._paths(identity.roles):
            wanted = " or ".join(role.value for role in Role if role in METHODS.get(path, ()))
            text = f"{quote(identity.name)} needs the role {wanted}" if wanted else "no role may call this method"
            raise self._denied(call, text, identity)
        return True

    def _paths(self, roles: frozenset[Role]) -> frozenset[str]:
        """Return the methods that an identity with these roles may call."""
        found = self._granted.get(roles)
        if found is None:
            found = self._open | {path for path, wanted in METHODS.items() if wanted & roles}
            self._granted[roles] = found
        return found

    def _shown(self, call: ServerCall[Any, Any]) -> Identity:
        """Return the identity of the call's bearer token. Raises AuthenticationError without a valid token."""
        value = call.metadata.get("authorization")
        if self._authenticate is None or not isinstance(value, str) or value[: len(_BEARER)].lower() != _BEARER:
            if call.peer.certificate is None:
                raise self._denied(call, "the caller has shown no certificate or token of this cluster")
            raise self._denied(
                call,
                "the caller's certificate was revoked, or is not of this cluster: `orbit-lite invite` gives a new one. "
                "A node that was removed also needs an empty --data-dir",
            )
        identity = self._owner_of(value[len(_BEARER) :].strip())
        if identity is None:
            raise self._denied(call, "the token is not valid")
        return identity

    def _owner_of(self, token: str) -> Identity | None:
        """Return the identity that a token stands for, or None if the token is not valid."""
        if self._authenticate is None:
            return None
        return decided(self._authenticate(token), "authenticate") or None

    def _named(self, call: ServerCall[Any, Any], uri: object) -> Identity:
        """Return the identity of the client on whose behalf another node makes this call.

        The call is denied if `uri` is malformed, or names a client of another cluster.

        Args:
            uri: the client's identity, as the calling node has sent it.
        """
        try:
            identity = _parse(str(uri))
        except ParseError as error:
            raise self._denied(call, error.message) from None
        node = call.peer.identity  # after a restore, certificates may have an earlier name of the cluster
        if identity.cluster not in (self._cluster, node.cluster if isinstance(node, Identity) else None):
            raise self._denied(call, f"{quote(identity.name)} is of another cluster")
        return identity

    def check_actor(self, actor: str, method: str) -> Launcher | None:
        """Raise AuthenticationError unless the current caller may call this method of this actor type.

        Calls from other nodes are always allowed. Such a call either comes from a client, which the other node has
        already checked, or from an actor, and actors may call anything. This method implements `AllowCall`.

        Returns:
            The caller, if the call concerns a workflow run, and the rules restrict the caller to the runs
            that it has launched itself. Otherwise None.
        """
        workflow = method.partition("$")[0] or method  # a call about a run counts as a call of its workflow
        if (caller := self._check_rules(actor, workflow)) is None or workflow == method:
            return None
        return None if self._rules._allow_all_runs(actor, workflow, caller) else Launcher(caller.name, with_launcher)

    def _check_rules(self, actor: str, method: str | None = None) -> Identity | None:
        """Raise AuthenticationError unless the access rules let the current caller call `method` of the type `actor`.

        If `method` is None, check instead that the caller may query the actors of that type.

        Returns:
            The caller's identity. None if the rules do not apply, because a node is calling, or no call is being
            served.
        """
        if (call := _call_of_client()) is None:
            return None
        if isinstance(caller := call.identity, Identity) and (
            self._rules._allow_query(actor, caller) if method is None else self._rules.allow(actor, method, caller)
        ):
            return caller
        name = "a caller without identity" if caller is None else quote(caller.name)
        if method is None:
            raise self._forbidden("actor", name, f"{name} may not query {quote(actor)}: no rule says `find = true`")
        cause = ': no rule names that type or "*"' if self._rules._lacks(actor) else ""
        raise self._forbidden("actor", name, f"{name} may not call {quote(method)} of {quote(actor)}{cause}")

    def _client(self) -> tuple[str, str]:
        """Return the name of the client that is calling, and a string that summarizes its permissions.

        Clients with the same permissions get the same string (see `Rules._rights`). If the caller is a node, the name
        and the string are both "".
        """
        if (call := _call_of_client()) is None or (caller := call.identity) is None:
            return "", ""
        return caller.name, self._rights(caller) if isinstance(caller, Identity) else "none" if self._rules else ""

    def _conceal(self, error: BaseException) -> None:
        """Hide an actor's name in an error that reports the violation of a unique index.

        Such an error names the actor that already has the duplicate value. That name is removed unless the caller may
        query actors of that type.
        """
        if isinstance(error, OrbitError) and (call := _call_of_client()) and isinstance(call.identity, Identity):
            may_query = partial(self._rules._allow_query, caller=call.identity)
            error.message = without_holder(error.message, may_query)
            if isinstance(error, UniqueViolation) and not may_query(error.holder.partition(":")[0]):
                error.holder, error.message = "", without_holder(error.message)

    def operator(self, token: str) -> Identity:
        """Return the operator who enters this token on the admin page. Raises AuthenticationError."""
        identity = self._owner_of(token) if token else None
        if identity is None or Role.OPERATOR not in identity.roles:
            text = "the admin page needs the token of an operator: see security.tokens"
            if identity is not None:
                text = f"{quote(identity.name)} is no operator, and {text}"
            elif token:
                text = f"this token is unknown or revoked, and {text}"
            raise self._forbidden("identity" if identity is None else "role", "admin page", text)
        return identity

    def check_sender(self, sender: NodeId, message: TransactionMessage, partners: Container[NodeId]) -> None:
        """Raise AuthenticationError unless the current caller may send this message of a two-phase commit.

        The caller's authenticated name must be `sender`. The caller must be a node of this cluster, or one of the
        `partners`: the nodes of other clusters that may take part in transactions. Each operation that a partner
        asks to prepare must also be allowed by the access rules for actors.
        """
        call = current_call()
        identity = None if call is None else call.peer.identity or call.identity
        if identity is None:  # not an RPC: `__call__` has refused all anonymous ones
            return
        name = quote(identity.name)
        if NodeId.parse(identity.name) != sender:
            raise self._forbidden("role", name, f"{name} may not send transaction messages as {quote(str(sender))}")
        if Role.NODE not in identity.roles and sender not in partners:
            raise self._forbidden("role", name, f"{name} is neither a node nor listed in cluster.partners")
        for operation in message.operations if isinstance(message, Prepare) else ():
            if self.check_actor(operation.target_actor.addressable_type, operation.operation_type):
                raise self._forbidden("actor", name, f"{name} has `own_runs`, which a two-phase commit cannot check")

    @property
    def has_rules(self) -> bool:
        """Whether `check_actor` ever refuses a call."""
        return bool(self._rules)

    # ------------------------------------------------------------ denials

    def _forbidden(self, missing: str, name: str, text: str) -> AuthenticationError:
        self._denials[missing] += 1
        self._log(name, text)
        return AuthenticationError(text, code=Status.PERMISSION_DENIED)

    def _denied(
        self, call: ServerCall[Any, Any], text: str, identity: CallerIdentity | None = None
    ) -> AuthenticationError:
        self._denials["identity" if identity is None else "role"] += 1
        self._log(f"{call.peer.host} {identity}", f"{call.peer} may not call {call.method.path}: {text}")
        return AuthenticationError(text, code=Status.UNAUTHENTICATED if identity is None else Status.PERMISSION_DENIED)

    def _log(self, peer: str, text: str) -> None:
        now, quiet = time.monotonic(), self._quiet_until
        if quiet.get(peer, 0.0) > now:
            return
        quiet.pop(peer, None)
        if len(quiet) >= _MOST_PEERS:
            del quiet[next(iter(quiet))]
        quiet[peer] = now + _QUIET
        _log.warning("%s", text)

    def samples(self) -> Iterator[Sample]:
        """Yield metrics that count the refused calls, labelled by the reason.

        The reason is that the caller had no identity, that it lacked a required role, or that no access rule allowed
        it to call the actor.
        """
        for reason in ("identity", "role", "actor"):
            yield Sample("orbit_security_denials_total", self._denials[reason], {"missing": reason})

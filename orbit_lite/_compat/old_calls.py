"""Decorators for functions and dataclasses that also take the arguments of an earlier release.

Each decorator tells old calls from new ones. An old call goes to an *adapter* among the old forms of a package. The
adapter gets the decorated function as its first argument.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Mapping, Sequence
from inspect import Parameter, Signature
from operator import attrgetter
from typing import Any, TypeAlias, TypeVar

from orbit_lite._compat import load

_Decorated = TypeVar("_Decorated")

#: Whether a call has an old form, by its positional arguments, `self` included, and its named ones.
IsOld: TypeAlias = Callable[[Sequence[Any], Mapping[str, Any]], bool]


def _adapt(adapter: str, is_old: IsOld) -> Callable[[_Decorated], _Decorated]:
    """Return a decorator that sends calls with deprecated arguments to an adapter, and other calls straight through.

    Args:
        adapter: the adapter's path below `orbit_lite`, such as `raft._old_forms.start`.
        is_old: tells from a call's arguments whether it has the deprecated form.
    """

    def decorate(new: Any) -> Any:
        if inspect.isclass(new):
            new.__init__ = decorate(new.__init__)  # type: ignore[method-assign]
            return new

        def call(*given: Any, **named: Any) -> Any:
            return _load(adapter)(new, *given, **named) if is_old(given, named) else new(*given, **named)

        async def call_async(*given: Any, **named: Any) -> Any:
            return await call(*given, **named)

        both = functools.wraps(new)(call_async if inspect.iscoroutinefunction(new) else call)
        both.__kwdefaults__ = new.__kwdefaults__  # type: ignore[attr-defined]
        both.__wrapped__ = _Both(new, adapter)
        return both

    return decorate


def _load(adapter: str) -> Any:
    module, _, name = adapter.rpartition(".")
    return getattr(load(module), name)


class _Both:
    """A wrapper of a function, for which `inspect.signature` shows both its current and its deprecated parameters."""

    def __init__(self, new: Callable[..., Any], adapter: str) -> None:
        self.__wrapped__ = new
        self._adapter = adapter

    def __call__(self, *arguments: Any, **named: Any) -> Any:
        return self.__wrapped__(*arguments, **named)

    @property
    def __signature__(self) -> Signature:
        """One signature that has both the function's current parameters and its deprecated ones.

        The deprecated parameters are those of the adapter, the function that handles old calls. A parameter is required
        only if both functions require it.
        """
        signature = inspect.signature(self.__wrapped__)
        new = dict(signature.parameters)
        old = {p.name: p for p in list(inspect.signature(_load(self._adapter)).parameters.values())[1:]}
        places = [[name for name, p in each.items() if p.kind < p.VAR_POSITIONAL] for each in (new, old)]
        order = places[1] if places[1][: len(places[0])] == places[0] else places[0]
        merged = []
        for name in dict.fromkeys([*order, *new, *(name for name, p in old.items() if p.kind != p.VAR_KEYWORD)]):
            p = new.get(name) or old[name]
            if p.kind == p.VAR_POSITIONAL:
                continue
            if p.kind != p.VAR_KEYWORD:
                kind = min(p.kind, p.POSITIONAL_OR_KEYWORD) if name in order else Parameter.KEYWORD_ONLY
                is_required = name in new and name in old and old[name].default is p.empty
                p = p.replace(kind=kind, default=None if p.default is p.empty and not is_required else p.default)
            merged.append(p)
        return signature.replace(parameters=sorted(merged, key=attrgetter("kind")))


RAFT_TIMINGS = ("election_timeout_min", "election_timeout_max", "heartbeat_interval")
#: The arguments that NodeConfig no longer has.
NODE_FIELDS = ("actors", "raft_join", *(f"raft_{name}" for name in RAFT_TIMINGS))


def _names(*names: str) -> IsOld:
    return lambda _, named: not named.keys().isdisjoint(names)


def _argument(arguments: Sequence[Any], named: Mapping[str, Any], place: int, name: str) -> Any:
    return arguments[place] if place < len(arguments) else named.get(name)


def _is_old_node_config(arguments: Sequence[Any], named: Mapping[str, Any]) -> bool:
    return named.get("raft_profile", "default") != "default" or not named.keys().isdisjoint(NODE_FIELDS)


def _is_old_node(arguments: Sequence[Any], named: Mapping[str, Any]) -> bool:
    has_old_names = not named.keys().isdisjoint(("state_machine", *NODE_FIELDS[1:]))
    return has_old_names or hasattr(named.get("actors"), "mailbox_size")


def _is_old_consensus(arguments: Sequence[Any], named: Mapping[str, Any]) -> bool:
    return "state_machine" in named or "directory" in named or is_old_store(named.get("store"))


def is_old_store(store: object) -> bool:
    """Return whether a LogStore has the old API, which saves a snapshot in one call: `write_snapshot(meta, data)`."""
    write: Any = getattr(store, "write_snapshot", None)
    takes_data = getattr(getattr(write, "__code__", None), "co_argcount", 0) == 3 and not write.__defaults__
    return takes_data or (write is not None and not hasattr(store, "draft_snapshot"))


def _is_old_transport(arguments: Sequence[Any], named: Mapping[str, Any]) -> bool:
    transport = _argument(arguments, named, 1, "transport")
    return hasattr(transport, "send_pre_vote") and not hasattr(transport, "fetch_state")


def _may_give_values(arguments: Sequence[Any], named: Mapping[str, Any]) -> bool:
    """Return whether a call of `OrbitConnectionService(...)` passes a `handler` or `relay` that a user has written.

    Such an object may still follow the deprecated interface, and return its results as Python values instead of JSON
    text.
    """
    handler, relay = _argument(arguments, named, 2, "handler"), named.get("relay")
    is_own = hasattr(handler, "run_at_once") and (relay is None or hasattr(relay, "pass_on"))
    return not is_own or hasattr(handler, "_gives_values") or hasattr(relay, "_gives_values")


actor_config = _adapt(
    "_actors.old_forms.actor_config", lambda _, named: named.get("invocation_timeout", 0) in (None, "off")
)
actor_system = _adapt("directory._old_actor_system.actor_system", _names("hosts", "placement", "homes"))
register = _adapt("_actors.old_forms.register", lambda given, named: len(given) == 1 and "cls" in named)
orbit_node = _adapt("node._old_forms.orbit_node", _is_old_node)
step_result = _adapt(
    "node._old_forms.step_result", lambda given, named: type(_argument(given, named, 1, "part")) is not str
)
raft_consensus = _adapt("raft._old_forms.raft_consensus", _is_old_consensus)
raft_metrics = _adapt("raft._old_forms.raft_metrics", lambda given, _: len(given) > 5 and not isinstance(given[5], int))
remember_peer = _adapt("raft._old_forms.remember_peer", _names("store_id"))
start = _adapt("raft._old_forms.start", _is_old_transport)
connection_pool = _adapt("rpc._old_forms.connection_pool", _names("channel_factory"))
connection_service = _adapt("services._old_forms.connection_service", _may_give_values)
invocation_stream = _adapt("services._old_forms.invocation_stream", _names("config"))
node_report = _adapt("_admin.status.old_forms.node_report", _names("transport", "calls"))
peer_streams = _adapt(
    "services.actors._old_forms.peer_streams",
    lambda given, named: hasattr(_argument(given, named, 4, "config"), "max_waiting"),
)
node_config = _adapt("node.settings._old_forms.node_config", _is_old_node_config)
explain = _adapt("testing.simulation._old_forms.explain", lambda given, named: len(given) > 1 or "run" in named)
summary = _adapt("testing.simulation._old_forms.summary", lambda given, _: len(given) > 1 and isinstance(given[1], int))
write_snapshot = _adapt("storage._old_forms.write_snapshot", lambda given, named: len(given) > 2 or "data" in named)
method_stats = _adapt("telemetry._old_forms.method_stats", lambda given, named: len(given) > 1 or bool(named))
text_formatter = _adapt(
    "telemetry._old_forms.text_formatter", lambda given, named: len(given) > 1 or bool(named.keys() - {"for_people"})
)

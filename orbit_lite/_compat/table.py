"""The old forms, by the package that offers them."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeAlias

#: Whether a call has an old form, by its positional arguments, `self` included, and its named ones.
IsOld: TypeAlias = Callable[[Sequence[Any], Mapping[str, Any]], bool]

#: Names of a package, and the advice.
NAMES = {
    "actors": {
        "Homes": "use orbit_lite.model.Homes",
        "Hosts": "use orbit_lite.model.Directory",
        "Placement": "import it from orbit_lite.directory",
    },
    "directory": {
        "CachingNodeResolver": "keep answers in your own orbit_lite.NodeResolver",
        "MemberView": "use orbit_lite.model.NodeView",
        "Membership": "use AnnouncedDirectory, and its table",
        "StaticNodeResolver": "write an orbit_lite.NodeResolver, or use AnnouncedDirectory with seeds",
    },
    "node": {"DrainStep": "StepResult.part has the name of a step"},
    "raft": {"Sample": "import it from orbit_lite.telemetry"},
    "services": {
        "EndpointReport": "use NodeReport.samples",
        "MethodReport": "use NodeReport.samples",
        "StreamConfig": "give InvocationStream its limits as arguments, and PeerStreams an ActorConfig",
        "TransportReport": "use NodeReport.samples",
    },
    "storage": {"write_backup": "use begin_backup(store, out)()"},
}

#: Names of `services` by the module above it that has their code. They do not warn: they have no other public path.
ADMIN_NAMES = {
    "_admin.status.activity": "ActivityClient ActivityService NodeActivity",
    "_admin.status.diagnosis": "Contact DiagnosisClient DiagnosisService Examination",
    "_admin.status.reports": "ActorListing ActorReport Announcement DrainSummary NodeReport NodeView "
    "TransactionListing",
    "_admin.status.service": "AdminClient DrainOutcome NodeAdministration NodeAdminService",
}

#: Modules that used to have some of their package's names, and are gone or no longer have them.
MODULES = {
    "actors": "config placement ports",
    "directory": "cache machine membership replicated static",
    "http2": "config sending",
    "node": "client config drain",
    "raft": "config core errors membership messages progress status",
    "rpc": "blocking channel client config deadline details errors failures metadata pool pool_endpoint pooled_channel "
    "retry server serving status workers",
    "services": "admin admin_reports connection peers raft raft_admin raft_transport sender stream stream_config "
    "transactions",
    "simulation": "config",
    "storage": "backup",
}

#: Attributes, and where their values are now.
MOVED = {
    "actors": {"ActorSystem.circles": "deadlocks"},
    "node": {"NodeConfig.actors": "actor_system"},
    "pool": {"ConnectionPool.metadata": "credentials.metadata"},
    "raft": {
        "RaftConsensus.entries_written": "metrics.entries_written",
        "RaftConsensus.write_seconds": "metrics.wal_fsync.total",
        "RaftConsensus.writes": "metrics.wal_fsync.count",
    },
    "rpc": {
        "Channel.interceptors": "target.interceptors",
        "Channel.max_message_size": "config.max_message_size",
        "Channel.packed": "target.packed",
        "Channel.peer_name": "endpoint.url",
        "Channel.request_headers": "target.request_headers",
        "Channel.wait_for_ready": "target.wait_for_ready",
        # A server's guard used to get the path as `call.method`.
        **{
            f"Method.{name}": f"path.{name}"
            for name in ("endswith", "partition", "removeprefix", "rpartition", "rsplit", "split", "startswith")
        },
    },
}

#: Attributes that a function of the same name computes, and the advice.
PROPERTIES = {
    "http2": {
        "Connection.has_more": "use FrameReader(connection).has_more",
        "Connection.is_waiting": "use FrameReader(connection).is_waiting",
    },
    "node": {
        "NodeConfig.raft_election_timeout_max": "use .consensus.election_timeout_max",
        "NodeConfig.raft_election_timeout_min": "use .consensus.election_timeout_min",
        "NodeConfig.raft_heartbeat_interval": "use .consensus.heartbeat_interval",
        "NodeConfig.raft_join": "use .join",
        "OrbitNode.membership": "use .directory.members()",
        "StepResult.step": "use .part",
    },
    "raft": {"RaftCore.is_sending_snapshot": "look at the followers of .status()"},
    "rpc": {
        "Channel.keep_alive_interval": "use .config.keep_alive_interval",
        "Channel.stream_limit": "calls beyond the server's limit wait by themselves; see .open_streams",
        "ClientCall.wait_for_ready": "use Channel(wait_for_ready=True)",
    },
    "services": {
        "InvocationStream.config": "pass max_in_flight and max_waiting to InvocationStream",
        "InvocationStream.late_answers": "the logger orbit_lite.services has such answers at level DEBUG",
        "InvocationStream.stray_answers": "the logger orbit_lite.services has such answers at level DEBUG",
        "NodeReport.calls": "use .samples",
        "NodeReport.transport": "use .samples",
    },
    "telemetry": {
        "MethodStats.largest": "use .latency.largest",
        "MethodStats.p50": "use .latency.percentile(50)",
        "MethodStats.p90": "use .latency.percentile(90)",
        "MethodStats.p99": "use .latency.percentile(99)",
    },
}

#: Methods, which a function of the same name implements, and the advice.
METHODS = {
    "http2": {
        "Connection.handle_timer": "use FrameReader(connection).handle_timer",
        "Connection.next_timer": "use FrameReader(connection).next_timer",
        "Connection.receive": "use FrameReader(connection).receive",
    },
    "node": {
        "NodeConfig.raft_config": "use .consensus",
        "OrbitNode.method_reports": "use .samples()",
        "OrbitNode.peer_joined": "use .take_in(announcement)",
    },
    "rpc": {
        "Channel.timers": "use .target.timers()",
        "Deadline.for_call": "use Deadline.min(current_deadline(), Deadline.after(timeout))",
        "Method.__contains__": "look in .path",
        "RetryPolicy.bound": "use .backoff.after(failures, 1.0)",
    },
    "services": {
        "InvocationStream.abort": "await .close()",
        "InvocationStream.info": "call GetConnectionInfo with ConnectionServiceStub",
    },
    "telemetry": {"CallStats.record": "use .method(name).latency.record(seconds), or .method(name).failed"},
}
STATIC = {"Deadline.for_call"}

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
    """Return whether a LogStore takes a snapshot in one call: `write_snapshot(meta, data, first_index=…)`."""
    write: Any = getattr(store, "write_snapshot", None)
    takes_data = getattr(getattr(write, "__code__", None), "co_argcount", 0) == 3 and not write.__defaults__
    return takes_data or (write is not None and not hasattr(store, "draft_snapshot"))


def _is_old_transport(arguments: Sequence[Any], named: Mapping[str, Any]) -> bool:
    transport = _argument(arguments, named, 1, "transport")
    return hasattr(transport, "send_pre_vote") and not hasattr(transport, "fetch_state")


def _may_give_values(arguments: Sequence[Any], named: Mapping[str, Any]) -> bool:
    """Return whether a handler or a relay is not the node's own, so that its results may be values instead of text."""
    handler, relay = _argument(arguments, named, 2, "handler"), named.get("relay")
    is_own = hasattr(handler, "run_at_once") and (relay is None or hasattr(relay, "pass_on"))
    return not is_own or hasattr(handler, "_gives_values") or hasattr(relay, "_gives_values")


def _passes_data(arguments: Sequence[Any], named: Mapping[str, Any]) -> bool:
    return len(arguments) > 2 or "data" in named


def _names_its_class(arguments: Sequence[Any], named: Mapping[str, Any]) -> bool:
    return len(arguments) == 1 and "cls" in named


#: Functions that take old calls, too: the adapter for those, and how to tell them.
CALLS: dict[str, dict[str, tuple[str, IsOld]]] = {
    "actors": {
        "ActorConfig.__init__": ("actor_config", lambda _, named: named.get("invocation_timeout", 0) in (None, "off")),
        "ActorRegistry.register": ("register", _names_its_class),
        "ActorSystem.__init__": ("actor_system", _names("hosts", "placement", "homes")),
    },
    "directory": {
        "DirectoryMachine.restore": ("restore", lambda given, _: hasattr(given[-1], "__next__")),
    },
    "node": {
        "NodeConfig.__init__": ("node_config", _is_old_node_config),
        "OrbitNode.__init__": ("orbit_node", _is_old_node),
        "OrbitNode.register": ("register", _names_its_class),
        "StepResult.__init__": (
            "step_result",
            lambda given, named: type(_argument(given, named, 1, "part")) is not str,
        ),
    },
    "pool": {"ConnectionPool.__init__": ("connection_pool", _names("channel_factory"))},
    "raft": {
        "RaftConsensus.__init__": ("raft_consensus", _is_old_consensus),
        "RaftConsensus.remember_peer": ("remember_peer", _names("store_id")),
        "RaftConsensus.start": ("start", _is_old_transport),
        "RaftMetrics.__init__": ("raft_metrics", lambda given, _: len(given) > 5 and not isinstance(given[5], int)),
    },
    "rpc": {
        "Method.__eq__": ("method_equals", lambda given, _: isinstance(given[1], str)),
    },
    "services": {
        "InvocationStream.__init__": ("invocation_stream", _names("config")),
        "NodeReport.__init__": ("node_report", _names("transport", "calls")),
        "OrbitConnectionService.__init__": ("connection_service", _may_give_values),
        "PeerStreams.__init__": (
            "peer_streams",
            lambda given, named: hasattr(_argument(given, named, 4, "config"), "max_waiting"),
        ),
    },
    "simulation": {
        "explain": ("explain", lambda given, named: len(given) > 1 or "run" in named),
        "Summary.__init__": ("summary", lambda given, _: len(given) > 1 and isinstance(given[1], int)),
    },
    "storage": {
        "MemoryLogStore.write_snapshot": ("write_snapshot", _passes_data),
        "SqliteLogStore.write_snapshot": ("write_snapshot", _passes_data),
    },
    "telemetry": {
        "MethodStats.__init__": ("method_stats", lambda given, named: len(given) > 1 or bool(named)),
        "TextFormatter.__init__": (
            "text_formatter",
            lambda given, named: len(given) > 1 or bool(named.keys() - {"for_people"}),
        ),
    },
}

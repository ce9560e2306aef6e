"""NodeConfig: all settings of a node."""

# ruff: noqa: RUF009  # the calls declare fields

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from orbit_lite.actors import ActorConfig
from orbit_lite.actors.model.limits import check_cluster_id
from orbit_lite.actors.store.data_dir import CLUSTER_FILE
from orbit_lite.config import (
    AUTO,
    FLAG,
    NAMES,
    PATH,
    TEXT,
    Config,
    _AutoSeconds,
    _OptionalSeconds,
    _Seconds,
    choice,
    flag,
    number,
    seconds,
    section,
    setting,
    whole,
)
from orbit_lite.errors import ConfigurationError, quote
from orbit_lite.model import NodeId
from orbit_lite.model.formats import RELEASED
from orbit_lite.model.shards import MAX_SHARDS, node_of
from orbit_lite.node.settings.values import (
    CONTACTS,
    DATABASE,
    DIRECTORY,
    HOST,
    HTTP_PORT,
    NODE_ID,
    PLACEMENT,
    SEEDS,
    SHARDS,
    advertised_url,
)
from orbit_lite.raft import RaftConfig
from orbit_lite.rpc import BreakerConfig, PoolConfig, RetryConfig, ServerConfig, TransportConfig
from orbit_lite.security import JoinToken
from orbit_lite.security.security_config import SecurityConfig

LOG_LEVELS = {
    "debug": "debug",
    "trace": "debug",  # Orbit-RS has a level below debug
    "info": "info",
    "warning": "warning",
    "warn": "warning",
    "error": "error",
    "critical": "critical",
}
CARRIERS = {name: name for name in ("process", "thread", "interpreter")}
_RELEASES = {number: number for number in RELEASED}
LOG_FORMATS = {name: name for name in ("auto", "text", "json")}


#: Seconds after which a cluster replaces a silent node, unless a setting says otherwise.
_FAILOVER, _FAILOVER_ON_ETCD = 2.0, 4.0


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig(Config):
    """Settings of a node. Durations are seconds.

    Each value may also be written as in a configuration file: `node_id="shop:one"`, `data_dir="data"`, `"30s"`. Raises
    ConfigurationError for a value that is malformed or out of range.
    """

    node_id: NodeId | None = setting(None, NODE_ID, key="server.node_id", fallbacks=("NODE_ID", "POD_NAME"))
    """This node's id. If it is not set, a node with Raft takes the id from its `data_dir`. Any other node makes up a
    random id at each start."""

    bind: str = setting("127.0.0.1", HOST, key="server.bind_address")
    """Host or address to listen on. A node that other machines can reach needs certificates, see `secure`."""

    advertise: str | None = setting(None, TEXT, key="server.advertise")
    """The `HOST`, `HOST:PORT` or URL at which others reach this node. If it is not set, the node advertises the address
    that it listens on, or the machine's name if it listens on all interfaces."""

    zone: str | None = setting(None, TEXT, key="server.zone")
    """The availability zone or rack of this node. Balanced calls prefer the same host, then the same zone."""

    data_dir: Path | None = setting(None, PATH, key="server.data_dir")
    """The folder in which the node saves its state. A node with this folder and without other nodes is a Raft cluster
    of one. If it is not set, a node that founds or joins a cluster makes a folder in the current directory, named after
    the node or its port. Any other node keeps its state only in memory, unless it has a database as `state`.
    `orbit-lite serve` refuses that for durable actors, except in `dev_mode`."""

    shards: int | str = setting(1, SHARDS, key="server.shards")
    """Event loops that run this node's actors; "auto" = one for each core that the process may use."""

    shard_port: int = whole(0, 0, 65536 - MAX_SHARDS, key="server.shard_port")
    """The port of shard 1. Further shards take the following ports, and 0 chooses free ports. Callers that cannot reach
    these ports use the node's main port."""

    shard_carrier: str = setting("process", choice(CARRIERS), key="server.shard_carrier")
    """What each additional shard runs on: a process, a thread (for free-threaded Python), or an interpreter (Python
    3.14)."""

    dev_mode: bool = flag(False, key="server.dev_mode")
    """For development: the log level is debug unless you set it, and `orbit-lite serve` may keep durable actors only
    in memory."""

    port: int = whole(50051, 0, 65535, key="protocols.grpc.port", variable="ORBIT_GRPC_PORT", fallbacks=("PORT",))
    """Port to listen on; 0 = any free one."""

    reflection: bool = flag(True, key="protocols.grpc.reflection", variable="ORBIT_GRPC_REFLECTION")
    """Serve grpc.reflection, which tells callers what this node serves."""

    server: ServerConfig = section(ServerConfig, key="protocols.grpc", prefix="ORBIT_GRPC_")

    http_port: int | str | None = setting(None, HTTP_PORT, key="protocols.http.port", variable="ORBIT_HTTP_PORT")
    """Port of the admin page, of probes and metrics; "auto" = 8080, or the next free one. `orbit-lite serve` defaults
    to "auto"."""

    http_bind: str = setting("127.0.0.1", HOST, key="protocols.http.bind_address", variable="ORBIT_HTTP_BIND")
    """Address to listen on for HTTP. Anyone who reaches it can view the cluster, but can change nothing."""

    http_hosts: tuple[str, ...] = setting((), NAMES, key="protocols.http.hosts", variable="ORBIT_HTTP_HOSTS")
    """Additional host names at which browsers may open the admin page. Addresses, localhost and the advertised name
    always work."""

    actor_modules: tuple[str, ...] = setting((), NAMES, key="actor_system.modules")
    """Python modules whose actor classes this node hosts, or `module:function` for a function that registers them."""

    actor_system: ActorConfig = section(ActorConfig, key="actor_system", prefix="ORBIT_ACTOR_")

    placement: Mapping[str, NodeId] = setting(dict, PLACEMENT, key="actor_system.placement", variable=None)
    """Pins actors to nodes: maps `Type:key` or `Type` to a node's id. It must be the same on all nodes."""

    cluster_id: str = setting("default", TEXT, key="cluster.id")
    """The cluster's name. Nodes with another name are refused."""

    seed_nodes: Mapping[NodeId, str] = setting(dict, SEEDS, key="cluster.seed_nodes", reloadable=True)
    """The nodes that this node contacts first, with their endpoints. One running node is enough."""

    directory: str | None = setting(None, DIRECTORY, key="cluster.directory")
    """The server through which the nodes find each other, as `postgresql://USER@HOST/DATABASE` or
    `etcd://HOST:PORT,HOST:PORT`. It must be the same on all nodes. If it is not set, nodes use the Raft log, or without
    Raft announce themselves to each other."""

    partners: Mapping[NodeId, str] = setting(dict, SEEDS, key="cluster.partners")
    """Nodes outside this cluster, with their endpoints: those that take part in its transactions, and Orbit-RS nodes
    whose actors it calls. See `placement`."""

    state: str | None = setting(None, DATABASE, key="cluster.state")
    """The database for the state of durable actors, as `postgresql://USER@HOST/DATABASE`. It must be the same on all
    nodes. Actors that are saved in the Raft log move to the database for good. If it is not set, the state is in the
    Raft log, or without Raft only in memory."""

    compatible_with: str | None = setting(None, choice(_RELEASES), key="cluster.compatible_with")
    """The number of the last release, if that must still be able to read the cluster's data. A change that needs a
    newer format is refused. If it is not set, the cluster uses a new format as soon as every member can read it."""

    announce_interval: _Seconds = seconds(5.0, 0.1, 3600.0, key="cluster.announce_interval")
    """Time between two announcements to one node."""

    failover_timeout: _OptionalSeconds = seconds(None, 1.0, 3600.0, none="auto", key="cluster.failover_timeout")
    """How long a silent node keeps its actors, with Raft or `directory`. A shorter time makes failovers quicker, but
    then even a short pause of a node stops its actors. With Raft, a node that notices delays extends the time up to
    fourfold, to at most `lease_duration`. With `directory`, actors move after 1.7 times this time. The default is 2 s
    with Raft and 4 s with `directory`, or `lease_duration` if that is not "auto"."""

    lease_duration: _AutoSeconds = seconds(AUTO, 0.2, 86_400.0, key="cluster.lease_duration")
    """How long a silent node keeps its actors where `failover_timeout` does not apply: without Raft and `directory`,
    and for a voter without which there is no majority. It must be at least twice `announce_interval`. The running jobs
    and steps of a silent node begin again after twice this time. "auto" is 15 s."""

    expected_nodes: int = whole(1, 1, 100_000, key="cluster.expected_nodes")
    """How many nodes start together. For up to 10 s after its start, a node places no actor until this many nodes have
    joined, so that the first node does not get all actors. Nodes with `directory` ignore it, and wait for one
    `failover_timeout` instead.

    Members of Raft also wait 2 s for each other without this setting.
    """

    rebalance_rate: float | None = number(10.0, 0.01, 100_000.0, none="off", key="cluster.rebalance_rate")
    """Actors a second that this node moves to nodes that have joined; None = only `orbit-lite rebalance` moves them."""

    raft: bool = flag(False, key="raft.enabled", also=("ORBIT_RAFT_ENABLED",))
    """Take part in Raft. `new_cluster` and `join` turn this on. Without those two settings, the node continues in the
    cluster that its store records. If its store is empty, it founds a cluster with its `seed_nodes`, which must all
    list the same nodes."""

    new_cluster: bool = flag(False, key="raft.new_cluster", variable="ORBIT_RAFT_NEW_CLUSTER")
    """Create a cluster, with only this node at first. No effect on a node that has a cluster."""

    join: Sequence[str] = setting((), CONTACTS, key="raft.join", variable="ORBIT_RAFT_JOIN")
    """Nodes in the cluster to join, as `HOST:PORT`; one running node is enough. A cluster with certificates requires
    the line that `orbit-lite invite` prints, `TOKEN@HOST:PORT`. No effect on a node that has a cluster."""

    secure: bool | None = setting(None, FLAG, key="security.enabled", variable="ORBIT_SECURE")
    """Whether all connections need certificates. If it is not set, they do as soon as other machines can reach the
    node."""

    cluster_file: Path | None = setting(None, PATH, key="cluster.file", variable="ORBIT_CLUSTER_FILE")
    """A file from `orbit-lite cert export` with which this node joins a cluster, instead of `join`. It has no effect on
    a node that already belongs to a cluster. Or `node.pem` from `orbit-lite cert create`, which all nodes share."""

    certificate_life: _Seconds = seconds(90 * 86_400.0, 60.0, key="security.certificate_life")
    """Lifetime of the certificates that the cluster's CA issues. Nodes renew their certificates at 50 to 80 % of it."""

    consensus: RaftConfig = section(RaftConfig, key="raft", prefix="ORBIT_RAFT_")

    security: SecurityConfig = section(SecurityConfig)

    transport: TransportConfig = section(TransportConfig)

    retry: RetryConfig = section(RetryConfig)

    pool: PoolConfig = section(PoolConfig)

    breaker: BreakerConfig = section(BreakerConfig)

    log_level: str = setting("info", choice(LOG_LEVELS), key="logging.level", reloadable=True)
    """debug, info, warning, error or critical."""

    log_format: str = setting("auto", choice(LOG_FORMATS), key="logging.format")
    """text, json, or auto: text on a terminal and JSON elsewhere."""

    trace_ratio: float | None = number(None, 0.0, 1.0, none="off", key="tracing.ratio")
    """Fraction of calls that start an OpenTelemetry trace; 0 = only continue callers' traces. Needs
    opentelemetry-sdk."""

    stall_timeout: _Seconds = seconds(60.0, 1.0, 86_400.0, key="server.stall_timeout")
    """How long the cluster waits for an actor whose method blocks this node's event loop. After this time the actor may
    start on another node."""

    exit_on_stall: bool = flag(True, key="server.exit_on_stall")
    """Let `orbit-lite serve` exit with status 1 when a node of a cluster has been blocked for `stall_timeout`, so that
    its supervisor restarts it. A node alone stays under a debugger, and one in a program of your own never exits."""

    drain_timeout: _Seconds = seconds(30.0, 0.0, 86_400.0, key="drain.timeout")
    """Time that a stopping node gets to finish its running calls. Open streams get only 2 s, and a node that has
    dropped out of Raft gets only 3 s."""

    allow_remote_drain: bool = flag(False, key="drain.allow_remote", variable="ORBIT_DRAIN_ALLOW_REMOTE")
    """Let other machines ask this node to drain and stop."""

    @property
    def _lease_duration(self) -> float:
        return 15.0 if self.lease_duration == AUTO else self.lease_duration

    def _check_together(self) -> None:
        check_cluster_id(self.cluster_id)
        if self.node_id is not None and node_of(self.node_id) != self.node_id:
            raise ConfigurationError(f"node_id={quote(self.node_id.key)!r}: only the ids of shards end in /shard-N")
        least = 2 * self.announce_interval
        if self._lease_duration < least:
            raise ConfigurationError(
                f"lease_duration={self._lease_duration!r}: must be at least {least:g}, twice announce_interval"
            )
        if self.new_cluster and self.join:
            raise ConfigurationError("new_cluster=true: a node that founds a cluster cannot join another one, see join")
        if self.new_cluster or self.join:
            object.__setattr__(self, "raft", True)
        if self.pool.service_config is not None:
            from orbit_lite.rpc.client.balance.service_config import read_service_config  # noqa: PLC0415  # rarely used

            read_service_config(self.pool.service_config)
        if self.advertise is not None:
            self.advertised_url(port=self.port or 1, hostname="localhost")

    @property
    def has_cluster_file(self) -> bool:
        """Whether the node has certificates of its cluster from an earlier start."""
        return self.data_dir is not None and (self.data_dir / CLUSTER_FILE).exists()

    @property
    def token(self) -> JoinToken | None:
        """The first join token among the addresses in the setting `join`, or None if they have no token."""
        return next((token for contact in self.join if (token := getattr(contact, "token", None)) is not None), None)

    def advertised_url(self, *, port: int, hostname: str) -> str:
        """Return the URL at which others reach the node.

        Args:
            port: the port that is bound.
            hostname: the machine's own name.
        """
        return advertised_url(self.advertise, bind=self.bind, port=port, hostname=hostname)


def failover_of(config: NodeConfig) -> float:
    """Return the effective `failover_timeout` in seconds: the configured value, or else its default."""
    if config.failover_timeout is not None:
        return config.failover_timeout
    if config.lease_duration != AUTO:
        return config.lease_duration
    return _FAILOVER if config.directory is None else _FAILOVER_ON_ETCD

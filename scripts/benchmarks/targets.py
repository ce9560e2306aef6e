"""The targets, and whether a run has reached them. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import chain

from benchmarks.actors import (
    actors,
    burst,
    commit,
    durable,
    live,
    outbox,
    queues,
    rows,
    shards,
    steps,
    tasks,
    workflows,
)
from benchmarks.cluster import backlog, containers, distance, failover, join
from benchmarks.network import (
    balancing,
    costs,
    drop_in,
    first_reply,
    http_port,
    links,
    plain_http,
    slow_streams,
    table,
    threads,
)
from benchmarks.network.tls import CALLS as TLS_CALLS
from benchmarks.network.tls import CONNECTIONS as TLS_CONNECTIONS
from benchmarks.operations import data, following, listing
from benchmarks.operations.operating import PAGE
from benchmarks.results import Results, Spread, ratio_of
from benchmarks.run import FLOOR, OURS, REFERENCE


@dataclass(frozen=True, slots=True)
class Target:
    """`least` and `goal` in units of the figure; `more` when a larger figure is better."""

    name: str
    figure: Callable[[Results], Spread | None]
    least: float
    goal: float | None = None
    more: bool = True
    unit: str = "×"


@dataclass(frozen=True, slots=True)
class Verdict:
    """A target and its measured figure. found: None if it was not measured."""

    target: Target
    found: Spread | None

    @property
    def text(self) -> str:
        """`goal`, `reached`, `missed` or `not measured`, by the median."""
        if self.found is None:
            return "not measured"
        if self._meets(self.target.goal):
            return "goal"
        return "reached" if self._meets(self.target.least) else "missed"

    def _meets(self, bound: float | None) -> bool:
        if bound is None or self.found is None:
            return False
        return self.found.median >= bound if self.target.more else self.found.median <= bound


def verdicts(results: Results, pypy: str = "orbit-lite on PyPy") -> list[Verdict]:
    """Return the verdicts on all targets. pypy: the name of the contender that is orbit-lite on PyPy."""
    return [Verdict(target, target.figure(results)) for target in targets(pypy)]


def times(
    scenario: str, case: str, metric: str = "calls_per_s", ours: str = OURS, theirs: str = REFERENCE
) -> Callable[[Results], Spread | None]:
    """Return a figure: ours divided by theirs."""
    return lambda results: results.ratio(scenario, case, metric, ours, theirs)


def faster(scenario: str, case: str, metric: str, theirs: str) -> Callable[[Results], Spread | None]:
    """Return a figure for times: theirs divided by ours."""
    return lambda results: results.ratio(scenario, case, metric, theirs, OURS)


def value(scenario: str, case: str, metric: str, ours: str = OURS) -> Callable[[Results], Spread | None]:
    return lambda results: results.spread(scenario, case, ours, metric)


def thousands(scenario: str, case: str) -> Callable[[Results], Spread | None]:
    """Return a figure: thousands of calls per second."""

    def figure(results: Results) -> Spread | None:
        found = results.get(scenario, case, OURS, "calls_per_s")
        return Spread.of([calls / 1000 for calls in found]) if found else None

    return figure


def against(scenario: str, case: str, other: str, metric: str = "calls_per_s") -> Callable[[Results], Spread | None]:
    """Return a figure: our metric in one case, divided by that in another one."""

    def figure(results: Results) -> Spread | None:
        ours, theirs = (results.get(scenario, name, OURS, metric) for name in (case, other))
        return ratio_of(ours, theirs)

    return figure


def _actor_stream_targets() -> Iterator[Target]:
    for side, metric in (("node", "server_us"), ("client", "client_us")):
        cpu = against("actors", actors.ON_STREAM.text, actors.OWN_PROTOCOL.text, metric)
        yield Target(f"{side} CPU of a call on Orbit-RS's stream, against orbit.lite.Actors", cpu, 2.5, 1, more=False)


def _balancing_targets() -> Iterator[Target]:
    def lost(results: Results) -> Spread | None:
        found = results.get("balancing", balancing.KILLED, OURS, "lost")
        return Spread.of([sum(found)]) if found else None  # a median would hide a loss

    yield Target("idempotent calls lost when one of three endpoints is killed", lost, 0, 0, more=False, unit="calls")
    slow = against("balancing", balancing.LEAST_REQUEST, balancing.ROUND_ROBIN, "p99_us")
    yield Target("p99 with one of ten endpoints 100 × slower, against round_robin", slow, 0.1, 0.02, more=False)


def _plain_http_targets() -> Iterator[Target]:
    for case in (*plain_http.SERVERS, plain_http.CLIENT):
        bounds = (1.1, 0.8) if "JSON" in case else (0.9, 0.5 if case == plain_http.CLIENT else 0.6)
        cpu = times(plain_http.SCENARIO, case, "cpu_us", theirs=plain_http.THEIRS)
        yield Target(f"CPU of a call over plain HTTP, against connectrpc: {case}", cpu, *bounds, more=False)
    for case in http_port.COMMANDS:
        median = against(http_port.SCENARIO, case, http_port.UVICORN, "p50_us")
        yield Target(f"median of one caller of {case}, against {http_port.UVICORN}", median, 1.3, more=False)


def _stream_targets() -> Iterator[Target]:
    for case in slow_streams.WORKS:
        rate = times(slow_streams.TRANSPORT, case, "per_cpu_s", theirs=failover.OTHER)
        yield Target(f"{case}, per second of CPU, against {failover.OTHER}", rate, 0.97 if "tiny" in case else 0.95)
    failed = value(slow_streams.SLOW, slow_streams.READERS, "failed")
    yield Target(f"failures among {slow_streams.READERS}", failed, 0, more=False, unit="streams")
    for case in slow_streams.UNREAD:
        growth = value(slow_streams.SLOW, case, "growth")
        yield Target(f"a server's growth under {case}, against its budget", growth, 1.5, more=False)


def _link_targets() -> Iterator[Target]:
    for delay in links.DELAYS:
        for upload, download in links.OPPOSITES:
            slower = against(links.LINKS, upload.at(delay), download.at(delay), "ms")
            yield Target(f"{upload.at(delay)}: time against the download", slower, 2, 1.1, more=False)
        for transfer in links.TRANSFERS:
            slower = times(links.LINKS, transfer.at(delay), "ms")
            yield Target(f"{transfer.at(delay)}: time against grpcio", slower, 1.5, 0.8, more=False)


def _row_targets() -> Iterator[Target]:
    for case in rows.CASES:
        yield Target(case.text, value(rows.SCENARIO, case.text, "figure"), case.most, case.goal, more=False)
    yield Target(rows.MEMORY, value(rows.SCENARIO, rows.MEMORY, "figure"), 100, 40, more=False, unit="MiB")


def _workflow_targets() -> Iterator[Target]:
    for nodes, least, goal in ((1, 1.5, 4), (3, 0.7, 1.5)):
        for case in (workflows.case(nodes, in_flight) for in_flight in workflows.IN_FLIGHT):
            speed = times(workflows.SPEED, case, theirs=workflows.RESTATE)
            yield Target(f"workflows on {case}, against Restate on one", speed, least, goal)
    for case in listing.CASES.values():
        yield Target(case, value(listing.SCENARIO, case, "figure"), 3, 1.5, more=False)
    for case in queues.MEMORY.values():
        yield Target(case, value(queues.SCENARIO, case, "figure"), 30, 5, more=False, unit="MiB")
    for case in queues.COST.values():
        yield Target(case, value(queues.SCENARIO, case, "figure"), 2, 1.3, more=False)
    yield Target(queues.RATE, value(queues.SCENARIO, queues.RATE, "figure"), 2, 10)
    yield Target(steps.SPEED_UP, value(steps.SCENARIO, steps.SPEED_UP, "figure"), 1.6, 1.9)
    yield Target(steps.COST, value(steps.SCENARIO, steps.COST, "figure"), 2, 1.2, more=False)
    for case in steps.REPEATED.values():
        yield Target(case, value(steps.SCENARIO, case, "figure"), 0, 0, more=False, unit="steps")
    task_cpu = against(tasks.SCENARIO, tasks.ON_POSTGRES, tasks.PROCRASTINATE, "cpu_ms")
    yield Target(f"CPU of {tasks.ON_POSTGRES}, against {tasks.PROCRASTINATE}", task_cpu, 0.9, 0.5, more=False)
    for other, required, goal in ((tasks.ONE_NODE, 1.1, 1.0), (tasks.CELERY, 0.75, 0.4)):
        job_cpu = against(tasks.SCENARIO, tasks.JOB, other, "cpu_ms")
        yield Target(f"CPU of {tasks.JOB}, against {other}", job_cpu, required, goal, more=False)
    start = against(tasks.SCENARIO, tasks.FULL_START, tasks.EMPTY_START, "start_ms")
    yield Target(f"{tasks.FULL_START}, against {tasks.EMPTY_START}", start, 2, 2, more=False)
    for case, required, goal in ((outbox.ENQUEUE, 1.0, 0.5), (outbox.START, 0.5, 0.1)):
        beside_peer = times(outbox.SCENARIO, case, "ms", theirs=outbox.PEER)
        yield Target(f"{case}, against {outbox.PEER}", beside_peer, required, goal, more=False)
    per_row = against(outbox.SCENARIO, outbox.LARGE_BACKLOG, outbox.SMALL_BACKLOG, "ms")
    yield Target(f"{outbox.LARGE_BACKLOG}, against 2,000", per_row, 1.0, more=False)
    yield from backlog_targets()
    for case in (burst.case(nodes, work) for nodes in workflows.CLUSTERS for work in burst.RUNS):
        yield Target(f"burst on {case}: failures", value(burst.BURST, case, "failed"), 0, 0, more=False, unit="runs")
        yield Target(f"burst on {case}: rate", value(burst.BURST, case, "rate"), 0.6, 0.9)
        yield Target(f"burst on {case}: others' p99", value(burst.BURST, case, "p99"), 3, 1.2, more=False)
    yield Target(workflows.MEMORY, value(workflows.SIZE, workflows.MEMORY, "figure"), 30, 5, more=False, unit="MiB")
    yield Target(workflows.STEP_COST, value(workflows.SIZE, workflows.STEP_COST, "figure"), 1.5, 1.1, more=False)


def _large_message_targets() -> Iterator[Target]:
    structured = times(table.SCENARIO, table.CASE, "cpu_us")
    yield Target(f"CPU of an {table.CASE}, against grpc.aio", structured, 1.2, 0.8, more=False)
    yield Target("1 MB messages, against the raw echo", times("payload", "1 MB", theirs=FLOOR), 0.5)


def _drop_in_targets() -> Iterator[Target]:
    for case in drop_in.CASES:
        speed = times(costs.SCENARIO, case.name, theirs=costs.THEIRS)
        if case.least:
            yield Target(f"grpcio's API, {case.name}, against grpcio", speed, case.least, case.goal)
    for api in costs.APIS:
        for shape in costs.SHAPES:
            for size, (most, goal) in shape.bounds.items():
                name = costs.case(api, shape, size)
                cpu = times(costs.SCENARIO, name, "cpu_us", theirs=costs.THEIRS)
                yield Target(f"CPU on grpcio's API, {name}, against grpcio", cpu, most, goal, more=False)


def _data_targets() -> Iterator[Target]:
    for command in data.COMMANDS:
        for metric, text in data.RATIOS.items():
            found = value(data.SCENARIO, data.compared(command), metric)
            most, goal = (12, 10) if metric == "s" else (1.3, 1.1)
            yield Target(f"{command} of 1,000,000 actors against 100,000: {text}", found, most, goal, more=False)


def _join_targets() -> Iterator[Target]:
    failed, sender, receiver = (value(join.SCENARIO, join.CASE, name) for name in ("failed", "sender", "receiver"))
    yield Target("failed calls while a node joins a large cluster", failed, 0, 0, more=False, unit="calls")
    yield Target("extra disk for that copy, against the store: sender", sender, 0.2, 0.05, more=False)
    yield Target("extra disk for that copy, against the store: receiver", receiver, 1.2, 1, more=False)


def _distance_targets() -> Iterator[Target]:
    name = distance.SCENARIO
    for case in distance.CASES:
        yield Target(f"{case}: time, against etcd", times(name, case, "s", theirs="etcd"), 1.25, 0.8, more=False)
        yield Target(f"{case}: bytes, against the payload", value(name, case, "bytes"), 1.25, 1.05, more=False)
        yield Target(f"{case}: elections", value(name, case, "elections"), 0, 0, more=False, unit="elections")


def _live_targets() -> Iterator[Target]:
    yield Target(live.WAY, value(live.SCENARIO, live.WAY, "figure"), 1.5, 1.1, more=False)
    for case in live.DELIVERIES.values():
        yield Target(case, value(live.SCENARIO, case, "figure"), 1, 3)


def _shard_targets() -> Iterator[Target]:
    count, (many, one) = shards.MANY, map(str, shards.SHORT)
    cost = against("shards", many, one, "server_us")
    yield Target(f"node's CPU of an actor call, {count} shards against 1", cost, 1.05, 1.0, more=False)
    alone = against("shards", str(shards.IN_TURN[0]), str(shards.IN_TURN[1]), "server_us")
    yield Target(f"node's CPU of an actor call, {count} shards in turn against 1", alone, 1.05, 1.0, more=False)
    apart = against("shards", many, str(shards.APART), "server_us")
    yield Target(f"node's CPU of an actor call, {count} shards against {count} nodes", apart, 1.05, 1.0, more=False)
    speed = against("shards", str(shards.LONG[0]), str(shards.LONG[1]))
    yield Target(f"calls/s of a long method, {count} shards against 1", speed, 0.8 * count, 0.95 * count)
    share = value("shards", many, "parallel")
    yield Target(f"CPU of {count} shards against the busiest one's, short method", share, 0.8 * count, 0.95 * count)
    for case in (shards.SHORT[0], shards.PEER[0]):
        crossed = value("shards", str(case), "crossed")
        yield Target(f"calls of a {case.caller} that cross shards", crossed, 0, 0, more=False, unit="%")


def growth(kind: str) -> Callable[[Results], Spread | None]:
    """Return a figure: the CPU of a call with many open streams or connections, divided by that with one.

    It takes the worst of all numbers. Only cases whose names end with `kind` count.
    """

    def figure(results: Results) -> Spread | None:
        cases = [case for case in results.cases("scaling") if case.endswith((kind, f"{kind}s"))]
        if len(cases) < 2:
            return None
        first, *others = (results.get("scaling", case, OURS, "cpu_us") for case in cases)
        found = [ratio for other in others if (ratio := ratio_of(other, first)) is not None]
        return max(found, key=lambda ratio: ratio.median, default=None)

    return figure


def _overhead_targets() -> Iterator[Target]:
    yield Target("tiny unary to the command, against a Server", against("run", "orbit-lite run", "a bare Server"), 0.95)
    metrics, traces = (against("telemetry", mode, "off") for mode in ("metrics", "metrics and traces"))
    yield Target("tiny unary with metrics, against without", metrics, 0.97)
    yield Target("tiny unary with metrics and 1 % of traces, against without", traces, 0.95)


def targets(pypy: str) -> Iterator[Target]:
    unary = "unary"
    yield Target("tiny unary, 16 in flight, against grpc.aio", times(unary, "tiny, 16 in flight"), 8, 15)
    yield Target("typical unary, 16 in flight, against grpc.aio", times(unary, "typical, 16 in flight"), 6, 10)
    yield Target("tiny unary, 128 in flight, against grpc.aio", times(unary, "tiny, 128 in flight"), 10, 20)
    yield Target(
        "typical unary, 16 in flight, against grpclib", times(unary, "typical, 16 in flight", theirs="grpclib"), 20, 35
    )
    yield Target("tiny unary, 1 in flight, against grpc.aio", times(unary, "tiny, 1 in flight"), 3, 5)
    yield Target("typical unary, 1 in flight, against grpc.aio", times(unary, "typical, 1 in flight"), 2.5, 3.5)
    p50, p99 = (times(unary, "tiny, 1 in flight", metric, theirs=FLOOR) for metric in ("p50_us", "p99_us"))
    yield Target("tiny p50 at 1 in flight, against the raw echo", p50, 1.6, 1.15, more=False)
    yield Target("tiny p99 at 1 in flight, against the raw echo", p99, 2, 1.5, more=False)
    yield Target("stream of 81-byte messages, against grpc.aio", times("stream", "81 bytes"), 8, 15)
    tiny, chat = times(unary, "tiny, 16 in flight", ours=pypy), times("stream", "81 bytes", ours=pypy)
    yield Target("PyPy: tiny unary, 16 in flight, against grpc.aio on CPython", tiny, 10, 15)
    yield Target("PyPy: stream, against grpc.aio on CPython", chat, 20, 50)
    both, pure = (faster("codec", "typical", "both_us", peer) for peer in ("betterproto", "protobuf Python"))
    yield Target("encode and decode, typical, against betterproto", both, 25, 45)
    yield Target("encode and decode, typical, against protobuf's pure-Python mode", pure, 3, 6)
    whole = faster("codec", "typical", "all_us", "betterproto")
    yield Target("construct, encode, decode, read, typical, against betterproto", whole, 12, 30)
    idle = value("memory", "idle connection", "kb")
    yield Target("server memory per idle connection", idle, 12, 6, more=False, unit="KB")
    yield Target("cost of a call, 1 to 1,000 open streams", growth("open stream"), 1.2, more=False)
    yield Target("cost of a call, 1 to 1,000 connections", growth("connection"), 1.2, more=False)
    yield from _large_message_targets()
    yield from _drop_in_targets()
    for case in threads.CASES:
        cpu = times(threads.SCENARIO, case, "server_us", theirs=threads.THEIRS)
        yield Target(f"server CPU of a tiny call in a thread, {case}, against grpcio", cpu, 1, more=False)
    alone, many = (times("raft", f"{count} in flight", theirs="etcd") for count in (1, 64))
    yield Target("put into three nodes, 1 in flight, against etcd", alone, 0.5)
    yield Target("puts into three nodes, 64 in flight, against etcd", many, 0.25, 0.5)
    for count in (1, 64):
        cpu = times("etcd", f"put, {count} in flight", "client_us", theirs="python-etcd3")
        yield Target(f"client CPU of an etcd put, {count} in flight, against python-etcd3", cpu, 0.2, 0.1, more=False)
    yield Target("events of one etcd watch", thousands("etcd", "events of one watch"), 20, 50, unit="thousand/s")
    for text, case, least, goal in (
        ("at the node that is asked", "at the node that is asked, 16 in flight", 20, 35),
        ("after the first call to another node", "after the first call to another node, 16 in flight", 20, 35),
        ("forwarded every time", "forwarded every time, 16 in flight", 8, 15),
    ):
        yield Target(f"actor calls, 16 in flight, {text}", thousands("actors", case), least, goal, unit="thousand/s")
        # The machine on which these targets were set made 1,000 calls of Ray a second.
        beside = times("actors", case, theirs="ray")
        yield Target(f"actor calls, 16 in flight, {text}, against Ray", beside, least, goal)
    alone = value("actors", "at the node that is asked, 1 in flight", "p50_us")
    yield Target("actor call, 1 in flight, p50", alone, 300, 200, more=False, unit="µs")
    yield from chain(_actor_stream_targets(), directory_targets())
    yield from durable_targets()
    yield from _row_targets()
    yield from _live_targets()
    yield from chain(_data_targets(), _join_targets(), _distance_targets())
    yield from _workflow_targets()
    yield from _shard_targets()
    yield from chain(_balancing_targets(), _plain_http_targets(), _stream_targets(), _link_targets())
    yield from _overhead_targets()
    yield from failover_targets()
    yield from operating_targets()
    tls, dials = times("tls", TLS_CALLS), times("tls", TLS_CONNECTIONS)
    yield Target("tiny unary with certificates on both sides, 16 in flight, against grpc.aio", tls, 8, 15)
    yield Target("new connections with certificates on both sides, against grpc.aio", dials, 1, 2)
    server = times("foreign", "tiny, 64 in flight")
    yield Target("server alone, tiny calls of h2load, against grpc.aio's", server, 12, 16)
    slowest = value("foreign", "typical, 64 in flight", "p99_ms", pypy)
    yield Target("PyPy: server alone, p99 of typical calls, 64 in flight", slowest, 5, 2, more=False, unit="ms")
    first = value("startup", "import and first call", "ms")
    yield Target("import and first call, over bare asyncio", first, 200, more=False, unit="ms")
    for client, bound, aim in (("Channel", 1.2, 0.9), ("OrbitClient", 2.0, 1.3)):
        cpu = times(first_reply.SCENARIO, client, "cpu_ms", theirs="grpclib")
        yield Target(f"CPU from the start to the first reply, {client} against grpclib", cpu, bound, aim, more=False)


def directory_targets() -> Iterator[Target]:
    agreed = value("directory", "half of the nodes die", "leases")
    yield Target("simulated nodes on etcd agree after half of them died", agreed, 2, more=False, unit="leases")
    writes = value("directory", "all actors start", "etcd_writes")
    yield Target("writes to etcd while all their actors start", writes, 0, 0, more=False, unit="writes")
    yield from container_targets()


def backlog_targets() -> Iterator[Target]:
    name = backlog.SCENARIO
    for store in backlog.STORES:
        many = backlog.case(store, backlog.MANY)
        cpu = against(name, many, backlog.case(store, backlog.FEW), "cpu_ms")
        yield Target(f"{many}: CPU for each, against {backlog.FEW.name}", cpu, 1.5, 1, more=False)
    for case in backlog.CASES:
        yield Target(f"{case}: reads without an answer", value(name, case, "failed"), 0, 0, more=False, unit="reads")
        yield Target(f"{case}: leases lost", value(name, case, "lost"), 0, 0, more=False, unit="leases")


def failover_targets() -> Iterator[Target]:
    name = failover.SCENARIO
    bounds = {failover.FOLLOWER: (3, 1.5), failover.LEADER: (4, 2), failover.BLOCKED: (4, 2)}
    bounds |= {failover.LOSSY: (4, 3), failover.LOSSY_LARGE: (15, 14)}
    for case in (
        failover.FOLLOWER,
        failover.LEADER,
        failover.FROZEN,
        *failover.CUTS,
        *failover.LOSSES,
        failover.BLOCKED,
    ):
        most, goal = bounds.get(case, (6, 3.5))
        yield Target(f"longest wait, {case}", value(name, case, "s"), most, goal, more=False, unit="s")
    first_commit = against(name, failover.MANY_WAITING, failover.FEW_WAITING, "first_s")
    yield Target(f"first commit with {failover.MANY_WAITING}, against 10", first_commit, 1.5, more=False)
    failed, lost = value(name, failover.ALL, "failed"), value(name, failover.LOAD, "lost")
    yield Target("calls that failed in all trials of failover", failed, 0, 0, more=False, unit="calls")
    yield Target(f"leases lost under {failover.LOAD}", lost, 0, 0, more=False, unit="leases")
    idle = times("idle", failover.IDLE, "percent", theirs=failover.OTHER)
    yield Target(f"CPU of an idle cluster, against {failover.OTHER}", idle, 1.5, 1, more=False)


def container_targets() -> Iterator[Target]:
    name = containers.SCENARIO
    calls = times(name, containers.CALLS, "figure", theirs=containers.ON_ETCD)
    yield Target("durable calls on PostgreSQL alone, against etcd with PostgreSQL", calls, 0.9, 1)
    wait = times(name, containers.KILL, "figure", theirs=containers.ON_ETCD)
    yield Target("wait after a kill on PostgreSQL alone, against etcd with PostgreSQL", wait, 1.3, 0.5, more=False)
    failed = containers.failed_in_deploys
    yield Target(
        "calls that failed while all nodes on PostgreSQL were replaced", failed, 0, 0, more=False, unit="calls"
    )
    idle = value(name, containers.IDLE, "figure")
    yield Target("queries of an idle node on PostgreSQL alone", idle, 10, 4, more=False, unit="/s")


def operating_targets() -> Iterator[Target]:
    for verb in ("--help", "health"):
        yield Target(
            f"orbit-lite {verb}, over bare Python", value("commands", verb, "ms"), 200, 100, more=False, unit="ms"
        )
    for text, metric, most, unit in (
        ("size", "kb", 150, "KB"),
        ("first paint", "paint_ms", 300, "ms"),
        (f"a node's CPU with {PAGE}", "percent", 2, "%"),
    ):
        yield Target(f"admin page: {text}", value("page", PAGE, metric), most, more=False, unit=unit)


def durable_targets() -> Iterator[Target]:
    for case, (_, _, least, goal) in commit.CALLS.items():
        beside = times(commit.COMMIT, case, theirs="PostgreSQL")
        yield Target(f"durable calls, {case}, against an UPDATE of PostgreSQL", beside, least, goal)
    for case in following.CASES:
        beside = times(following.FOLLOW, case, theirs=following.NONE)
        yield Target(f"durable calls while a backup follows, {case}, against none", beside, 0.85, 0.95)
    for case in commit.COSTS:
        cpu = times(commit.COST, case, "server_us", theirs=failover.OTHER)
        yield Target(f"a node's CPU for {case}, against the other installation", cpu, 1.05, 0.9, more=False)
    for case, (_, _, _, least, goal) in commit.WORKS.items():
        yield Target(f"{case}, against 0.2.0", times(commit.RELEASE, case, theirs=failover.OTHER), least, goal)
    many = times(durable.MANY, durable.SPREAD, theirs=durable.FEW)
    yield Target("durable calls over 20,000 actors, against 1,000", many, 0.9, 1)
    for text, least, goal in (("different actors", 2.5, 5), ("one actor", 1.5, 4)):
        found = thousands("durable", f"{text}, 64 in flight")
        yield Target(f"durable calls of {text}, 64 in flight", found, least, goal, unit="thousand/s")
    alone = faster("durable", "1 in flight", "calls_per_s", "a put")
    yield Target("time of a durable call alone, against a put into the same log", alone, 1.5, 1.15, more=False)
    uniform, hot = "uniform, 64 in flight", "10 % on one hot actor, 64 in flight"
    beside = times("transactions", uniform, theirs="PostgreSQL")
    yield Target("transactions over two actors, 64 in flight, against PostgreSQL", beside, 0.2, 0.4)
    yield Target(
        "transactions with 10 % on one hot actor, against uniform", against("transactions", hot, uniform), 0.4, 0.8
    )
    for text, case in (("durable calls", "different actors, 64 in flight"), ("transactions", uniform)):
        found = times("state", case, ours="state in PostgreSQL", theirs=OURS)
        yield Target(f"{text} with the state in PostgreSQL, against the Raft log", found, 0.5, 1)
    memory, restart = (value("records", "records that are not active", metric) for metric in ("mib", "s"))
    yield Target("memory for 1,000,000 records that are not active", memory, 100, 40, more=False, unit="MiB")
    yield Target("restart with them, until the first answer", restart, 10, 3, more=False, unit="s")

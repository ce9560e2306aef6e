"""The state of a whole cluster as one JSON object, which the admin page and `orbit-lite top` show.

Pure: `ClusterWatch` asks the nodes, and this module puts their answers together. Each object is complete, with the last
two minutes of every chart. So a reader may miss any number of them, and a page may load at any time.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

from orbit_lite.actors.runs.failure_flags import flagged_run_id
from orbit_lite.errors import ParseError, quote
from orbit_lite.model import AddressableReference, Json, NodeId, NodeInfo, NodeView, RecordedCall, TransactionView
from orbit_lite.model.actor_text import actor_to_text
from orbit_lite.model.labels import actor_label
from orbit_lite.model.shards import read_ports
from orbit_lite.node.admin.status.activity import NodeActivity
from orbit_lite.node.admin.status.chronicle import LONGEST_NAME, Event, short_name, state_of
from orbit_lite.node.admin.status.diagnosis import Stall
from orbit_lite.node.admin.status.purposes import is_parked, is_schedule, is_waiting_work, next_time_of, purpose_of
from orbit_lite.node.admin.status.readiness import cause_of
from orbit_lite.node.admin.status.seconds import (
    KEPT_SECONDS,
    LAUNCHES,
    RUNS,
    ActiveMethod,
    ActiveSecond,
    percentile,
    rank_of,
    together,
    without_exception,
)

_MOST_METHODS = 12
_MOST_ROWS = 8
_MOST_TYPES = 12
#: Schedules that an overview shows, beside the other scheduled calls.
_MAX_SCHEDULES = 20
_MOST_ERRORS = 5
_MOST_EVENTS = 50
_LONGEST_PROBLEM = 300
#: Characters of an actor's and a call's name, up to which an overview has them for a retry or a link.
_LONGEST_RETRY = 2_000
#: Seconds for which a node's last figures of methods count, after it has stopped answering.
_MINUTE = 60
#: Stands for a key, an id or an error's text in a redacted overview.
_HIDDEN = "…"


@dataclass(slots=True)
class WatchedMember:
    """The data that a node has collected about one member by polling it.

    Attributes:
        seconds: the member's calls in each second, by the Unix time of the polling node.
        last: the end of the latest of those seconds, by the member's own clock.
        activity: the member's latest answer, or None if it has never answered.
        heard: when that answer arrived, by the Unix time of the polling node.
        errors: the member's latest logged errors.
        missed: how many polls in a row the member has not answered.
        is_silent: the member seems to be down.
    """

    view: NodeView
    seconds: dict[int, ActiveSecond] = field(default_factory=dict)
    last: int = 0
    activity: NodeActivity | None = None
    heard: float = 0.0
    errors: deque[Event] = field(default_factory=lambda: deque(maxlen=_MOST_ERRORS))
    missed: int = 0
    is_silent: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterState:
    """All the data from which `overview` builds its JSON.

    Attributes:
        now: the Unix time of the poll.
        former: the members that have left the cluster or restarted, as they last answered. Their calls still count.
        voters: the Raft voters, or None without Raft.
        leader: the Raft leader, or None if there is none.
        term: the Raft term, or 0 without Raft.
        recorded: the beginning of the list of scheduled calls, each with the actor that has scheduled it.
        recorded_count: how many scheduled calls there are in all.
        schedules: one scheduled call for each workflow schedule. Such a call never falls due, and only serves to find
            the schedule. The same calls may appear in `recorded`, too.
    """

    cluster_id: str
    now: float
    members: Sequence[WatchedMember]
    former: Sequence[WatchedMember] = ()
    voters: frozenset[NodeId] | None = None
    leader: NodeId | None = None
    term: int = 0
    transactions: Sequence[TransactionView] = ()
    recorded: Sequence[tuple[AddressableReference, RecordedCall]] = ()
    recorded_count: int = 0
    schedules: Sequence[tuple[AddressableReference, RecordedCall]] = ()
    parked_count: int = 0
    paused_runs: int = 0
    failed_runs: int = 0
    queues: Sequence[Json] = ()
    events: Sequence[Event] = ()
    stalls: Sequence[Stall] = ()


def overview(state: ClusterState, *, is_redacted: bool = False) -> dict[str, Json]:
    """Return the cluster's state as JSON for the admin page and `top`. Durations are milliseconds, times Unix time.

    Args:
        is_redacted: leave out actors' keys, transactions' ids and the texts of errors, which may be users' data.
    """
    last = int(state.now) - 1  # by now, all nodes have counted it
    span = range(last - KEPT_SECONDS + 1, last + 1)
    members = sorted(state.members, key=lambda member: short_name(member.view.node.id))  # the same on all pages
    everybody = (*state.members, *state.former)
    answers = [member.activity for member in everybody if member.activity and member.heard > state.now - _MINUTE]
    waiting = [(actor, call) for actor, call in state.recorded if is_waiting_work(call)]
    calls = [(actor, recorded) for actor, recorded in waiting if not is_schedule(recorded.call)]
    calls.sort(key=lambda scheduled: not is_parked(scheduled[1]))
    schedules = sorted(state.schedules, key=lambda schedule: next_time_of(schedule[1]) or 0)
    shown = (*calls[:_MOST_ROWS], *schedules[:_MAX_SCHEDULES])
    return {
        "is_redacted": is_redacted,
        "cluster": quote(state.cluster_id, LONGEST_NAME),
        "at": round(state.now, 3),
        "leader": None if state.leader is None else short_name(state.leader),
        "term": state.term,
        "has_consensus": state.voters is not None,
        "nodes": [_node(member, state, span, is_redacted) for member in members],
        "load": _load([member.seconds for member in everybody], span),
        "types": _types(state.members),
        "methods": _methods(answers, is_redacted),
        "transactions": [_transaction(view, is_redacted) for view in state.transactions[:_MOST_ROWS]],
        "transactions_in_doubt": len(state.transactions),
        "recorded": [_recorded(actor, call, is_redacted) for actor, call in shown],
        "recorded_count": state.recorded_count,
        # The store counts the deletions of ended runs like other calls, so this is known only if all were read.
        "waiting_count": len(waiting) if len(state.recorded) >= state.recorded_count else None,
        "parked_count": state.parked_count,
        "paused_runs": state.paused_runs,
        "failed_runs": state.failed_runs,
        "queues": [_queue(queue, is_redacted) for queue in state.queues],
        "events": _events(state, is_redacted),
    }


def _node(member: WatchedMember, state: ClusterState, span: range, is_redacted: bool) -> Json:
    view, activity = member.view, member.activity
    condition = "down" if member.is_silent else state_of(view)
    problems = () if activity is None or member.is_silent else activity.problems
    if condition == "down" and problems and not member.missed:
        condition = "not ready"  # it answers, but without a majority the directory cannot learn that
    if is_redacted:
        problems = tuple(map(cause_of, problems))
    if stalls := [one for one in state.stalls if not one.has_ended and one.node_id == str(view.node.id)]:
        condition, problems = "up", (_told(stalls[-1], is_redacted),)  # the node is alive, although it does not answer
    if condition == "up" and problems:
        condition = "not ready"
    is_voter = state.voters is not None and view.node.id in state.voters
    role = "leader" if view.node.id == state.leader else "voter" if is_voter else "member"
    return {
        "name": short_name(view.node.id),
        "url": quote(view.node.url, LONGEST_NAME),
        "is_self": view.is_self,
        "state": condition,
        "role": role,
        "shards": _shards(view.node),
        "problems": [quote(problem, _LONGEST_PROBLEM) for problem in problems],
        "calls": _calls(member.seconds, span),
        "actors": 0 if activity is None or condition == "down" else sum(activity.actors.values()),
        "in_flight": 0 if activity is None or condition == "down" else activity.in_flight_calls,
        "lag": 0.0 if activity is None else round(activity.lag * 1000, 1),
        "uptime": 0.0 if activity is None else round(activity.uptime),
        "version": "" if activity is None else quote(activity.version),
        "page_port": 0 if activity is None else activity.page_port,
        "certificate_expires": None if activity is None else activity.certificate_expires or None,
    }


def _shards(node: NodeInfo) -> int:
    try:
        return len(read_ports(node.capabilities.tags)) + 1
    except ParseError:
        return 1  # callers treat it so, and log why


def _told(stall: Stall, is_redacted: bool) -> str:
    if is_redacted:
        return replace(stall, actor=_HIDDEN).summary
    return f"{stall.summary}: {stall.stack}"


def _events(state: ClusterState, is_redacted: bool) -> list[Json]:
    """Return what happened in the cluster, and the errors of all nodes, the latest first."""
    found = [*state.events, *(event for member in state.members for event in member.errors)]
    if is_redacted:
        found = [replace(event, text=cause_of(event.text)) for event in state.events]
        for member in state.members:
            text = f"{short_name(member.view.node.id)} has logged an error"
            found += [replace(event, text=text) for event in member.errors]
    found += [Event(stall.at, _told(stall, is_redacted), "bad") for stall in state.stalls]
    found.sort(key=lambda event: event.at, reverse=True)
    return [
        {"at": round(event.at, 3), "text": quote(event.text, _LONGEST_PROBLEM), "mood": event.mood}
        for event in found[:_MOST_EVENTS]
    ]


def _calls(seconds: Mapping[int, ActiveSecond], span: range) -> list[Json]:
    """Return a node's number of calls for each second of `span`, with None before the first second that is known."""
    begin, nothing = min(seconds, default=span.stop), ActiveSecond(0)
    return [sum(seconds.get(at, nothing).latencies.values()) if at >= begin else None for at in span]


def _load(histories: Sequence[Mapping[int, ActiveSecond]], span: range) -> Json:
    """Return the whole cluster's load charts: calls, errors, median and 99th percentile for each second of `span`.

    A value is None where there is no data.
    """
    begin = min((min(seconds) for seconds in histories if seconds), default=span.stop)
    calls, errors, median, slow = list[Json](), list[Json](), list[Json](), list[Json]()
    for at in span:
        seconds = [second for history in histories if (second := history.get(at)) is not None]
        latencies = together(second.latencies for second in seconds)
        calls.append(latencies.total() if at >= begin else None)
        errors.append(sum(second.errors for second in seconds))
        median.append(percentile(latencies, 50) / 1000 if latencies else None)
        slow.append(percentile(latencies, 99) / 1000 if latencies else None)
    return {"calls": calls, "errors": errors, "median": median, "slow": slow}


def _types(members: Sequence[WatchedMember]) -> list[Json]:
    """Return the number of active actors of each type, in total and on each node. The largest totals come first."""
    found: dict[str, dict[str, Json]] = {}
    totals = Counter[str]()
    for member in members:
        if member.activity is not None and not member.is_silent:
            for name, count in member.activity.actors.items():
                found.setdefault(name, {})[short_name(member.view.node.id)] = count
                totals[name] += count
    return [
        {"type": quote(name, LONGEST_NAME), "actors": total, "nodes": found[name]}
        for name, total in totals.most_common(_MOST_TYPES)
    ]


def _methods(answers: Sequence[NodeActivity], is_redacted: bool) -> list[Json]:
    """Return each method's calls, errors and latencies in the last minute: failing methods first, then the slowest.

    The calls of a workflow are its runs that have ended. Its row also has the number of launches. Other system
    methods get no row.
    """
    parts: dict[str, list[ActiveMethod]] = {}
    launches = Counter[str]()
    for activity in answers:
        for method in activity.methods:
            name = method.name.removesuffix(LAUNCHES).removesuffix(RUNS)
            if "$" in name:
                continue
            calls = parts.setdefault(name, [])
            if method.name.endswith(LAUNCHES):
                launches[name] += method.calls - method.errors
            else:
                calls.append(method)
            if method.name.endswith(RUNS):
                launches.setdefault(name, 0)
    rows: list[tuple[tuple[int, int], Json]] = []
    for name, methods in parts.items():
        latencies, errors = together(method.latencies for method in methods), sum(method.errors for method in methods)
        problem = next((quote(method.problem) for method in methods if method.problem), "")
        row: Json = {
            "method": quote(name, LONGEST_NAME),
            "calls": latencies.total(),
            "launches": launches.get(name),
            "errors": errors,
            "problem": without_exception(problem) if is_redacted else problem,
            "median": percentile(latencies, 50) / 1000,
            "slow": percentile(latencies, 99) / 1000,
        }
        rows.append((rank_of(errors, latencies), row))
    rows.sort(key=lambda ranked: ranked[0])
    return [row for _, row in rows[:_MOST_METHODS]]


def _queue(queue: Json, is_redacted: bool) -> Json:
    if is_redacted and isinstance(queue, dict) and queue.get("problem"):
        return queue | {"problem": _HIDDEN}
    return queue


def _transaction(view: TransactionView, is_redacted: bool) -> Json:
    if is_redacted:
        return {"id": _HIDDEN, "since": view.since / 1000, "coordinator": _HIDDEN, "actors": []}
    return {
        "id": quote(view.id, LONGEST_NAME),
        "since": view.since / 1000,
        "coordinator": quote(view.coordinator, LONGEST_NAME),
        "actors": [quote(str(actor), LONGEST_NAME) for actor in view.actors[:3]],
    }


def _recorded(actor: AddressableReference, recorded: RecordedCall, is_redacted: bool) -> Json:
    call = recorded.call
    next_time = next_time_of(recorded)
    caller = str(actor)
    target = actor_label(call.target)
    problem = recorded.problem
    if is_redacted:
        caller = f"{actor.addressable_type}:{_HIDDEN}"
        target = f"{call.target.addressable_type}:{_HIDDEN}"
        problem = problem and _HIDDEN
    return {
        "actor": quote(caller, LONGEST_NAME),
        "target": quote(target, LONGEST_NAME),
        "method": quote(call.method, LONGEST_NAME),
        "purpose": purpose_of(call),
        "at": None if next_time is None else next_time / 1000,
        "every": quote(call.every, LONGEST_NAME),
        "attempts": recorded.attempts,
        "problem": quote(problem, _LONGEST_PROBLEM),
        "retry": None if is_redacted else _retry(actor, recorded),
        "run": None if is_redacted else _paused_run(actor, recorded),
    }


def _retry(actor: AddressableReference, recorded: RecordedCall) -> Json:
    """Return the exact names that the retry of a parked call needs, or None for any other call."""
    address = actor_to_text(actor)
    name = recorded.call.name
    if not is_parked(recorded) or len(address) + len(name) > _LONGEST_RETRY:
        return None
    return {"actor": address, "name": name}


def _paused_run(actor: AddressableReference, recorded: RecordedCall) -> Json:
    """Return the exact names of the paused run that a call stands for, or None for any other call."""
    if recorded.at is not None or is_parked(recorded):
        return None
    address = actor_to_text(actor)
    run_id = flagged_run_id(recorded.call)
    return {"address": address, "id": run_id} if len(address) + len(run_id) <= _LONGEST_RETRY else None

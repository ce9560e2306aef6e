"""Turns the measurements of a cluster into the findings of `orbit-lite doctor`: a verdict, the evidence, and a fix.

This module does no I/O: `visits` asks the nodes. Each check is a function that yields its findings. A check that finds
nothing bad usually gives one finding that is fine, so that people see what was checked.

Free disk space gets advice below the size of the node's data or 1 GiB. It is `bad` below a tenth of the data or 100
MiB.
"""

from __future__ import annotations

import enum
import math
import statistics
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from orbit_lite._base.system.shell import shell_word
from orbit_lite._base.text import duration
from orbit_lite.actors.model.refusals import REFUSED
from orbit_lite.actors.workflows.missing import advice_on_missing
from orbit_lite.errors import quote
from orbit_lite.node.admin.status.diagnosis import Contact, Examination, Stall, unmatched
from orbit_lite.node.admin.status.readiness import NEEDS_RESTART
from orbit_lite.raft.core.status import describe_stall
from orbit_lite.services import RaftReport

#: Seconds by which clocks may differ: tokens, certificates and the times of scheduled calls allow for this much.
_CLOCKS = 0.5
#: Seconds that a write to disk may take. etcd's documentation asks for 10 ms; each change waits for two of them.
_SLOW_DISK = 0.025
#: Free bytes below which a disk will soon be full, and below which it is effectively full.
_LITTLE_ROOM = 1 << 30
_NO_ROOM = 100 << 20
#: Free space, as a share of the store's size, below which a disk is effectively full.
_MIN_SHARE = 0.1
#: Seconds by which an event loop may be late.
_LATE = 0.1
#: Seconds without an answer to the leader after which a member counts as down.
_SILENCE = 2.0
#: Round trips that must fit into an election timeout (pre-vote, vote, first entry), and those of a proposed timeout.
_FEWEST_ROUNDS = 3
_ROUNDS = 5
#: Seconds before its expiry from which an overdue certificate is urgent.
_URGENT = 86_400


class Verdict(enum.Enum):
    """How serious a finding is.

    Attributes:
        FINE: there is nothing to do.
        ADVICE: the cluster works, but something could go wrong.
        BAD: the cluster needs repair.
    """

    FINE = "ok"
    ADVICE = "advice"
    BAD = "bad"


_ORDER = {Verdict.BAD: 0, Verdict.ADVICE: 1, Verdict.FINE: 2}


@dataclass(frozen=True, slots=True)
class Finding:
    """One result of a check, as `orbit-lite doctor` shows it.

    Attributes:
        check: the name of the check, such as "disks".
        evidence: what the check has observed.
        fix: what to do, often a command. It is empty if there is nothing to do.
    """

    check: str
    verdict: Verdict
    evidence: str
    fix: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Patient:
    """Everything that `orbit-lite doctor` has learned about one member of the cluster.

    Attributes:
        error: why the member does not answer; empty if it answers.
        examination: the member's measurements, or None if it does not answer.
        raft: the member's Raft status, or None if it runs without Raft.
    """

    name: str
    address: str
    error: str = ""
    examination: Examination | None = None
    raft: RaftReport | None = None
    #: The node says that its certificate should have been renewed. Only the node knows the certificate's lifetime.
    is_overdue: bool = False
    #: The paused and the failed runs of the cluster, as far as the node knows.
    paused: int = 0
    failed: int = 0
    #: The names and depths of the paused queues in which runs wait.
    paused_queues: tuple[tuple[str, int], ...] = ()
    #: The actor types that have open runs, and that no node hosts.
    missing_types: frozenset[str] = frozenset()
    #: Pairs of a queue's name and a missing type whose runs occupy slots of that queue.
    blocked_queues: frozenset[tuple[str, str]] = frozenset()
    #: A restore has paused all scheduled calls.
    is_held: bool = False
    #: How many scheduled calls are no longer retried. Each paused run has one such call.
    parked: int = 0
    #: How many repeating calls the node has seen fail too often.
    failing: int = 0
    #: How many more voters the cluster should have, as far as the node knows.
    missing_voters: int = 0
    #: The actor types that it hosts.
    types: frozenset[str] = frozenset()

    @property
    def contacts(self) -> Sequence[Contact]:
        return () if self.examination is None else self.examination.contacts


class _Cluster:
    """The data that `orbit-lite doctor` has collected from all members, with helper methods for its checks.

    Attributes:
        examined: the members that answer, each with its measurements.
        raft: the leader's Raft status, or without a leader the most up-to-date status of any member. Members that were
            removed from the cluster are ignored.
    """

    def __init__(self, patients: Sequence[Patient]) -> None:
        reports = [patient.raft for patient in patients if patient.raft is not None and not _is_removed(patient)]
        self.patients = patients
        self.examined = [(patient, patient.examination) for patient in patients if patient.examination is not None]
        self.raft = max(reports, key=lambda report: (report.role == "leader", report.term, report.commit), default=None)
        self.voters = [] if self.raft is None else [str(member.node_id) for member in self.raft.members if member.voter]
        #: The members that answer the leader's heartbeats but take no entries, by name.
        self.stalled = {} if self.raft is None else {str(one.node_id): one for one in self.raft.members if one.stall}

    @property
    def has_quorum(self) -> bool:
        """Whether a majority of the voters takes part in consensus, so that the cluster can commit."""
        return sum(map(self.takes_part, self.voters)) > len(self.voters) // 2

    def takes_part(self, name: str) -> bool:
        """Return whether the named member does its part in Raft.

        It must answer, it must accept the log entries that the leader sends, and it must not have stopped its Raft
        because of a failure.
        """
        has_left = any(one.name == name and one.raft is not None and one.raft.failure for one in self.patients)
        return not has_left and name not in self.stalled and self.answers(name)

    def is_called(self, name: str) -> bool:
        """Return whether any other member reaches the named member at its address."""
        contacts = (contact for patient in self.patients for contact in patient.contacts)
        return any(
            contact.node_id == name and not contact.error and contact.answers in ("", name) for contact in contacts
        )

    def answers(self, name: str) -> bool:
        """Return whether there is any sign that the named member is alive.

        It is alive if it has answered `orbit-lite doctor` itself, another member's test call, or the leader's
        heartbeats. The leader always counts as alive.
        """
        if self.is_called(name) or any(patient.name == name for patient, _ in self.examined):
            return True
        if self.raft is None:
            return False
        if str(self.raft.leader) == name:
            return True
        return any(
            str(member.node_id) == name and member.state != "" and member.silence < _SILENCE
            for member in self.raft.members
        )


def examine(patients: Sequence[Patient]) -> list[Finding]:
    """Run all checks on the members' answers, and return the findings, the worst first."""
    cluster = _Cluster(patients)
    findings = []
    for name, (check, fine) in _CHECKS.items():
        found = [Finding(name, *finding) for finding in check(cluster)]
        if not found and fine:
            found = [Finding(name, Verdict.FINE, fine + _worst(cluster, name))]
        findings += found
    return sorted(findings, key=lambda finding: _ORDER[finding.verdict])


def _worst(cluster: _Cluster, check: str) -> str:
    """Return a suffix for the message of a check that has passed, such as " (lag up to 1.2 ms)".

    It gives the worst value that the check has measured in the cluster. It is "" if there is no measurement.
    """
    nodes = [found for _, found in cluster.examined]
    contacts = [contact for found in nodes for contact in found.contacts if contact.round_trip]
    name, values = {
        "clocks": ("skew", [abs(contact.clock_offset) for contact in contacts]),
        "disks": ("fsync", [found.sync for found in nodes if found.sync is not None]),
        "event loops": ("lag", [found.loop_lag for found in nodes]),
        "timeouts": ("round trip", [contact.round_trip for contact in contacts]),
    }.get(check, ("", []))
    return f" ({name} up to {max(values) * 1000:.1f} ms)" if values else ""


_Found = Iterator[tuple[Verdict, str, str]]


# ---------------------------------------------------------------- who is there


def _quorum(cluster: _Cluster) -> _Found:
    if cluster.raft is None:
        return
    if not cluster.raft.members and cluster.raft.waits:
        fix = "start the nodes that it waits for, and check their addresses"
        yield Verdict.BAD, f"{cluster.raft.node_id} has no cluster yet: {cluster.raft.waits}", fix
        return
    voters, needed = cluster.voters, len(cluster.voters) // 2 + 1
    away = [name for name in voters if not cluster.takes_part(name)]
    there = len(voters) - len(away)
    count = f"{there} of {len(voters)} voters take part, and {needed} are needed"
    shortage = list(_too_few_voters(cluster, cluster.raft))
    down = [name for name in away if name not in cluster.stalled]
    repair = f"get entries to {' and '.join(away)} again"
    if not cluster.has_quorum:
        restart = (
            f"start {' or '.join(down)} again, with the same command and data directory; if its data is lost for good, "
            "see docs/cluster/recover.md"
        )
        yield Verdict.BAD, f"{count}: nothing can be saved", restart if down else repair
    elif cluster.raft.leader is None:
        yield Verdict.BAD, f"{count}, but nobody leads", "`orbit-lite timeline` shows the last elections"
    elif away:
        spare = there - needed
        restart = f"start {' and '.join(down)} again"
        yield Verdict.ADVICE, f"{count}: {spare or 'no'} more may fail", restart if down else repair
    elif len(cluster.raft.members) == 1:
        yield Verdict.FINE, f"only {voters[0]} votes: nobody takes over when it fails", ""
    elif not shortage:
        yield Verdict.FINE, f"{count}; {cluster.raft.leader} leads in term {cluster.raft.term}", ""
    if cluster.has_quorum:
        yield from shortage


def _too_few_voters(cluster: _Cluster, raft: RaftReport) -> _Found:
    """Yield a finding if the cluster has too few voters.

    The verdict is BAD if some members should be voters but are not. It is ADVICE if a cluster of several members has
    fewer than three voters, because it then stops when one voter fails.
    """
    voters = cluster.voters
    missing = next(patient.missing_voters for patient in cluster.patients if patient.raft is raft)
    reasons = "".join(f"; {member.why_no_vote}" for member in raft.members if member.why_no_vote)
    if missing:
        yield (
            Verdict.BAD,
            f"the cluster should have {len(voters) + missing} voters, but has {len(voters)}{reasons}",
            "a learner votes once it has all data and keeps up; if this lasts, check its disk and its network",
        )
    elif len(voters) < 3 and len(raft.members) > 1:
        risk = "votes: nobody takes over when it fails" if len(voters) == 1 else "vote: neither may fail"
        fix = "add a node: then three vote"
        if reasons or len(raft.members) > 2:
            fix = "three nodes need the role voter, which `orbit-lite invite` gives by default"
        yield Verdict.ADVICE, f"only {' and '.join(voters)} {risk}{reasons}", fix


def _etcd(cluster: _Cluster) -> _Found:
    reached = {patient.name: found.etcd for patient, found in cluster.examined if found.etcd}
    failed = {contact.address: (name, contact) for name, etcd in reached.items() for contact in etcd if contact.error}
    is_cut_off = any(all(contact.error for contact in etcd) for etcd in reached.values())
    for address, (name, contact) in failed.items():
        fix = "start that member, or repair the network: a node without etcd ends its actors within a lease"
        yield Verdict.BAD if is_cut_off else Verdict.ADVICE, f"{address} fails for {name}: {contact.error}", fix
    if reached and not failed:
        versions = sorted({contact.version for etcd in reached.values() for contact in etcd})
        yield Verdict.FINE, f"all nodes reach all its endpoints, version {' and '.join(versions)}", ""


def _is_removed(patient: Patient) -> bool:
    raft = patient.raft
    return raft is not None and bool(raft.members) and all(member.node_id != raft.node_id for member in raft.members)


def _members(cluster: _Cluster) -> _Found:
    for member in cluster.stalled.values():
        fix = "check its disk, and whether large packets reach it from the leader: a tunnel with a wrong MTU loses them"
        yield Verdict.BAD, describe_stall(member.node_id, member.stall), fix
    for patient in cluster.patients:
        problem = next(iter(() if patient.examination is None else patient.examination.problems), "")
        if problem.startswith(NEEDS_RESTART):
            yield Verdict.BAD, f"{patient.name} has given up: {problem}", "restart the program that embeds it"
        elif patient.raft is not None and patient.raft.failure:
            yield (
                Verdict.BAD,
                f"{patient.name} has left consensus: {patient.raft.failure}",
                "fix that, then restart it",
            )
        elif patient.raft is not None and not patient.raft.waits and _is_removed(patient):
            fix = f"stop it; to take it back, start it with --join and an empty --data-dir (now {_folder(patient)})"
            yield Verdict.BAD, f"{patient.name} was removed from the cluster, and still runs", fix
        elif problem:
            if cluster.raft is None or cluster.has_quorum:  # otherwise that is the reason
                fix = "bring the database back: the node reconnects by itself" if ": the database at" in problem else ""
                yield Verdict.BAD, f"{patient.name} is not ready: {problem}", fix
        elif not cluster.answers(patient.name):
            forever = f"; `orbit-lite raft remove {shell_word(_plain(patient.name))}` if it never comes back"
            yield (
                Verdict.BAD,
                f"{patient.name} does not answer at {patient.address or 'any address'}: {patient.error}",
                f"{_revival(patient.error)}{forever if cluster.has_quorum else ''}",
            )


def _revival(error: str) -> str:
    """Return advice on how to bring back a member, given the error with which calls to it fail."""
    if "port is open" in error:
        return "its process hangs, perhaps in a method that blocks: end it by `kill -9`, and start it again"
    if "no answer" in error:
        return "bring its machine back, or the network to it"
    return "start it again"


def _folder(patient: Patient) -> str:
    return (patient.examination.data_dir if patient.examination else "") or "none"


def _plain(name: str) -> str:
    """Return a node's id in the form that commands accept: without parentheses, and without the prefix "default:"."""
    return name.strip("()").removeprefix("default:")


# ---------------------------------------------------------------- between them


def _addresses(cluster: _Cluster) -> _Found:
    for patient in cluster.patients:
        for contact in patient.contacts:
            if contact.answers and contact.answers != contact.node_id:
                yield (
                    Verdict.BAD,
                    f"{contact.answers} answers at {contact.address}, the address of {contact.node_id}",
                    f"start {contact.node_id} with --advertise and an address of its own",
                )
            elif contact.error and cluster.answers(contact.node_id):
                yield (
                    Verdict.BAD,
                    f"{patient.name} cannot reach {contact.node_id} at {contact.address}: {contact.error}",
                    f"open that port between the two, or start {contact.node_id} with --advertise HOST:PORT",
                )
        if patient.error and cluster.is_called(patient.name):
            yield (
                Verdict.ADVICE,
                f"{patient.name} answers other nodes, but not this machine: {patient.error}",
                f"clients here need another address than {patient.address}, see --advertise",
            )


def _clocks(cluster: _Cluster) -> _Found:
    for patient, _ in cluster.examined:
        measured = [contact for contact in patient.contacts if contact.round_trip]
        if not measured:
            continue
        offsets = {patient.name: 0.0} | {contact.node_id: contact.clock_offset for contact in measured}
        middle = statistics.median_low(sorted(offsets.values()))
        for name, offset in offsets.items():
            if abs(offset - middle) > _CLOCKS:
                side = "ahead of" if offset > middle else "behind"
                others = "the others" if len(offsets) > 2 else next(other for other in offsets if other != name)
                evidence = f"the clock of {name} is {duration(abs(offset - middle))} {side} {others}"
                yield Verdict.BAD, evidence, "let the system keep it right: `timedatectl set-ntp true`"
        return  # all nodes measure the same clocks


def _timeouts(cluster: _Cluster) -> _Found:
    timeouts = {
        patient.name: found.election_timeout
        for patient, found in cluster.examined
        if found.election_timeout is not None
    }
    if len(set(timeouts.values())) > 1:
        shown = ", ".join(f"{name} {value:g} s" for name, value in timeouts.items())
        yield Verdict.BAD, f"raft.election_timeout_min differs: {shown}", "set the same [raft] timings on all nodes"
    trips = [
        (contact.round_trip, patient.name, contact.node_id)
        for patient, _ in cluster.examined
        for contact in patient.contacts
    ]
    slowest, one, other = max(trips, default=(0.0, "", ""))
    disk = max((found.sync or 0.0 for _, found in cluster.examined), default=0.0)
    needed = _ROUNDS * (slowest + disk)
    if timeouts and _FEWEST_ROUNDS * (slowest + disk) > (shortest := min(timeouts.values())):
        way = f"{one} needs {_ms(slowest)} to {other} and back" if slowest > disk else f"a disk needs {_ms(disk)}"
        yield (
            Verdict.BAD,
            f"an election starts after {shortest:g} s of silence, but {way}",
            f"set raft.election_timeout_min to {math.ceil(needed * 10) / 10:g}s or more on all nodes, and the other "
            "timings in proportion",
        )


def _versions(cluster: _Cluster) -> _Found:
    versions = {patient.name: found.version for patient, found in cluster.examined}
    for patient in cluster.patients:
        for contact in patient.contacts:
            if not contact.error:
                versions.setdefault(contact.node_id, contact.version)
    foreign = [name for name, version in versions.items() if not version]
    if foreign:
        yield Verdict.ADVICE, f"{', '.join(foreign)} speaks Orbit-RS's dialect, and does not count in consensus", ""
    if len(set(versions.values()) - {""}) > 1:
        known = sorted(set(versions.values()) - {""})
        shown = [f"{', '.join(name for name in versions if versions[name] == version)} {version}" for version in known]
        yield Verdict.ADVICE, "; ".join(shown), "restart the older ones with the new version, one by one"
    for release in sorted({found.compatible_with for _, found in cluster.examined} - {""}):
        held = ", ".join(patient.name for patient, found in cluster.examined if found.compatible_with == release)
        yield (
            Verdict.ADVICE,
            f"compatible_with={release} on {held} holds later formats back",
            f"remove that setting once you need no way back to {release}",
        )


# ---------------------------------------------------------------- each of them


def _disks(cluster: _Cluster) -> _Found:
    for patient, found in cluster.examined:
        if not found.data_dir:
            continue
        place = f"{found.data_dir} of {patient.name}"
        if found.free_bytes is not None and found.free_bytes < max(_LITTLE_ROOM, found.store_bytes):
            yield _little_room(place, found.free_bytes, found.store_bytes)
        elif found.sync is None:
            yield (
                Verdict.BAD,
                f"{patient.name} cannot write to {found.data_dir}",
                "is the disk mounted read-only, or broken? `dmesg` on that machine tells",
            )
        if found.sync is not None and found.sync > _SLOW_DISK:
            # If this is slower than a heartbeat may be, the node is presumed dead.
            verdict = Verdict.BAD if found.sync > (found.election_timeout or 1.0) / _ROUNDS else Verdict.ADVICE
            yield (
                verdict,
                f"a small write to {place} takes {_ms(found.sync)} until it is on disk",
                "move --data-dir to a local SSD that no other program keeps busy",
            )


def _little_room(place: str, free_bytes: int, store_bytes: int) -> tuple[Verdict, str, str]:
    verdict = Verdict.BAD if free_bytes < max(_NO_ROOM, store_bytes * _MIN_SHARE) else Verdict.ADVICE
    evidence = f"{place} has {free_bytes >> 20:,} MiB left"
    fix = "make room: a full disk stops the node"
    if free_bytes < store_bytes:
        evidence += f", less than its store of {store_bytes >> 20:,} MiB"
        fix += ", and a node that falls far behind needs room for a copy of the store"
    return verdict, evidence, fix


def _loops(cluster: _Cluster) -> _Found:
    known = sorted((stall for _, found in cluster.examined for stall in found.stalls), key=_weight)
    for stall in {(stall.node_id, stall.method): stall for stall in known}.values():
        fix = "make the method a plain `def` with `@blocking`" if stall.method else "run that in `asyncio.to_thread`"
        yield Verdict.ADVICE if stall.has_ended else Verdict.BAD, f"{stall.summary}: {stall.stack}", fix
    for patient, found in cluster.examined:
        if found.loop_lag > _LATE:
            yield (
                Verdict.BAD if found.loop_lag > (found.election_timeout or 1.0) / _ROUNDS else Verdict.ADVICE,
                f"{patient.name} does nothing else for up to {_ms(found.loop_lag)} at a time: a method blocks it",
                f"`orbit-lite status --endpoint {shell_word(patient.address)}` shows slow methods; "
                "mark those `@blocking`",
            )


def _weight(stall: Stall) -> tuple[bool, float]:
    return not stall.has_ended, stall.seconds


def _certificates(cluster: _Cluster) -> _Found:
    expiries = [(left, one) for one, found in cluster.examined if (left := found.certificate_expires_in) is not None]
    overdue = [(left, patient) for left, patient in expiries if patient.is_overdue or left <= 0]
    for left, patient in overdue:
        verdict = Verdict.BAD if left < _URGENT else Verdict.ADVICE
        when = f"expires in {duration(left)}" if left > 0 else f"expired {duration(-left)} ago"
        fix = "`orbit-lite cert status` shows who signs; if the files are your own, replace them: the node notices"
        yield verdict, f"the certificate of {patient.name} {when}", fix
    if expiries and not overdue:
        yield Verdict.FINE, f"the first one expires in {duration(min(left for left, _ in expiries))}", ""


def _workflows(cluster: _Cluster) -> _Found:
    if paused := max((patient.paused for patient in cluster.patients), default=0):
        evidence = "1 run is paused" if paused == 1 else f"{paused:,} runs are paused"
        fix = "`orbit-lite workflows list --status paused` says why; correct the code and `resume`, or `cancel`"
        yield Verdict.BAD, evidence, fix
    if failed := max((patient.failed for patient in cluster.patients), default=0):
        fix = "`orbit-lite workflows list --status failed` says why; correct the cause and `retry`, or `terminate`"
        yield Verdict.ADVICE, "1 run has failed" if failed == 1 else f"{failed:,} runs have failed", fix
    for name, depth in dict(queue for patient in cluster.patients for queue in patient.paused_queues).items():
        fix = f"`orbit-lite queues resume {shell_word(name)}` lets its runs begin"
        yield Verdict.ADVICE, f"the queue {name!r} is paused, with {depth:,} waiting", fix
    blocked = {pair for patient in cluster.patients for pair in patient.blocked_queues}
    for queue, name in sorted(blocked):
        evidence = f"no node hosts {quote(name)}, whose runs hold slots of the queue {queue!r}"
        yield Verdict.BAD, evidence, advice_on_missing(name)
    missing = {name for patient in cluster.patients for name in patient.missing_types}
    for name in sorted(missing - {name for _, name in blocked}):
        yield Verdict.ADVICE, f"no node hosts {quote(name)}, so its open runs wait", advice_on_missing(name)


def _calls(cluster: _Cluster) -> _Found:
    if any(patient.is_held for patient in cluster.patients):
        yield (
            Verdict.ADVICE,
            "scheduled calls and runs are paused since a restore",
            "`orbit-lite resume` lets them go on",
        )
    if (parked := max((patient.parked - patient.paused for patient in cluster.patients), default=0)) > 0:
        calls = "1 scheduled call is" if parked == 1 else f"{parked:,} scheduled calls are"
        fix = "`orbit-lite actors list --parked`, and `actors show` says why; then `actors retry`, or `actors cancel`"
        yield Verdict.BAD, f"{calls} parked: only an operator can start another attempt", fix
    if (worst := max(cluster.patients, key=lambda patient: patient.failing, default=None)) and worst.failing:
        calls = "1 repeating call keeps" if worst.failing == 1 else f"{worst.failing} repeating calls keep"
        yield Verdict.BAD, f"{calls} failing", f"the log of {worst.name} names the actors, and `actors show` says why"


def _types(cluster: _Cluster) -> _Found:
    """Report nodes that lack actor types which other nodes host. This is only advice, since it may be intended."""
    hosted = {name for patient, _ in cluster.examined for name in patient.types}
    for patient, _ in cluster.examined:
        if lacking := sorted(hosted - patient.types):
            fix = "unless that is intended, start it with the same --actors as the others: it cannot take theirs over"
            yield Verdict.ADVICE, f"{patient.name} lacks actor types that others host: {', '.join(lacking)}", fix


def _code(cluster: _Cluster) -> _Found:
    """Report actor types whose code differs between nodes. This is only advice, since every deploy causes it."""
    hosts: dict[str, dict[str, list[str]]] = {}  # by type and digest
    for patient, found in cluster.examined:
        for name, digest in found.code.items():
            hosts.setdefault(name, {}).setdefault(digest, []).append(patient.name)
    differing: dict[str, list[str]] = {}  # types, by how they split the nodes
    for name, versions in sorted(hosts.items()):
        if len(versions) > 1:
            split = "; another on ".join(sorted(", ".join(sorted(nodes)) for nodes in versions.values()))
            differing.setdefault(split, []).append(name)
    for split, names in differing.items():
        fix = "unless a deploy is under way, install the same code on all nodes, and restart those that run other code"
        yield Verdict.ADVICE, f"the code of {', '.join(names)} differs: one version on {split}", fix


def _classes(cluster: _Cluster) -> _Found:
    refusers: dict[str, list[str]] = {}
    for patient, found in cluster.examined:
        for refusal in found.refusals:
            refusers.setdefault(refusal, []).append(patient.name)
    for refusal, nodes in refusers.items():
        change, _, fix = refusal.partition(REFUSED)
        yield Verdict.BAD, f"{change}so its calls are refused on {', '.join(nodes)}", fix


def _rules(cluster: _Cluster) -> _Found:
    hosted = {name for _, found in cluster.examined for name in found.hosted}
    unlisted = {name for patient, found in cluster.examined for name in patient.types - {*found.hosted}}  # old releases
    for problem in unmatched({name for _, found in cluster.examined for name in found.ruled}, hosted, unlisted):
        yield Verdict.BAD, problem, "correct the rule on all nodes: it does not apply to the type that you meant"


def _ms(seconds: float) -> str:
    return f"{seconds * 1000:.0f} ms"


#: Each check by name, with the text to show if it finds nothing. An empty text shows no finding.
_CHECKS: dict[str, tuple[Callable[[_Cluster], _Found], str]] = {
    "quorum": (_quorum, ""),
    "etcd": (_etcd, ""),
    "members": (_members, "all answer and are ready"),
    "addresses": (_addresses, "all reach each other where the cluster expects them"),
    "clocks": (_clocks, f"they differ by less than {_CLOCKS:g} s"),
    "disks": (_disks, "they are fast enough and have room"),
    "event loops": (_loops, "none is late"),
    "timeouts": (_timeouts, "they fit the network and the disks"),
    "certificates": (_certificates, ""),
    "workflows": (_workflows, ""),
    "calls": (_calls, ""),
    "actor types": (_types, ""),
    "actor code": (_code, ""),
    "actor classes": (_classes, ""),
    "rules": (_rules, ""),
    "versions": (_versions, "all the same"),
}

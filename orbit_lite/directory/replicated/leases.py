"""The rules of leases on heartbeats, which let a cluster replace a dead node quickly and never run an actor twice.

There is no I/O here: each time is an argument, in seconds of the own monotonic clock. A node's *registration* lasts
until the node stops or loses its lease. The field `incarnation` numbers the registrations, and `revision` numbers the
`Register` entries within each.

**The protocol.** A registered node asks all voters, its *witnesses*, for *support*, several times in a lease. It may
run actors until one lease, less a margin, after it asked for the support that a majority gave. The leader takes no
special part in that, so a change of the leader costs no healthy node its lease, and a dead leader's lease runs out
during the election. To end a registration, the leader

1. commits a *suspicion*. A witness that has applied it supports that registration no more;
2. asks those witnesses how long ago they last supported the registration;
3. commits the *expiry*, once a majority says: a whole lease ago. That entry frees all the node's actors.

**Why no actor runs twice, and no read is stale.** The majority that gave the node's latest support shares a witness
with the majority of step 3. That witness has counted a whole lease since its answer, and the node counts less, from
before its question. This needs clocks whose rates differ by at most `CLOCK_DRIFT`, and that run while a process is
paused; they need not show the same time. A registration whose support has had a gap never runs actors again.

- *A pause* of the node ends its lease, because each call reads the clock. A pause of a witness or the leader only
  delays the expiry: what a majority has testified stays true.
- *A new leader* finds the suspicion in the log, and continues with step 2.
- *A witness that restarts* has forgotten whom it supported, so it counts from its start. It may not have applied a
  suspicion again yet, so it supports nobody until it has caught up with the log.
- *A wrong suspicion* is harmless. It takes the registration's next revision, and so does the expiry. A node that sees
  it registers a later revision, after which the log refuses the expiry. Only then do witnesses support the node again.
  A node that has no lease yet takes a new revision for each attempt, so no late verdict fits the revision that gives it
  a lease.
- *The length* of the lease is part of the `Register` entry. A node assumes a shorter lease before it proposes it, and a
  longer lease after it is committed. A suspicion of an earlier revision is refused, so it has the right length.
- *Shards* may never hear of a shorter lease. So a node registers no lease that ends before its promises to them, a
  witness also counts from each `Register` entry, and a new registration waits for those promises.
- *The voters change* one at a time. Support and testimony name the witness's voters, and count only towards a majority
  of those. Once a change is committed, no majority names earlier voters any more, and the leader waits a lease.
- *Earlier releases* apply suspicion and expiry alike, since both are `Register` entries. Their leaders end leases by
  the clock in the log, so a node always keeps that lease, too, and stops when either ends. They are no witnesses: while
  one of them votes, nodes register without heartbeats, and only the lease in the log counts.

**A stuck node** reports from a thread which actors block its loop. The expiry names them, and no node runs them until
the reports end or the node begins a new registration. If it has only the lease in the log, as in its first moments, no
witness can testify. But the log refuses its renewals after a suspicion, so the leader then waits for that whole lease.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Final

from orbit_lite._base.json_text import parse_json
from orbit_lite.actors.model.references import reference_from_json, reference_to_json
from orbit_lite.directory.documents import dump
from orbit_lite.directory.drift import usable
from orbit_lite.directory.replicated.commands import Register
from orbit_lite.errors import ParseError
from orbit_lite.model import AddressableReference, NodeId, NodeInfo, NodeStatus

#: Heartbeats in the shortest lease.
BEATS: Final = 5

#: A lease outlasts this many times the longest delay of the last `_MEMORY` seconds.
_HEADROOM: Final = 2.5
_MEMORY: Final = 300.0
#: The most registrations of one node that a witness tells apart.
_KEPT_REGISTRATIONS: Final = 4

#: Tags of a registration: the lease in milliseconds; the leader's suspicion; the actors that stay after the expiry.
_TAGS = _LENGTH, _SUSPECTED, _HELD = "orbit.lease", "orbit.suspected", "orbit.held"


# ---------------------------------------------------------------- messages


@dataclass(frozen=True, slots=True)
class Renew:
    """A node's heartbeat to a Raft voter. If a majority of the voters accepts it, the node's lease is renewed."""

    node_id: NodeId
    incarnation: int


@dataclass(frozen=True, slots=True)
class Testify:
    """The leader's question to a voter: how long ago did the voter last accept a heartbeat from this node?

    The leader asks this about a node that it suspects of being dead, before it ends that node's lease.

    Attributes:
        revision: the `revision` of the log entry with which the leader has marked the node as suspected.
    """

    node_id: NodeId
    incarnation: int
    revision: int


@dataclass(frozen=True, slots=True)
class Answer:
    """A voter's answer to a heartbeat (`Renew`), or to the leader's question about a silent node (`Testify`).

    Attributes:
        silence: seconds since the voter last accepted a heartbeat of the node in question. None if the voter refuses
            the request.
        voters: the latest set of voters in the answering node's log.
        is_leader: whether the answering node is the leader.
    """

    silence: float | None
    voters: frozenset[NodeId]
    is_leader: bool = False


# ---------------------------------------------------------------- entries


def _tagged(info: NodeInfo, tags: Mapping[str, str]) -> NodeInfo:
    return replace(info, capabilities=replace(info.capabilities, tags=tags))


def plain(info: NodeInfo) -> NodeInfo:
    """Return a node's description without the internal tags that carry its lease's length and state."""
    return _tagged(info, {name: value for name, value in info.capabilities.tags.items() if name not in _TAGS})


def with_length(info: NodeInfo, length: float) -> NodeInfo:
    """Return a node's description with a tag that says that its heartbeat lease lasts `length` seconds.

    If `length` is infinite, the description gets no such tag.
    """
    tags = plain(info).capabilities.tags
    return _tagged(info, tags if length == math.inf else {**tags, _LENGTH: str(math.ceil(length * 1000))})


def length_of(register: Register) -> float:
    """Return the length, in seconds, of the lease that the node of this `Register` entry renews by heartbeats.

    Return infinity if the node has no such lease, and renews its registration only by log entries.
    """
    text = register.info.capabilities.tags.get(_LENGTH, "")
    return int(text) / 1000 if text.isdecimal() else math.inf


def is_suspected(register: Register) -> bool:
    """Return whether the leader wrote this `Register` entry about a node whose heartbeats have stopped.

    Such an entry either marks the node as suspected of being dead, or ends the node's lease.
    """
    return _SUSPECTED in register.info.capabilities.tags


def is_expiry(register: Register) -> bool:
    """Return whether the leader wrote this entry to end a silent node's registration."""
    return is_suspected(register) and register.info.status is NodeStatus.STOPPED


def suspicion(register: Register) -> Register:
    """Return the log entry with which the leader marks a node as suspected of being dead.

    Voters that have applied the entry refuse the node's heartbeats.

    The entry is a copy of the node's last `Register` entry, with two changes. It has a tag that says "suspected", and
    its `revision` is higher by one. That revision cannot collide with a revision of the node's own entries, because the
    node counts in steps of two.
    """
    info = register.info
    return replace(
        register, info=_tagged(info, {**info.capabilities.tags, _SUSPECTED: ""}), revision=register.revision + 1
    )


def expiry(suspected: Register, held: Iterable[AddressableReference] = ()) -> Register:
    """Return the log entry that ends a suspected node's registration, so that its actors may be placed elsewhere.

    Args:
        suspected: the log entry with which the leader has marked the node as suspected of being dead.
        held: the actors whose methods block the node's event loop. These actors must not start elsewhere yet.
    """
    tags = {name: value for name, value in suspected.info.capabilities.tags.items() if name != _HELD}
    if actors := [reference_to_json(reference) for reference in sorted(held)]:
        tags[_HELD] = dump(actors).decode()
    return replace(suspected, info=replace(_tagged(suspected.info, tags), status=NodeStatus.STOPPED))


def held_by(register: Register) -> list[AddressableReference]:
    """Return the actors in whose methods a node was stuck when its lease was ended.

    The node's event loop is blocked in those methods, so the actors must not start on another node yet.

    Args:
        register: the log entry with which the leader has ended the node's lease. It lists the actors in a tag.
    """
    try:
        return [reference_from_json(actor) for actor in parse_json(register.info.capabilities.tags.get(_HELD, "[]"))]
    except (ParseError, ValueError, TypeError):
        return []  # a tag of the user's, registered by an earlier release


# ---------------------------------------------------------------- the node


def is_replaceable(node_id: NodeId, voters: Collection[NodeId]) -> bool:
    """Return whether the other voters form a majority without this node.

    If they do not, the cluster cannot take over the node's actors when the node fails. A short lease, which serves only
    to speed up that takeover, would then be useless.
    """
    return 2 * sum(voter != node_id for voter in voters) > len(voters)


class Support:
    """Tracks which of this node's heartbeats a majority of the Raft voters has accepted.

    Each registration of the node has its own `Support`.

    Attributes:
        since: the time at which the node sent the latest heartbeat that a majority has accepted.
    """

    def __init__(self) -> None:
        self.since = -math.inf
        self._latest: dict[NodeId, tuple[float, frozenset[NodeId]]] = {}

    def take(self, witness: NodeId, asked: float, answer: Answer) -> bool:
        """Record the answer of the Raft voter `witness` to the heartbeat that this node sent at the time `asked`.

        Return True if this advances `self.since`, the send time of the latest heartbeat that a majority has accepted.
        """
        voters = answer.voters
        if answer.silence is None or witness not in voters:
            return False
        self._latest[witness] = asked, voters
        times = sorted((at for at, named in self._latest.values() if named == voters), reverse=True)
        if len(times) <= len(voters) // 2 or times[len(voters) // 2] <= self.since:
            return False
        self.since = times[len(voters) // 2]
        return True


class Pace:
    """Chooses the length of a node's heartbeat lease: the lease that the node renews by heartbeats to the Raft voters.

    If recent renewals were delayed, it chooses a longer lease, which can outlast such delays.

    Args:
        shortest: the minimum length, in seconds.
        longest: the maximum length, in seconds.
        grace: the seconds at the end of a lease that the node needs to stop its actors. It runs no calls then.
    """

    def __init__(self, shortest: float, longest: float, grace: float) -> None:
        self.interval = shortest / BEATS
        self._lengths = [shortest]
        while self._lengths[-1] < longest:
            self._lengths.append(min(longest, self._lengths[-1] * 1.25))
        self._grace = grace
        self._delays: deque[tuple[float, float]] = deque()  # with their times; each is longer than all after it

    def _bears(self, length: float) -> float:
        return usable(length, self._grace) - self.interval

    def note(self, gap: float, now: float) -> None:
        """Record the time between two renewals of the lease, so that later leases can be long enough for such delays.

        Args:
            gap: the seconds from sending one heartbeat to receiving the answer to the next. Only heartbeats that were
                accepted count.
        """
        delay = gap - self.interval
        if delay < self._bears(self._lengths[-1]):  # else it was an outage, which no lease would have outlasted
            while self._delays and self._delays[-1][1] <= delay:
                self._delays.pop()
            self._delays.append((now, delay))

    def length(self, now: float) -> float:
        """Return the length in seconds of the lease that the node should register now."""
        while self._delays and self._delays[0][0] < now - _MEMORY:
            self._delays.popleft()
        return self._length_at(now)

    def certain(self, now: float) -> float:
        """Return for how many seconds from now the node can promise to run actors, even if it shortens its lease.

        A delayed renewal makes the lease longer only for a while. After that, the node switches back to a shorter
        lease. So the result is based on the shortest lease that the node may switch to in the near future, not on its
        present lease.
        """
        return usable(self._length_at(now + self._lengths[-1]), self._grace)

    def _length_at(self, time: float) -> float:
        needed = _HEADROOM * next((delay for at, delay in self._delays if at >= time - _MEMORY), 0.0)
        return next((length for length in self._lengths if self._bears(length) >= needed), self._lengths[-1])


# ---------------------------------------------------------------- the witness


class Witness:
    """A Raft voter's record of when it last accepted a heartbeat from each node.

    Several methods take the argument `known`. It is the latest `Register` entry of the node in question, as the voter's
    replica of the directory has it.
    """

    def __init__(self, now: float) -> None:
        self._heard: dict[NodeId, dict[int, float]] = {}
        self._forgotten = now  # no registration that is missing in `_heard` was supported later

    def renew(self, request: Renew, known: Register | None, now: float, *, is_current: bool) -> float | None:
        """Handle a node's heartbeat. Return 0.0 to accept it, or None to refuse it.

        The result is sent as `Answer.silence`, the seconds since the voter last accepted a heartbeat from the node. For
        a heartbeat that it accepts just now, that is zero.

        Args:
            known: the node's latest `Register` entry in the local replica, if any.
            is_current: whether the local replica has applied all entries that were committed before this process
                started. If not, the heartbeat is refused.
        """
        if known is not None and (known.incarnation, is_suspected(known)) > (request.incarnation, False):
            return None
        heard = self._heard.setdefault(request.node_id, {})
        heard[request.incarnation] = now
        if len(heard) > _KEPT_REGISTRATIONS:
            self._forgotten = max(self._forgotten, heard.pop(min(heard, key=heard.__getitem__)))
        return 0.0 if is_current else None

    def testify(self, request: Testify, known: Register | None, now: float) -> float | None:
        """Answer the leader's question: return the seconds since this voter last heard from the suspected node.

        Return None unless the node's latest entry in the local replica (`known`) is the very entry in which the leader
        has marked the node as suspected.
        """
        if known is None or not is_suspected(known):
            return None
        is_same = (known.incarnation, known.revision) == (request.incarnation, request.revision)
        return self.silence(known, now) if is_same else None

    def silence(self, known: Register, now: float) -> float:
        """Return the seconds since this voter last accepted a heartbeat for the registration `known`.

        If the voter remembers no such heartbeat, the result is a lower bound.
        """
        return now - self._heard.get(known.info.id, {}).get(known.incarnation, self._forgotten)

    def forget(self, node_id: NodeId) -> None:
        """Forget a node that has left the directory."""
        self._forgotten = max([self._forgotten, *self._heard.pop(node_id, {}).values()])


# ---------------------------------------------------------------- the leader


def is_over(
    length: float, answers: Mapping[NodeId, Answer], *, took: float, voters: frozenset[NodeId], settled: float
) -> bool:
    """Return whether a suspected node's lease had certainly expired when the leader asked the voters about it.

    That is so if, at that moment, a majority of the voters had accepted no heartbeat of the node for the whole length
    of its lease. The set of voters must also have been unchanged for that long.

    Args:
        length: the lease's length, in seconds.
        answers: the voters' answers to the leader's question (`Testify`).
        took: seconds since the leader asked.
        voters: the voters in the leader's configuration.
        settled: seconds for which that configuration had been committed.
    """
    certain = [each for each in answers.values() if each.voters == voters and (each.silence or 0.0) - took >= length]
    return settled >= length and 2 * len(certain) > len(voters)

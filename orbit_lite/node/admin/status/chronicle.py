"""Describes recent changes in the cluster: new leaders, and nodes that joined or left."""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal, TypeAlias

from orbit_lite.errors import quote
from orbit_lite.model import NodeId, NodeStatus, NodeView

_KEPT = 50
LONGEST_NAME = 120

#: Whether an event is good news, bad news, or neither.
Mood: TypeAlias = Literal["good", "bad", "plain"]


@dataclass(frozen=True, slots=True)
class Event:
    """A change in the cluster, described for operators.

    Attributes:
        at: the Unix time of the change, in seconds.
    """

    at: float
    text: str
    mood: Mood = "plain"


@dataclass(frozen=True, slots=True, kw_only=True)
class Standing:
    """The cluster as one node sees it at one moment.

    Attributes:
        leader: the leader's name, or "" if there is no leader.
        members: each member's state by name: "up", "draining" or "down".
        silent: the members that have not answered this node's latest poll.
        expired: the members whose lease has ended, although they have not said that they stop.
        problems: why the node itself is not ready.
    """

    leader: str = ""
    term: int = 0
    members: Mapping[str, str] = field(default_factory=dict)
    silent: Collection[str] = ()
    expired: Collection[str] = ()
    problems: Sequence[str] = ()


class Chronicle:
    """Keeps a list of the latest changes in the cluster, such as a new leader or a member that has gone down.

    `note` detects the changes by comparing the cluster's current state with its previous state. While this node is not
    ready, as when it starts, its directory does not know the state of the other members. So it then records only the
    members that do not answer its polls.
    """

    def __init__(self) -> None:
        self._events: deque[Event] = deque(maxlen=_KEPT)
        self._last = Standing()
        self._members: Mapping[str, str] = {}
        #: The members that have been down since their lease has ended.
        self._lost: set[str] = set()

    @property
    def events(self) -> Sequence[Event]:
        """The recent changes in the cluster, such as a new leader, the latest first."""
        return tuple(reversed(self._events))

    def note(self, at: float, now: Standing) -> None:
        """Record an event at the time `at` for each difference between `now` and the cluster's previous state."""
        before, self._last = self._last, now
        changes = [*_leadership(before, now)]
        if not now.problems:
            members = now.members
        else:
            members = {name: "down" if name in now.silent else state for name, state in self._members.items()}
            if self._members and not before.problems and not changes:  # else the leader-loss event covers it
                changes.append((now.problems[0], "bad"))
        if self._members:
            # A leader dies before the next one leads.
            changes = [*_membership(self._members, members, self._lost), *changes]
        self._members = members
        self._lost = {name for name in (*self._lost, *now.expired) if members.get(name) == "down"}
        self._events.extend(Event(at, text, mood) for text, mood in changes)


def _leadership(before: Standing, now: Standing) -> Iterator[tuple[str, Mood]]:
    if now.leader and (now.leader, now.term) != (before.leader, before.term):
        yield f"{now.leader} leads, in term {now.term}", "good"
    elif before.leader and not now.leader:
        yield f"nobody leads: {before.leader} has lost the lead", "bad"


_CHANGES: Mapping[tuple[str, str], tuple[str, Mood]] = {
    ("", "up"): ("joined", "good"),
    ("", "draining"): ("joined, and drains", "plain"),
    ("", "down"): ("is a member, but down", "bad"),
    ("up", "draining"): ("drains", "plain"),
    ("up", "down"): ("is down", "bad"),
    ("draining", "down"): ("has stopped", "plain"),
    ("draining", "up"): ("is back", "good"),
    ("down", "up"): ("is back", "good"),
    ("down", "draining"): ("is back, and drains", "plain"),
}


def _membership(before: Mapping[str, str], now: Mapping[str, str], lost: Collection[str]) -> Iterator[tuple[str, Mood]]:
    for name, state in now.items():
        if (change := _CHANGES.get((before.get(name, ""), state))) is not None:
            yield f"{name} {change[0]}", change[1]
    for name in before.keys() - now.keys():
        if name in lost:
            yield f"{name} was lost, and is no member any more", "bad"
        else:
            yield f"{name} left the cluster", "plain"


def short_name(node_id: NodeId) -> str:
    """Return a node's display name, which omits the default namespace."""
    return quote(node_id.key if node_id.namespace == "default" else f"{node_id.namespace}:{node_id.key}", LONGEST_NAME)


def state_of(view: NodeView) -> str:
    """Return a member's state as one word: "up", "draining" or "down"."""
    if not view.reachable or view.node.status is NodeStatus.STOPPED:
        return "down"
    return "up" if view.node.status is NodeStatus.ACTIVE else "draining"

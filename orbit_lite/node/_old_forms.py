"""Adapters that keep the deprecated signatures and classes of `orbit_lite.node` working."""

from __future__ import annotations

import enum
from collections.abc import Callable
from dataclasses import fields, replace
from typing import Any

from orbit_lite._compat import warn
from orbit_lite._compat.old_calls import NODE_FIELDS
from orbit_lite.actors import ActorConfig
from orbit_lite.directory._old_forms import MemberView, member_view
from orbit_lite.model import NodeInfo
from orbit_lite.node import NodeConfig, OrbitNode, StepResult
from orbit_lite.node.cluster.announced import AnnouncedMembership
from orbit_lite.raft import StateMachine
from orbit_lite.raft._old_forms import named


def orbit_node(
    new: Callable[..., None],
    self: OrbitNode,
    config: NodeConfig | None = None,
    *,
    state_machine: StateMachine | None = None,
    **others: Any,
) -> None:
    names = {*NODE_FIELDS, *(field.name for field in fields(NodeConfig))}
    if not isinstance(others.get("actors"), ActorConfig):
        names.remove("actors")  # classes to host
    config = replace(config or NodeConfig(), **{name: others.pop(name) for name in names & others.keys()})
    if state_machine is not None:
        warn("OrbitNode(state_machine=)", 'write machines={"data": …}, and propose("data", …)')
        if config.raft or config.data_dir is not None:  # without Raft, the machine used to be ignored
            others["machines"] = named(others.get("machines"), data=state_machine)
    new(self, config, **others)


class Members:
    """The object behind the deprecated attribute `OrbitNode.membership`. It reads the node's directory.

    On a node without Raft or etcd, the directory has a table of the cluster's members. This object then also offers the
    table's methods, with which a program can change the table.
    """

    def __init__(self, node: OrbitNode) -> None:
        self.node_id = node.node_id
        self._directory = node.directory
        self._table = getattr(node.directory, "table", None)

    def views(self, now: float) -> list[MemberView]:
        views = self._directory.members() if self._table is None else self._table.views(now)
        return [member_view(view, self._table) for view in views]

    def __getattr__(self, name: str) -> Any:
        return getattr(self._table if hasattr(self._table, name) else self._directory, name)


def peer_joined(self: OrbitNode, info: NodeInfo) -> None:
    """From now on, announce this node to the node that `info` describes.

    With Raft or etcd this does nothing, because all members know each other already.
    """
    if isinstance(cluster := self._wiring.membership, AnnouncedMembership):
        cluster._announcer.add(info.url)


class DrainStep(enum.Enum):
    """The names of the steps in which a node drains (stops gracefully), in their order. Kept for older programs."""

    HEALTH = "health"
    ANNOUNCE = "announce"
    STREAMS = "streams"
    ACTORS = "actors"
    CALLS = "calls"


#: The part of the node that does each step. All other parts serve its actors.
_PARTS = dict(zip(DrainStep, ("health", "announcements", "calls", "actors", "server"), strict=True))


def step(self: StepResult) -> DrainStep:
    return next((step for step, part in _PARTS.items() if part == self.part), DrainStep.ACTORS)


def step_result(new: Callable[..., None], self: StepResult, step: DrainStep, *given: Any, **others: Any) -> None:
    warn("StepResult with a DrainStep", "pass the name of a part")
    new(self, _PARTS.get(step, step), *given, **others)

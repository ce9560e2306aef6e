"""`orbit.lite.Steps`: asks about a workflow step that may still run on its actor's previous node, the step's *runner*.

The questions are those of `activation.runners`. A runner may have lost its lease and left the directory, so the step's
row stores the runner's address. A cluster that runs on a copy of the data has these rows too, and must neither take
over nor cancel the original's steps. The membership tokens of `actors.membership` tell the two clusters apart.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final

from orbit_lite._base.background import create_task
from orbit_lite.actors.workflows.activation.runners import Question, Report
from orbit_lite.actors.workflows.control.loading import LazyWorkflows
from orbit_lite.errors import ConnectError, OrbitError, Status
from orbit_lite.model import NodeId, NodeInfo
from orbit_lite.model.actor_text import actor_from_text, actor_to_text
from orbit_lite.model.shards import node_of
from orbit_lite.node.services.actors.membership import MembershipTokens
from orbit_lite.rpc import Channel, ConnectionPool, current_call
from orbit_lite.services.callers import addressed_to, check_node
from orbit_proto.orbit import lite

#: Statuses which show that another process has the runner's address now: an earlier release, a node with fewer shards,
#: or a node of another cluster.
_REPLACED: Final = (Status.UNIMPLEMENTED, Status.NOT_FOUND, Status.FAILED_PRECONDITION, Status.PERMISSION_DENIED)
#: How many characters of the Raft group's founding id a runner's address contains.
_FOUNDING_SIZE: Final = 8
#: The timeout of a question, in seconds. It is never reached: the caller gives up on a silent runner sooner.
_NO_LIMIT: Final = 1e6


class StepsService(lite.StepsBase):
    """Tells other nodes the state of the workflow steps that this process has started.

    It keeps answering after this node has lost its lease in the cluster, since those steps may still be running.
    """

    def __init__(self, workflows: LazyWorkflows, membership: MembershipTokens) -> None:
        self._workflows = workflows
        self._membership = membership

    async def await_step(self, step_question: lite.StepQuestion) -> lite.StepReport:
        """Tell another node the state of one attempt to run a workflow step.

        The report is empty if this process is not running that attempt.
        """
        check_node(current_call())
        asked = step_question
        if asked.life != self._workflows.engine.runners.incarnation:
            return lite.StepReport()
        key = asked.step, asked.digest, asked.attempts, asked.spent
        actor = actor_from_text(asked.actor)
        question = Question(actor, asked.run, key, asked.life, asked.hold_ms / 1000, asked.is_cancelled)
        strays = self._workflows.load().strays
        if strays.is_at_home(actor):  # so the caller works on a copy, or has lost the actor
            return lite.StepReport()
        self._membership.check_sender(asked.marks)
        report = await strays.report(question)
        return lite.StepReport(**report._asdict())


class RunnerPeers:
    """Asks other nodes whether they are still running a workflow step. Implements `OtherRunners` for one shard.

    Args:
        members: returns the cluster's running members.
        has_founding: True if the cluster uses Raft. The Raft group then got a random id when it was created. That id
            becomes part of this shard's address (`own_address`), where it identifies the cluster.
        max_streams: how many concurrent calls a node accepts on one connection.
    """

    def __init__(
        self,
        shard: NodeId,
        members: Callable[[], Sequence[NodeInfo]],
        pool: ConnectionPool,
        membership: MembershipTokens,
        *,
        has_founding: bool,
        max_streams: int,
    ) -> None:
        self._shard = shard
        self._members = members
        self._pool = pool
        self._membership = membership
        self._has_founding = has_founding
        self._max_streams = max_streams
        #: For each URL, the open channels and how many calls each channel carries.
        self._channels: dict[str, dict[Channel, int]] = {}

    def own_address(self) -> str:
        """Return the address at which other nodes can ask this shard about its workflow steps, with `ask_runner`.

        The address is the string `CLUSTER URL SHARD`. `CLUSTER` comes from the random id that the Raft group got when
        it was created, and is empty without Raft. `URL` is the node's URL, and `SHARD` is this shard's id. If the node
        has no URL, return "".
        """
        url = self._url_of(self._shard)
        return url and f"{self._founding()} {url} {self._shard}"

    def _founding(self) -> str:
        return "".join(self._membership.own())[:_FOUNDING_SIZE] if self._has_founding else ""

    def _url_of(self, shard: NodeId) -> str:
        return next((node.url for node in self._members() if node.id == node_of(shard)), "")

    async def ask_runner(self, address: str, question: Question) -> Report:
        """Ask the shard that was running a workflow step for that step's state.

        Return an empty report if the shard's process no longer exists.

        Args:
            address: the shard's address, as its method `own_address` has returned it.
        """
        founding, url, name = address.split(" ", 2)
        shard = NodeId.parse(name)
        has_restarted = shard == self._shard or self._url_of(shard) not in ("", url)
        if has_restarted or founding not in ("", self._founding()):
            return Report()
        request = lite.StepQuestion(
            question.incarnation,
            self._membership.own(),
            actor_to_text(question.actor),
            question.run_id,
            *question.key,
            round(1000 * question.hold),
            question.is_cancelled,
        )
        try:
            with self._stub(url) as stub:
                report = await stub.await_step(request, timeout=_NO_LIMIT, metadata=addressed_to(shard))
        except OrbitError as error:
            if isinstance(error, ConnectionRefusedError) or error.code in _REPLACED:
                return Report()
            raise
        return Report(*(getattr(report, field) for field in Report._fields))

    async def reach_peer(self, timeout: float) -> None:
        """Check that this node can reach at least one other member of the cluster. Raise ConnectError if it cannot.

        This returns as soon as one member answers, and at once if the cluster has no other member.
        """

        async def answers(url: str) -> bool:
            with suppress(OrbitError), self._stub(url) as stub:
                await stub.await_step(lite.StepQuestion(), timeout=timeout)
                return True
            return False

        probes = [create_task(answers(node.url)) for node in self._members() if node.id != node_of(self._shard)]
        try:
            unanswered = set(probes)
            while unanswered:
                done, unanswered = await asyncio.wait(unanswered, return_when=asyncio.FIRST_COMPLETED)
                if any(probe.result() for probe in done):
                    return
        finally:
            for probe in probes:
                probe.cancel()
        if probes:
            raise ConnectError("no other member answers")

    @contextmanager
    def _stub(self, url: str) -> Iterator[lite.StepsStub]:
        """Provide a gRPC stub for the node at `url` for a `with` block, on a channel outside the connection pool.

        The pool's circuit breaker would hide whether the port is closed, or merely does not answer.
        """
        channels = self._channels.get(url, {})
        channel = next((channel for channel, calls in channels.items() if calls < self._max_streams), None)
        if channel is None:
            channel = self._pool.reserve(url)
        self._channels[url] = channels
        channels[channel] = channels.get(channel, 0) + 1
        try:
            yield lite.StepsStub(channel)
        finally:
            channels[channel] -= 1
            if not channels[channel]:
                del channels[channel]
                channel.close()
            if not channels:
                del self._channels[url]

"""The course of one balanced call: picks the endpoint of each attempt, and waits or hedges as `attempts` decides."""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from math import inf
from time import monotonic
from typing import Any, NamedTuple, TypeVar

from orbit_lite.errors import OrbitError
from orbit_lite.rpc.client.balance.attempts import Hedges, Retries
from orbit_lite.rpc.client.balance.group import EndpointGroup
from orbit_lite.rpc.client.balance.hedging import hedge
from orbit_lite.rpc.client.balance.member import Member
from orbit_lite.rpc.client.balance.rules import Hedging, MethodRules
from orbit_lite.rpc.client.pooled_channel import PooledChannel
from orbit_lite.rpc.client.retry import RetryBudget, RetryPolicy, note_execution
from orbit_lite.rpc.context import deadline_scope
from orbit_lite.rpc.deadline import Deadline
from orbit_lite.rpc.wire.metadata import ATTEMPTS_METADATA, Metadata
from orbit_lite.telemetry.tracing import moment, span

__all__ = ["Course", "Plan"]

log = logging.getLogger("orbit_lite.rpc")

T = TypeVar("T")


class Plan(NamedTuple):
    """What all calls of one method on one channel share."""

    path: str
    group: EndpointGroup
    rules: MethodRules
    policy: RetryPolicy
    budget: RetryBudget
    is_idempotent: bool
    is_traced: bool


class Course:
    """One call. deadline: monotonic seconds, or inf."""

    __slots__ = ("_may_have_run", "_metadata", "_retries", "_tried", "deadline", "plan")

    def __init__(self, plan: Plan, deadline: float, metadata: Metadata) -> None:
        self.plan = plan
        self.deadline = deadline
        self._metadata = metadata
        self._tried: list[Member] = []
        self._retries: Retries | None = None
        self._may_have_run = False

    @property
    def timeout(self) -> float | None:
        """The seconds that are left."""
        return None if self.deadline == inf else self.deadline - monotonic()

    @property
    def metadata(self) -> Metadata:
        """The metadata of the attempt that was picked last."""
        if not (before := len(self._tried) - 1):
            return self._metadata
        own = (pair for pair in self._metadata.items() if pair[0] != ATTEMPTS_METADATA)
        return type(self._metadata)([*own, (ATTEMPTS_METADATA, str(before))])

    async def pick(self) -> PooledChannel:
        """Return the channel for the next attempt. Raises ConnectError and DeadlineExceeded."""
        group, rules = self.plan.group, self.plan.rules
        member = group.pick_now(monotonic(), self._tried)
        if member is None or not member.is_ready:
            member = await group.wait(member, self.deadline, self._tried, for_ready=rules.wait_for_ready)
        self._tried.append(member)
        channel = PooledChannel(member.pooled)
        if rules.max_request_bytes is not None or rules.max_reply_bytes is not None:
            channel.target = channel.target.limited(rules.max_request_bytes, rules.max_reply_bytes)
        return channel

    async def run(self, attempt: Callable[[PooledChannel], Awaitable[T]]) -> T:
        """Return the result of the first attempt that succeeds. Raises the error of the last one."""
        while True:
            channel = None
            try:
                result = await attempt(channel := await self.pick())
            except OrbitError as error:
                if (delay := self.failed(error, channel)) is None:
                    raise
            else:
                if not self.plan.budget.is_full:
                    self.plan.budget.succeeded()
                return result
            await asyncio.sleep(delay)

    def failed(self, error: OrbitError, channel: PooledChannel | None) -> float | None:
        """Return the seconds before the next attempt, or None: raise the error. channel: None = none was picked."""
        plan = self.plan
        others = (one for one in plan.group.members.values() if one not in self._tried and not one.problem)
        delay = self._get_retries().delay(
            error,
            remaining=self.deadline - monotonic(),
            has_other=channel is not None and any(others),
            is_committed=channel is not None and channel.is_committed,
            draw=random.random(),
        )
        self._complete(error)
        if delay is not None:
            plan.group.counts["retries"] += 1
            log.info("%s; next attempt in %.3f s", error, delay, extra={"code": error.orb_code})
        return delay

    def _get_retries(self) -> Retries:
        """Return the call's failures. They are created on first use, since most calls have none."""
        if self._retries is None:
            plan = self.plan
            self._retries = Retries(plan.policy, plan.rules.retry, plan.budget, idempotent=plan.is_idempotent)
        return self._retries

    async def _run_limited(self, attempt: Callable[[PooledChannel], Awaitable[T]], channel: PooledChannel) -> T:
        """Run one attempt of a unary call, within `attempt_timeout` if that applies."""
        limit = self._get_retries().attempt_limit(self.deadline - monotonic())
        with deadline_scope(None if limit is None else Deadline.after(limit)):
            return await attempt(channel)

    def _complete(self, error: OrbitError) -> None:
        """Make an attempt's error describe the whole call: an earlier attempt may have run."""
        self._may_have_run = note_execution(error, self._may_have_run)
        error.at(method=self.plan.path, attempt=len(self._tried) if len(self._tried) > 1 else None)

    async def hedge(self, rule: Hedging, attempt: Callable[[PooledChannel], Awaitable[T]]) -> T:
        """Work like `run`, but begin further attempts while earlier ones run."""

        async def once(number: int) -> T:
            self.plan.group.counts["hedges"] += number > 0
            return await attempt(await self.pick())

        try:
            return await hedge(Hedges(rule, self.plan.budget), once, self.deadline)
        except OrbitError as error:
            self._complete(error)
            raise

    def unary(self, attempt: Callable[[PooledChannel], Awaitable[T]]) -> Coroutine[Any, Any, T]:
        """Return the result of a unary call: hedged if its rules say so, else retried."""
        hedging = self.plan.rules.hedging
        if self.plan.is_idempotent and hedging is None and self.plan.policy.transport.attempt_timeout is not None:
            attempt = partial(self._run_limited, attempt)
        work = self.run(attempt) if hedging is None else self.hedge(hedging, attempt)
        return self._in_span(work) if self.plan.is_traced and moment() is not None else work

    async def _in_span(self, work: Awaitable[T]) -> T:
        """Give the spans of all attempts a common parent."""
        with span(self.plan.path[1:], {"grpc.target": self.plan.group.name}):
            return await work

"""Calls between the processes of a simulated cluster, which the network may delay or lose.

A call is lost before or after it ran, and its caller learns only that the connection is gone. Errors travel as in gRPC,
so the caller gets what the wire leaves of them.
"""

from __future__ import annotations

import asyncio
import builtins
import contextvars
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from typing import Any, Generic, Protocol, TypeVar

from orbit_lite._actors.calls.handoff import values_of
from orbit_lite.errors import ConnectError, ConnectionLost, Executed, OrbitError
from orbit_lite.model import NodeId
from orbit_lite.rpc import status_of
from orbit_lite.rpc.wire.errors import DeadlineExceeded, rpc_error
from orbit_lite.testing.simulation._kernel.process import Process
from orbit_lite.testing.simulation._kernel.world import World

__all__ = ["Host", "Network", "fail", "succeed"]

_Host = TypeVar("_Host", bound="Host")
_Result = TypeVar("_Result")

CARRIED = 1  # kind of step

#: Seconds until a caller notices that the other side does not answer any more: between these two.
_SILENCE = 0.5, 3.0


def succeed(answer: asyncio.Future[Any], result: object) -> None:
    """Give a result to whoever still waits."""
    if not answer.done():
        answer.set_result(result)


def fail(answer: asyncio.Future[Any], error: OrbitError) -> None:
    """Give an error to whoever still waits."""
    if not answer.done():
        answer.set_exception(error)
        answer.exception()


class Host(Protocol):
    """A process with an address."""

    node_id: NodeId
    process: Process
    serving: dict[Carried[Any, Any], None]


class Network(Generic[_Host]):
    """hosts: name → host; hosts that restart are replaced. delay: mean seconds that a message takes. loss: the share of
    messages that get lost. cut: pairs of hosts that do not hear each other."""

    def __init__(self, world: World, hosts: Mapping[NodeId, _Host]) -> None:
        self.world = world
        self.hosts = hosts
        self.delay = 0.001
        self.loss = 0.0
        self.cut: set[frozenset[NodeId]] = set()
        self._random = world.stream("network")

    def connects(self, one: NodeId, other: NodeId) -> bool:
        """Return whether two hosts hear each other."""
        return frozenset((one, other)) not in self.cut

    def latency(self) -> float:
        """Draw the time that a message takes."""
        return self._random.expovariate(1 / self.delay)

    def silence(self) -> float:
        """Draw the time until a lost connection is noticed."""
        return self._random.uniform(*_SILENCE)

    def loses(self, source: NodeId, target: NodeId) -> bool:
        """Return whether a message is lost."""
        if self.connects(source, target) and self._random.random() >= self.loss:
            return False
        self.world.coverage["message lost"] += 1
        return True

    async def call(
        self, source: Host, target: NodeId, work: Callable[[_Host], Awaitable[_Result]], *, timeout: float
    ) -> _Result:
        """Let another host do something, and return the result. Raises what a caller of gRPC gets."""
        call = Carried(self, source, target, work)
        self.world.after(self.latency(), call.arrive)
        try:
            async with asyncio.timeout(timeout):
                return await call.answer
        except builtins.TimeoutError as error:
            self.world.after(self.latency(), call.abandon)
            if isinstance(error, OrbitError):
                raise
            raise DeadlineExceeded(f"no answer in {timeout:g} s", peer=str(target)) from None
        except asyncio.CancelledError:
            self.world.after(self.latency(), call.abandon)
            raise

    def stream(
        self,
        source: Host,
        target: NodeId,
        work: Callable[[_Host, Callable[[_Result], Awaitable[None]]], Awaitable[object]],
        *,
        timeout: float,
    ) -> AsyncGenerator[_Result, None]:
        """Like `call`, but yield the values that `work` sends before it returns. Close the generator."""

        async def receive(put: Callable[[_Result], Awaitable[None]]) -> None:
            arrived: asyncio.Queue[_Result | None] = asyncio.Queue()

            async def send(value: _Result) -> None:
                await asyncio.sleep(self.latency())  # the sender waits, which keeps the order
                if self.loses(target, source.node_id):
                    raise ConnectionLost(f"{source.node_id} went away")
                source.process.post(arrived.put_nowait, value)

            call = asyncio.ensure_future(self.call(source, target, lambda host: work(host, send), timeout=timeout))
            call.add_done_callback(lambda _: arrived.put_nowait(None))
            try:
                while (value := await arrived.get()) is not None:
                    await put(value)
                await call
            finally:
                call.cancel()

        return values_of(receive)


class Carried(Generic[_Host, _Result]):
    """One call on its way."""

    def __init__(
        self, network: Network[_Host], source: Host, target: NodeId, work: Callable[[_Host], Awaitable[_Result]]
    ) -> None:
        self.answer: asyncio.Future[_Result] = asyncio.get_running_loop().create_future()
        self._network = network
        self._source = source
        self._target = target
        self._work = work
        self._task: asyncio.Task[None] | None = None
        self._has_arrived = False

    def arrive(self) -> None:
        """Begin to serve the call at its target."""
        network, target = self._network, self._target
        network.world.step(CARRIED)
        host, self._has_arrived = network.hosts[target], True
        if network.loses(self._source.node_id, target):
            self._fail_later(ConnectionLost(f"{target} does not answer"))
        elif not host.process.is_alive:
            self._fail_later(ConnectError(f"{target} refuses the connection"), network.latency())
        else:
            host.serving[self] = None
            host.process.post(self._begin, host)

    def _begin(self, host: _Host) -> None:
        if self in host.serving:  # else the caller has left
            work = self._serve(host)
            self._task = host.process.loop.create_task(work, context=contextvars.Context())

    async def _serve(self, host: _Host) -> None:
        try:
            result = await self._work(host)
        except OrbitError as error:
            reply = status_of(error)
            failure = rpc_error(reply.status, reply.message, details=reply.details, metadata=reply.metadata)
            failure.at(peer=str(self._target))
            self._reply(fail, failure)
        else:
            self._reply(succeed, result)
        finally:
            host.serving.pop(self, None)

    def _reply(self, tell: Callable[..., None], what: object) -> None:
        network = self._network
        if network.loses(self._target, self._source.node_id):
            self._fail_later(ConnectionLost(f"{self._target} went away before its answer came"))
        else:
            network.world.after(network.latency(), self._source.process.post, tell, self.answer, what)

    def _fail_later(self, error: OrbitError, delay: float | None = None) -> None:
        network = self._network
        delay = network.silence() if delay is None else delay
        network.world.after(delay, self._source.process.post, fail, self.answer, error)

    def lose(self) -> None:
        """Tell the caller that the host has died."""
        error = ConnectionLost(f"{self._target} died", executed=Executed.MAYBE)
        self._fail_later(error, self._network.latency())

    def abandon(self) -> None:
        """Tell the host that the caller has left. As on a real stream, this never overtakes the call."""
        if not self._has_arrived:
            self._network.world.after(self._network.latency(), self.abandon)
            return
        host = self._network.hosts[self._target]
        if host.serving.pop(self, self) is None and self._task is not None:
            host.process.post(self._task.cancel)

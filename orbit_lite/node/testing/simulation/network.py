"""Calls on the simulated network that behave as those of gRPC.

A call is lost before or after it ran, and its caller learns only that the connection is gone. Errors travel as in gRPC,
so the caller gets what the wire leaves of them.
"""

from __future__ import annotations

import asyncio
import builtins
from collections import defaultdict
from collections.abc import AsyncGenerator, Awaitable, Callable
from functools import partial
from typing import Generic, Protocol, TypeVar

from orbit_lite.actors.calls.handoff import values_of
from orbit_lite.errors import ConnectError, ConnectionLost, Executed, OrbitError
from orbit_lite.model import NodeId
from orbit_lite.rpc import status_of
from orbit_lite.rpc.wire.errors import DeadlineExceeded, rpc_error
from orbit_lite.testing.simulation.kernel import network as kernel
from orbit_lite.testing.simulation.kernel.network import Call, settle
from orbit_lite.testing.simulation.kernel.process import Process
from orbit_lite.testing.simulation.kernel.world import World

_Host = TypeVar("_Host", bound="Host")
_Result = TypeVar("_Result")

CARRIED = 1  # kind of step

#: Seconds until a caller notices that the other side does not answer any more: between these two.
_SILENCE = 0.5, 3.0


class Host(Protocol):
    """A node or a client on the simulated network. The name of its process is its address."""

    process: Process


class Network(kernel.Network[_Host]):
    """A simulated network whose calls and errors behave as in gRPC.

    Attributes:
        mean_delay: the mean seconds that a message takes.
        serving: the open calls of each process, with their tasks.
    """

    def __init__(self, world: World) -> None:
        super().__init__(world.after, world.stream("network"), world.coverage)
        self.world = world
        self.mean_delay = 0.001
        self.serving = defaultdict[Process, dict[Call, asyncio.Task[None]]](dict)

    def latency(self) -> float:
        return self.random.expovariate(1 / self.mean_delay)

    def silence(self) -> float:
        """Draw the time until a lost connection is noticed."""
        return self.random.uniform(*_SILENCE)

    def kill(self, process: Process) -> None:
        """Kill a simulated process. The calls that it was serving fail with ConnectionLost after a network delay."""
        process.kill()
        for call in self.serving[process]:
            self.after(self.latency(), call.finish, ConnectionLost(f"{process.name} died", executed=Executed.MAYBE))

    async def call(
        self, source: Host, target: NodeId, work: Callable[[_Host], Awaitable[_Result]], *, timeout: float
    ) -> _Result:
        """Run `work(host)` on the target host, and return the result. Raises the errors that a gRPC caller gets."""
        call = _Carried(self, source.process, target, work)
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
        """Simulate a streaming call: run `work(host, send)` on the target, and yield each value that it sends.

        The errors are those of `call`. The caller must close the generator when it is done.
        """

        async def receive(put: Callable[[_Result], Awaitable[None]]) -> None:
            arrived: asyncio.Queue[_Result | None] = asyncio.Queue()

            async def send(value: _Result) -> None:
                await asyncio.sleep(self.latency())  # the sender waits, which keeps the order
                if not self.connects(target.key, source.process.name) or self.random.random() < self.weather.lost:
                    raise ConnectionLost(f"{source.process.name} went away")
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


class _Carried(Call, Generic[_Host, _Result]):
    """A call on the simulated network, which the target host serves in a new task."""

    network: Network[_Host]

    def __init__(
        self, network: Network[_Host], source: Process, target: NodeId, work: Callable[[_Host], Awaitable[_Result]]
    ) -> None:
        self.answer: asyncio.Future[_Result] = asyncio.get_running_loop().create_future()
        self._target = target
        self._work = work
        self._is_on_its_way = True
        done = partial(source.post, settle, self.answer)
        super().__init__(network, (source.name, target.key, ""), _Carried._arrive, done)

    def _arrive(self) -> None:
        network, self._is_on_its_way = self.network, False
        network.world.step(CARRIED)
        if (host := network.hosts[self._target.key]).process.is_alive:
            network.serving[host.process][self] = host.process.spawn(self._serve(host))
        else:
            network.after(network.latency(), self.finish, ConnectError(f"{self._target} refuses the connection"))

    async def _serve(self, host: _Host) -> None:
        try:
            self.reply(await self._work(host))
        except OrbitError as error:
            reply = status_of(error)
            failure = rpc_error(reply.status, reply.message, details=reply.details, metadata=reply.metadata)
            failure.at(peer=str(self._target))
            self.reply(failure)
        finally:
            self.network.serving[host.process].pop(self, None)

    def on_lost(self) -> None:
        self._is_on_its_way = False
        self.network.after(self.network.silence(), self.finish, ConnectionLost(f"{self._target} does not answer"))

    def abandon(self) -> None:
        """Cancel the task that serves this call, because the caller has left.

        As on a real gRPC stream, the cancellation never arrives before the call itself.
        """
        network, process = self.network, self.network.hosts[self._target.key].process
        if self._is_on_its_way:
            network.after(network.latency(), self.abandon)
        elif process.is_alive and (task := network.serving[process].pop(self, None)) is not None:
            task.cancel()

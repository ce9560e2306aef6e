"""Chooses the node or client through which a job is launched. The first of these that exists is used:

1. the node or client of the transaction around the running code;
2. the node whose method, step or job is running, also in a worker process;
3. a node in this process that hosts the job;
4. a node in memory, so that no test reaches a real cluster;
5. a client that finds its cluster as `BlockingClient()` does.

For a launch's first contact with an only endpoint, any group or client with that single endpoint counts, also in the
parent of a fork. In a notebook, `launch_sync` is refused only if the job's node runs in the kernel.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, NamedTuple, TypeVar, cast

from orbit_lite._base.caches import cached_property
from orbit_lite._base.runtime.blocking import refuse_coroutines, refuse_outside_cells
from orbit_lite.actors.call import current_call
from orbit_lite.actors.ports import ActorCaller
from orbit_lite.actors.turns.scope import current_scope
from orbit_lite.actors.workers import own_node
from orbit_lite.node.client.blocking import BlockingClient
from orbit_lite.node.client.client import OrbitClient
from orbit_lite.node.client.nodes import REACHED_BY_PROCESS
from orbit_lite.node.jobs.local_nodes import local_nodes
from orbit_lite.node.jobs.worker_client import client_of

_Result = TypeVar("_Result")

_INSTEAD = "await the asynchronous method, such as `launch` in place of `launch_sync`, or Django's `aenqueue`"


class Route(NamedTuple):
    """The node or client through which a job is launched in a cluster.

    Attributes:
        caller: calls the cluster's actors.
        blocking: the client whose background event loop runs these calls for synchronous code. None if `caller` works
            from any event loop.
    """

    caller: ActorCaller
    blocking: BlockingClient | None = None

    @classmethod
    def through(cls, client: BlockingClient) -> Route:
        """Return a route that goes through this blocking client."""
        return cls(client._client._way(), client)

    def wait(self, begin: Callable[[], Coroutine[Any, Any, _Result]]) -> _Result:
        """Return the result of `await begin()` to synchronous code."""
        refuse_blocking()
        if self.blocking is not None:
            return self.blocking.run(lambda _: begin())
        refuse_coroutines(_INSTEAD)  # even in a notebook, since the node may run on the kernel's loop
        with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:  # the thread's own loop stays as it is
            return runner.run(begin())


def refuse_blocking() -> None:
    """Raise ConfigurationError if a blocking method is called from a coroutine, whose event loop it would block."""
    refuse_outside_cells(_INSTEAD)


class _Launcher(OrbitClient):
    """A group's own client. It waits for the restart of a node that any client of the process has reached."""

    def _reached_nodes(self) -> set[str]:
        return REACHED_BY_PROCESS


class _BlockingLauncher(BlockingClient):
    _client_class = _Launcher


class Router:
    """Chooses the node or client through which the jobs of one group are launched.

    If no suitable node runs in this process, it uses its own client, which it creates at the first need.
    """

    @cached_property
    def _client(self) -> BlockingClient:
        return _BlockingLauncher()

    def route_to(self, actor_type: str) -> Route:
        """Return the node or client through which the current code reaches the actors of a type."""
        scope = current_scope.get()
        if scope is not None and not scope.is_released:
            return Route(cast(ActorCaller, scope.run.owner))
        call = current_call.get()
        home = None if call is None else getattr(call.owner, "_home", None)
        if call is not None and home is not None and home.is_in_this_process:
            return Route(cast(ActorCaller, call.owner))
        if own_node:
            return Route.through(client_of(own_node[0]))
        node = local_nodes.find(actor_type)
        if node is None:
            return Route.through(self._client)
        return Route(node.caller) if node.blocking is None else Route.through(node.blocking())

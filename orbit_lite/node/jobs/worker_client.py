"""The client through which a worker process launches jobs on its node.

A launch by a step or a scheduled call belongs to work that the cluster has already accepted, so the node must not treat
it as a client's new request. The worker therefore sends it as another node would; see `backlog.waits`.
"""

from __future__ import annotations

import secrets
from collections.abc import Coroutine, Sequence
from functools import cache
from typing import Any

from orbit_lite.actors.backlog.waits import SPARE
from orbit_lite.actors.workers import NodeAddress, has_accepted_work, worker_step_key
from orbit_lite.errors import ConfigurationError
from orbit_lite.model import AddressableReference, Json
from orbit_lite.node.client.blocking import BlockingClient
from orbit_lite.node.client.client import OrbitClient
from orbit_lite.security.credentials import ClusterCredentials
from orbit_lite.services.callers import CLUSTER_METADATA


class _WorkerClient(OrbitClient):
    def __init__(self, node: NodeAddress) -> None:
        self._metadata = {CLUSTER_METADATA: node.cluster_id}  # only nodes may send accepted work
        credentials = None if node.files is None else ClusterCredentials(node.files, node.cluster_id)
        super().__init__(node.url, ssl=credentials, proxy=False)

    def invoke(
        self,
        reference: AddressableReference,
        method: str,
        args: Sequence[Json],
        *,
        timeout: float | None = None,
        keyed_id: str = "",
    ) -> Coroutine[Any, Any, Json]:
        if method.endswith("$start") and has_accepted_work.is_set():  # a job's launch has no timeout and no key
            timeout = SPARE + self._request_timeout
            # The form that `origin_of` knows. With the step's key, a retried job finds the runs that it has launched.
            keyed_id = f"{worker_step_key.get()() or secrets.token_hex(16)}/{secrets.token_hex(8)}"
        return super().invoke(reference, method, args, timeout=timeout, keyed_id=keyed_id)


class _BlockingWorkerClient(BlockingClient):
    _client_class = _WorkerClient


@cache
def client_of(node: NodeAddress) -> BlockingClient:
    """Return a client with which a worker process calls the node that has started it.

    Raises ConfigurationError, for example if that node is an in-memory test node, which has no address.
    """
    if not node.url:
        raise ConfigurationError("a worker process cannot reach a node in memory: test this with an OrbitNode")
    return _BlockingWorkerClient(node)

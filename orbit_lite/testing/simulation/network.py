"""Raft's requests on the simulated network, and the faults that only they have."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from orbit_lite.model import AppendEntriesRequest
from orbit_lite.raft import InstallSnapshotRequest, Request, Response
from orbit_lite.raft.core.log import wire_bytes
from orbit_lite.raft.core.messages import Outgoing
from orbit_lite.testing.simulation.client import Attempt
from orbit_lite.testing.simulation.kernel import network as kernel
from orbit_lite.testing.simulation.kernel.network import Call, Weather
from orbit_lite.testing.simulation.kernel.world import World

if TYPE_CHECKING:
    from orbit_lite.testing.simulation.node import SimulatedNode


class Rpc(Call):
    """A Raft request on the simulated network. Creating the object sends the request.

    The object comes back to the sender with the response, and tells the Raft core which request was answered.

    Attributes:
        sent: the request as the Raft core created it.
        carried: the request as it travels. It differs from `sent` only for a chunk of a snapshot, whose bytes are
            filled in.
    """

    #: The client's read for which a follower asks the leader.
    attempt: Attempt | None = None

    def __init__(
        self, network: Network, source: SimulatedNode, target: SimulatedNode, sent: Outgoing, carried: Outgoing
    ) -> None:
        self.source = source
        self.target = target
        self.sent = sent
        self.carried = carried
        done = partial(source.process.call_now, source.receive_response, self)
        self.size = _data_bytes(carried.request)
        super().__init__(network, (source.name, target.name, ""), target.receive, done)
        if self.size:
            source.carrying[sent.to] += 1
            network.enqueue(self.link, 0, network.rpc_timeout, self.expire)  # no time limit runs while its bytes move
        else:
            network.after(network.rpc_timeout, self.expire)
        network.keep(self)


def _data_bytes(request: Request) -> int:
    """Return the bytes of the log entries or the snapshot chunk in a request.

    That is 0 for heartbeats and votes. Messages of size 0 skip a link's queue, so they never wait behind large ones.
    """
    if isinstance(request, AppendEntriesRequest):
        return sum(wire_bytes(entry.command) for entry in request.entries)
    return len(request.data) if isinstance(request, InstallSnapshotRequest) else 0


class Network(kernel.Network["SimulatedNode"]):
    """The simulated network between Raft nodes.

    Attributes:
        tardy: maps a node's number to the seconds by which all responses of that node are delayed.
        answer_as: a function that gets each response before it is sent, and returns the response to send instead.
    """

    def __init__(self, world: World, *, rpc_timeout: float) -> None:
        super().__init__(world.after, world.stream("network"), world.coverage)
        self.rpc_timeout = rpc_timeout
        #: Whether cores learn that their data is still on its way. A user's transport does not tell them.
        self.reports_carrying = False
        self.tardy: dict[int, float] = {}
        self.answer_as: Callable[[Response], Response] = lambda response: response
        self._recent: list[Rpc] = []

    def keep(self, rpc: Rpc) -> None:
        """Add a sent request to a random sample of at most 32 requests, which `replay` may deliver again later."""
        if len(self._recent) < 32:
            self._recent.append(rpc)
        elif (place := int(self.random.random() * 128)) < 32:
            self._recent[place] = rpc

    def replay(self, share: float) -> int:
        """Deliver copies of old requests, as a network that duplicates messages might. Return how many.

        Args:
            share: the fraction of the saved requests to deliver. The method `keep` saves a random sample of requests.
        """
        chosen = self._recent[: int(len(self._recent) * share) + 1]
        for rpc in chosen:
            self.coverage["stale message"] += 1
            self.after(self.random.random() * 0.5, rpc.target.receive, rpc)
        return len(chosen)

    def respond(self, rpc: Rpc, response: Response) -> None:
        if rpc.target.number in self.tardy:
            self.after(self.tardy[rpc.target.number], rpc.reply, self.answer_as(response))
        else:
            rpc.reply(self.answer_as(response))

    def heal(self) -> None:
        super().heal()
        self.weather = Weather()
        self.tardy.clear()


def describe(message: object) -> str:
    """Return a request or response as one line."""
    name = type(message).__name__
    fields = []
    for field in getattr(message, "__slots__", ()):
        value = getattr(message, field)
        if isinstance(message, AppendEntriesRequest) and field == "entries":
            value = f"{value[0].index}…{value[-1].index}" if value else "none"
        elif field == "data":
            value = f"{len(value)} bytes"
        elif field == "meta":
            value = f"snapshot {value.index}/{value.term}"
        elif field.endswith("_id"):
            continue  # the line already begins with the sender
        fields.append(f"{field}={value}")
    return f"{name.removesuffix('Request')} {' '.join(fields)}"

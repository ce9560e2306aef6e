"""The simulated network: a message can be lost, doubled, late, held back or overtaken.

Links have a direction, so a cut can be one-way. A call ends once, by its answer or its time limit. Its request may
arrive long after that, even at a node that was restarted meanwhile, as in a real network that holds back messages.

A link may have a rate. Messages with a size then wait in its queue, which has no limit, and leave one after the other.
"""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from functools import partial
from itertools import product
from math import inf
from random import Random
from typing import Any, Generic, TypeAlias, TypeVar

from orbit_lite.errors import OrbitError, TimeoutError

_Host = TypeVar("_Host")

#: The names of a sender and a receiver, and which of their connections is meant if they have several.
Link: TypeAlias = tuple[str, str, str]
#: Takes seconds, a function and its arguments, as `World.after` and `loop.call_later` do.
Schedule: TypeAlias = Callable[..., object]
#: The seconds that each message needs on its link, and what follows then. The first message is being sent.
_Queue: TypeAlias = deque[tuple[float, Callable[[], object]]]


def links(senders: Iterable[str], receivers: Iterable[str], *ways: str) -> list[Link]:
    """Return the one-way links from each sender to each receiver.

    Args:
        ways: the names of the connections between two hosts, if they have several.
    """
    return [link for link in product(senders, receivers, ways or ("",)) if link[0] != link[1]]


def between(some: Collection[str], others: Collection[str], *ways: str) -> list[Link]:
    """Return the links in both directions between two groups of hosts.

    Args:
        ways: the names of the connections between two hosts, if they have several.
    """
    return links(some, others, *ways) + links(others, some, *ways)


def settle(answer: asyncio.Future[Any], result: object) -> None:
    """Resolve a future with a result, or fail it if the result is an OrbitError. Do nothing if it is done."""
    if answer.done():
        return
    if isinstance(result, OrbitError):
        answer.set_exception(result)
        answer.exception()  # so that asyncio does not log it if the caller has died
    else:
        answer.set_result(result)


@dataclass(slots=True, kw_only=True)
class Weather:
    """How often the simulated network loses, duplicates and delays messages.

    Attributes:
        lost: the share of messages that are lost, from 0 to 1.
        doubled: the share of messages that arrive twice.
        late: the share of messages that get an extra delay.
        minimum_delay: the least seconds that an ordinary message takes.
        maximum_delay: the most seconds that an ordinary message takes.
        late_by: the longest extra delay of a late message, in seconds.
    """

    lost: float = 0.0
    doubled: float = 0.0
    late: float = 0.0
    minimum_delay: float = 0.001
    maximum_delay: float = 0.02
    late_by: float = 10.0


class Network(Generic[_Host]):
    """Carries messages between simulated hosts in virtual time, and injects network faults.

    Attributes:
        hosts: the hosts by name. A host that restarts is replaced.
        coverage: counts what happens to messages.
    """

    def __init__(self, after: Schedule, random: Random, coverage: Counter[str]) -> None:
        self.after = after
        self.random = random
        self.coverage = coverage
        self.hosts: dict[str, _Host] = {}
        self.weather = Weather()
        #: Bytes a second that each link sends.
        self.rate = inf
        self._queues: dict[Link, _Queue] = {}  # only of the links that are sending
        self._delays: dict[Link, list[float]] = {}  # one for each fault; inf: a cut
        self._held: dict[Link, list[Callable[[], object]]] = {}

    # ------------------------------------------------------------ faults

    def delay(self, links: Iterable[Link], by: float, seconds: float) -> None:
        """For the next `seconds`, delay each message on these links by `by` seconds.

        Where such faults overlap, the longest delay counts.
        """
        for link in links:
            (delays := self._delays.setdefault(link, [0.0])).append(by)
            if seconds < inf:
                self.after(seconds, delays.remove, by)

    def cut(self, links: Iterable[Link], seconds: float = inf) -> None:
        """Drop all messages that are sent on these links during the next `seconds`."""
        self.delay(links, inf, seconds)

    def hold(self, links: Collection[Link], seconds: float, *, spread: float = 0.0) -> None:
        """Hold back all messages that are sent on these links in the next `seconds`, and deliver them afterwards.

        Args:
            spread: the seconds within which the delayed messages then arrive, in any order.
        """
        for link in links:
            self._held.setdefault(link, [])
        self.after(seconds, self.release, links, spread)

    def release(self, links: Iterable[Link] | None = None, spread: float = 0.0) -> None:
        """Deliver the messages that these links, or all links, have held back.

        Args:
            spread: the seconds within which the messages arrive, in any order.
        """
        for link in list(self._held) if links is None else links:
            for deliver in self._held.pop(link, ()):
                self.after(self.random.random() * spread, deliver)

    def heal(self) -> None:
        """End all network faults, and remove the limit on the bandwidth of the links."""
        self.weather.lost = self.weather.doubled = self.weather.late = 0.0
        self._delays.clear()
        self.release()
        self.rate = inf
        for queue in self._queues.values():
            for _, on_sent in queue:
                on_sent()
        self._queues.clear()

    # ------------------------------------------------------------ messages

    def connects(self, sender: str, receiver: str) -> bool:
        """Return whether the link between two hosts is not cut."""
        return inf not in self._delays.get((sender, receiver, ""), ())

    def latency(self) -> float:
        """Draw the time that a message takes if nothing happens to it."""
        weather = self.weather
        return weather.minimum_delay + self.random.random() * (weather.maximum_delay - weather.minimum_delay)

    def enqueue(self, link: Link, size: int, delay: float, call: Callable[..., object], *arguments: Any) -> None:
        """Queue `size` bytes on a link, and call `call(*arguments)` `delay` seconds after they are sent."""
        if self.rate == inf or link[0] == link[1]:
            self.after(delay, call, *arguments)
            return
        queue = self._queues.setdefault(link, deque())
        queue.append((size / self.rate, partial(self.after, delay, call, *arguments)))
        if len(queue) == 1:
            self.after(size / self.rate, self._dequeue, link, queue)
        elif size:
            self.coverage["message queued"] += 1

    def _dequeue(self, link: Link, queue: _Queue) -> None:
        if self._queues.get(link) is not queue:
            return  # `heal` has sent it
        _, on_sent = queue.popleft()
        on_sent()
        if queue:
            self.after(queue[0][0], self._dequeue, link, queue)
        else:
            del self._queues[link]

    def send(self, link: Link, deliver: Callable[..., object], *arguments: Any, size: int = 0) -> bool:
        """Send a message, and call `deliver` when it arrives. Return False if it will never arrive.

        Args:
            size: the message's bytes. A message of size 0 skips the link's queue.
        """
        weather, random = self.weather, self.random.random
        if link in self._held:
            self.coverage["message held back"] += 1
            self._held[link].append(partial(deliver, *arguments))
            return True
        delay = max(self._delays[link]) if link in self._delays else 0.0
        if (luck := random()) < weather.lost or delay == inf:
            self.coverage["message cut off" if delay == inf else "message lost"] += 1
            return False
        delay += self.latency()
        if luck > 1 - weather.late:
            self.coverage["message late"] += 1
            delay += random() * weather.late_by
        if size:
            self.enqueue(link, size, delay, deliver, *arguments)
        else:
            self.after(delay, deliver, *arguments)
        if weather.doubled and random() < weather.doubled:
            self.coverage["message doubled"] += 1
            self.after(delay * random() * 2, deliver, *arguments)
        return True


class Call:
    """A request and its answer on the simulated network. Creating the call sends the request.

    Args:
        serve: called with this call when the request reaches its target. It answers by calling `reply`.
        done: called on the caller's side, with the answer or with an OrbitError.
    """

    #: Bytes of the request, unless a subclass knows them. Answers pass the queue.
    size = 200

    def __init__(
        self,
        network: Network[Any],
        link: Link,
        serve: Callable[[Any], object],
        done: Callable[[Any], object],
        timeout: float = inf,
    ) -> None:
        self.network = network
        self.link = link
        self._done: Callable[[Any], object] | None = done  # until the call has ended
        self._is_answered = False
        if not network.send(link, serve, self, size=self.size):
            self.on_lost()
        if timeout < inf:
            network.after(timeout, self.expire)

    def reply(self, result: object) -> None:
        """Send the answer, unless a duplicate of the request was already answered."""
        if not self._is_answered:
            self._is_answered = True
            caller, host, way = self.link
            if not self.network.send((host, caller, way), self.finish, result):
                self.network.coverage["response lost"] += 1
                self.on_lost()

    def finish(self, result: object) -> None:
        """Hand `result`, an answer or an error, to the caller. Do nothing if the caller already has a result."""
        done, self._done = self._done, None
        if done is not None:
            done(result)

    def expire(self) -> None:
        """Fail the call with a TimeoutError, unless the caller already has a result."""
        if self._done is not None:
            self.finish(TimeoutError(f"{self.link[1]} does not answer"))

    def on_lost(self) -> None:
        """Handle the loss of the request or its answer. By default the caller waits for its time limit."""

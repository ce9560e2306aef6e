"""A node's capacity for actors: which actor is evicted for a new one, and how fast new ones are admitted.

The least recently used idle actor is evicted first. A caller that uses a new actor for each call could evict all others
within seconds. So once the node is half full, new actors are rate-limited: a caller that floods the node waits, and an
actor that is used once a minute stays.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Callable
from typing import Generic, TypeVar

#: Seconds to fill the node at the limited rate, unless `_LEAST_PACE` is faster.
_FILL_TIME = 60.0
#: Minimum rate of new actors per second, and minimum burst after a pause.
_LEAST_PACE = 100.0
_LEAST_BURST = 100
#: Working actors that one eviction passes over at most.
_MOST_SPARED = 1_000

_T = TypeVar("_T")


class Places(Generic[_T]):
    """Chooses which idle actor a full node evicts, and limits the rate at which a crowded node takes new actors.

    Args:
        limit: the maximum number of actors.
        is_working: returns whether an idle actor has work outside its turns, so that it should not be evicted.

    Attributes:
        idle: the evictable actors, least recently used first.
    """

    def __init__(self, limit: int, is_working: Callable[[_T], bool] = lambda _: False) -> None:
        self.is_working = is_working
        self.limit = limit
        self.idle: OrderedDict[_T, None] = OrderedDict()
        self._interval = 1.0 / max(_LEAST_PACE, limit / _FILL_TIME)
        self._burst = max(_LEAST_BURST, limit // 100) * self._interval
        self._next = -math.inf  # when the rate limit admits the next actor

    def delay(self, taken: int, now: float, deadline: float) -> float | None:
        """Return how many seconds a call must wait before it may activate another actor on this node.

        Return None if that wait would last until the call's deadline.

        Args:
            taken: the number of actors that the node has now.
            now: the current time.
            deadline: the call's deadline, on the same clock.
        """
        if taken * 2 < self.limit:
            return 0.0
        due = max(self._next, now - self._burst)
        if due >= deadline:
            return None
        self._next = due + self._interval
        return max(0.0, due - now)

    def oldest(self) -> _T | None:
        """Return the least recently used idle actor, which is the next to evict. Return None if none is found.

        Actors with background work, such as a running workflow step, are skipped. Evicting such an actor would
        interrupt that work, and the work would have to be repeated.
        """
        for _ in range(min(len(self.idle), _MOST_SPARED)):
            if not self.is_working(actor := next(iter(self.idle))):
                return actor
            self.idle.move_to_end(actor)
        return None

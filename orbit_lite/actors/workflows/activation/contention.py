"""Says in the log when runs keep waiting behind a step that is a method of their actor.

Such a step holds the actor, so a queue with room for five runs still does one at a time, and nothing else shows why.
"""

from __future__ import annotations

import logging
from dataclasses import dataclass
from typing import Final

from orbit_lite.errors import quote
from orbit_lite.model import AddressableReference

_log = logging.getLogger("orbit_lite.actors")

#: Seconds from which a step counts as slow. A quicker step only changes the state, so it has to be a method.
MIN_SLOW_STEP: Final = 0.01
#: Steps behind which runs must have waited.
_MIN_STEPS: Final = 2
#: Seconds that all those runs must have waited together.
_MIN_WAIT: Final = 1.0
#: After so many seconds in which no run has waited, the count begins anew.
_MAX_GAP: Final = 60.0


@dataclass(slots=True)
class _Waits:
    """Recent statistics on how long one method, used as a step, has kept other runs waiting for its actor.

    Attributes:
        steps: how many steps of this method have made runs wait.
        seconds: the sum of those runs' waiting times.
        ended: when the last of those steps ended, by the event loop's clock.
    """

    steps: int = 0
    seconds: float = 0.0
    ended: float = 0.0


class Contention:
    """Logs a warning when workflow runs often have to wait because a step occupies their actor.

    This concerns steps that are methods of the actor, since those run one at a time.

    Args:
        actor: the actor.
        reported: the pairs of actor type and method name for which a warning has been logged. All actors share this
            set.
    """

    def __init__(self, actor: AddressableReference, reported: set[tuple[str, str]]) -> None:
        self._actor = actor
        self._reported = reported
        self._waits: dict[str, _Waits] = {}

    def note(self, step: str, method: str, *, began: float, ended: float, waiting: int) -> None:
        """Record that a step has occupied the actor from the time `began` to `ended`, and warn if that is a bottleneck.

        Args:
            step: the step's name.
            method: the name of the actor's method that the step has run.
            waiting: how many other steps and launches have waited for the actor meanwhile.
        """
        if not waiting or (self._actor.addressable_type, method) in self._reported:
            return
        waits = self._waits.get(method)
        if waits is None or began - waits.ended > _MAX_GAP:
            waits = _Waits()
            self._waits[method] = waits
        waits.steps += 1
        waits.seconds += waiting * (ended - began)
        waits.ended = ended
        if waits.steps < _MIN_STEPS or waits.seconds < _MIN_WAIT:
            return
        self._reported.add((self._actor.addressable_type, method))
        _log.warning(
            "runs of %s keep waiting behind the step %r: `self.%s` is a method of the actor, so it runs one at a time, "
            "whatever a queue allows. If it needs no state, make it a plain function, which runs in parallel: "
            "`await self.context.step(%r, %s, …)`",
            quote(str(self._actor)),
            quote(step),
            method,
            quote(step),
            method.lstrip("_"),
        )

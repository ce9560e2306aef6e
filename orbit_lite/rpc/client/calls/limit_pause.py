"""Decide when `attempt_timeout` pauses. Without I/O; times are monotonic seconds.

The limit is there to leave a frozen server or connection, and then the retry is quick. If retries reach the limit too,
the server is slow as a whole. Each attempt that is cut then wastes work, which keeps the server's queue long, so that
the overload would outlast its cause.

A retry is *slow* if it reaches the limit after an earlier attempt of its call has reached it. Stretching the limit by
the latest latency instead would not end the overload of calls that have many retries.

Behind a proxy, a retry may meet the frozen server again. But other retries are then quick, and each of them shows that
the limit helps. So a quick retry ends the pause. Two frozen servers of three can still cause a pause.

During the pause, an attempt gets half of its call's timeout: see `Retries.attempt_limit`.

An attempt that reaches the limit costs a token of a retry budget. Its handler is cancelled, except for a transaction
message.
"""

from __future__ import annotations

from math import inf

#: A slow retry adds this to the score, and an attempt that succeeds within the limit takes 1 from it.
_WEIGHT = 10
#: The score from which the limit pauses, and the highest score.
_PAUSING, _HIGHEST = 5 * _WEIGHT, 10 * _WEIGHT
#: The score is forgotten after this multiple of the limit, so that a client with few calls gets its limit back.
_MEMORY = 20


class LimitPause:
    """Counts the slow retries of one endpoint or balanced channel.

    Attributes:
        score: 0 while the server is well.
    """

    __slots__ = ("_forgets_at", "score")

    def __init__(self) -> None:
        self.score = 0
        self._forgets_at = -inf

    def is_on(self, now: float) -> bool:
        """Return whether `attempt_timeout` pauses for an attempt that begins now."""
        return self.score >= _PAUSING and now < self._forgets_at

    def retry_was_slow(self, now: float, limit: float) -> None:
        """Record a slow retry. `limit` is the setting `attempt_timeout`."""
        if now >= self._forgets_at:
            self.score = 0
        self.score = min(_HIGHEST, self.score + _WEIGHT)
        self._forgets_at = now + _MEMORY * limit

    def attempt_was_quick(self, *, follows_slow: bool) -> None:
        """Record an attempt that has succeeded within the limit.

        Args:
            follows_slow: whether an earlier attempt of its call has reached the limit, so that the limit has helped.
        """
        self.score = 0 if follows_slow else max(0, self.score - 1)

"""Budgets against peers that make us work for nothing (RFC 9113 §10.5). A peer that exhausts one loses the connection.

Useful traffic and time refill the budgets, so a well-behaved peer never reaches a limit.

Clients reset streams for good reasons: a deadline passes, a user leaves. So a reset is charged by what it costs us. It
is free once the stream was answered, since any call costs that much work. The reset of an unanswered stream costs the
start and the cancellation of a handler; `reset_rate` such resets a second take a small part of a core. A flood of
resets (rapid reset, CVE-2023-44487) has thousands a second and uses up the burst within milliseconds. Frames that force
*us* to reset a stream (MadeYouReset, CVE-2025-8671) have no good reason, so their budget is far smaller.
"""

from __future__ import annotations

from orbit_lite.config import AUTO
from orbit_lite.http2.errors import ConnectionFault, ErrorCode
from orbit_lite.http2.http2_config import Http2Config

#: A peer may send _WASTE_RATIO * (its useful bytes + _WASTE) bytes in all, plus _WASTE_RATE each second for PINGs.
_WASTE_RATIO = 8
_WASTE = 1 << 20
_WASTE_RATE = 64
_HARMLESS = _WASTE_RATIO * _WASTE
#: The useful bytes that the peer is credited for each DATA frame that we send. Multiplied by _WASTE_RATIO, they cover
#: its answer of two WINDOW_UPDATEs and a PING.
_USEFUL_PER_FRAME = 6
#: Allowed WINDOW_UPDATE and PRIORITY frames: a base, and more for each finished stream and each frame that we send.
_FREE_UPDATES = 1000
_UPDATES_PER_FRAME = 10
_MOST_UPDATES = 1 << 20
_REFUSED = 512
_SETTINGS_RATE = 1.0
#: A stream that ends normally earns the peer one more reset, which costs us as much, and a part of a fault.
_RESETS_PER_STREAM = 1.0
_FAULTS_PER_STREAM = 0.1


class _Bucket:
    """A token bucket that refills with time.

    Args:
        burst: the most tokens that the bucket holds. It starts full.
        rate: the tokens that are added each second.
    """

    __slots__ = ("_rate", "_when", "burst", "tokens")

    def __init__(self, burst: float, rate: float) -> None:
        self.burst = self.tokens = burst
        self._rate = rate
        self._when = 0.0

    def take(self, now: float) -> bool:
        self.tokens = min(self.burst, self.tokens + (now - self._when) * self._rate)
        self._when = now
        self.tokens -= 1
        return self.tokens >= 0

    def give(self, tokens: float) -> None:
        self.tokens = min(self.burst, self.tokens + tokens)


class Budgets:
    """Limits how much useless work one connection's peer may cause, with a budget for each kind of work.

    Methods raise ConnectionFault when a budget is used up.
    """

    __slots__ = (
        "_began",
        "_config",
        "_credited",
        "_faults",
        "_last_ping",
        "_resets",
        "_settings",
        "_strikes",
        "_updates",
        "empty_frames",
        "finished",
        "frames_sent",
        "harmless",
        "in_flight",
        "received",
        "refused",
        "useful",
    )

    def __init__(self, config: Http2Config, now: float) -> None:
        self._config = config
        self._began = now
        cancels = config.max_concurrent_streams if config.reset_burst == AUTO else 0
        self._resets = _Bucket(max(config._reset_burst, cancels), config.reset_rate)
        self._faults: _Bucket | None = None  # most connections have none
        self._settings = _Bucket(config.settings_burst, _SETTINGS_RATE)
        self._strikes = 0
        self._last_ping: float | None = None
        self._updates = _FREE_UPDATES
        self.empty_frames = 0
        self.refused = 0
        #: Streams that ended normally. Each earns a refusal, a reset, a tenth of a fault, and its flow control frames.
        #: `_refill` credits them only when the peer is charged for something, which is rare.
        self.finished = 0
        #: DATA frames that were sent and not credited yet. Each earns the peer WINDOW_UPDATEs and a PING (gRFC A8).
        self.frames_sent = 0
        self._credited = 0  # the other DATA frames that were sent
        #: While `received` is not above this, there is no need to call `waste`.
        self.harmless = _HARMLESS
        #: Bytes of DATA that the peer was still allowed to send on streams when they were reset.
        self.in_flight = 0
        self.received = 0
        self.useful = 0

    @property
    def all_frames_sent(self) -> int:
        """The number of DATA frames that this side has sent."""
        return self._credited + self.frames_sent

    def _refill(self) -> None:
        """Allow the peer more resets and control frames, in return for the useful work done since the last refill.

        The allowance grows with the number of streams that have finished, and of frames that this side has sent.
        """
        finished, self.finished = self.finished, 0
        frames, self.frames_sent = self.frames_sent, 0
        self._credited += frames
        if finished:
            self._resets.give(_RESETS_PER_STREAM * finished)
            if self._faults is not None:
                self._faults.give(_FAULTS_PER_STREAM * finished)
            self.refused = max(0, self.refused - finished)
        if frames or finished:  # an error is an answer without DATA
            if self._updates < _MOST_UPDATES:
                self._updates = min(_MOST_UPDATES, self._updates + (finished + frames) * _UPDATES_PER_FRAME)
            self.useful += frames * _USEFUL_PER_FRAME
            self._strikes = 0
            self._last_ping = None

    def reset(self, now: float) -> None:
        """Charge the peer for a stream that it reset before we answered."""
        self._refill()
        if not self._resets.take(now):
            raise _calm(
                "streams are opened and reset at once, again and again",
                b"too_many_resets",
                setting="reset_rate, reset_burst",
            )

    def fault(self, now: float) -> None:
        """Charge the peer for a stream that we had to reset, because the peer broke a rule on it."""
        self._refill()
        self._faults = self._faults or _Bucket(self._config._reset_burst, self._config.fault_rate)
        if not self._faults.take(now):
            raise _calm("streams break the protocol again and again", b"too_many_resets", setting="fault_rate")

    def refuse(self) -> None:
        """Charge the peer for a stream that it opened above the limit of concurrent streams."""
        self._refill()
        self.refused += 1
        if self.refused > _REFUSED:
            raise _calm(
                "streams are opened above the limit again and again",
                b"too_many_streams",
                setting="max_concurrent_streams",
            )

    def settings(self, now: float) -> None:
        """Charge the peer for a SETTINGS frame."""
        if not self._settings.take(now):
            raise _calm("too many SETTINGS frames", b"too_many_settings", setting="settings_burst")

    def ping(self, now: float, *, has_streams: bool) -> None:
        """Count a PING against the peer if it comes too soon after the peer's previous PING.

        Raises ConnectionFault after too many such PINGs, as gRPC's keepalive specification (gRFC A9) prescribes.
        """
        config = self._config
        if config.ping_interval is None:
            return
        self._refill()
        shortest = config.ping_interval_with_streams if has_streams else config.ping_interval
        if self._last_ping is not None and now - self._last_ping < shortest:
            self._strikes += 1
            if self._strikes > config.ping_strikes:
                setting = "ping_interval_with_streams" if has_streams else "ping_interval"
                raise _calm("PINGs come too often", b"too_many_pings", setting=setting)
        self._last_ping = now

    def late(self, size: int) -> None:
        """Account for `size` bytes of DATA that have arrived for a stream that was already reset.

        The peer may have sent them before it learned of the reset. So they count as useful traffic, up to the bytes
        that the reset streams' flow-control windows still allowed. Any further bytes count as waste.
        """
        excused = min(size, self.in_flight)
        self.in_flight -= excused
        self.useful += excused

    def empty(self) -> None:
        """Charge the peer for a frame that has no content and does not end its stream."""
        self.empty_frames += 1
        if self.empty_frames > self._config.max_empty_frames:
            raise _calm("too many empty frames", b"too_many_data_frames", setting="max_empty_frames")

    def update(self) -> None:
        """Charge the peer for a WINDOW_UPDATE or PRIORITY frame."""
        if self.finished or self.frames_sent:
            self._refill()
        self._updates -= 1
        if self._updates < 0:
            raise _calm("too many WINDOW_UPDATE or PRIORITY frames", b"too_many_updates")

    def waste(self, now: float) -> None:
        """Raise ConnectionFault if the peer has sent far more useless bytes than useful bytes.

        This check covers all received bytes, whatever the type of their frames.
        """
        self._refill()
        self.harmless = _WASTE_RATIO * (self.useful + _WASTE)
        useless = self.received - self.harmless
        if useless > 0 and useless > (now - self._began) * _WASTE_RATE:
            raise _calm("too many useless bytes", b"too_many_bytes")


def _calm(reason: str, debug: bytes, *, setting: str = "") -> ConnectionFault:
    return ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, reason, debug, setting=setting)

"""Settings of an actor system. Durations are seconds."""

from __future__ import annotations

from dataclasses import dataclass, replace

from orbit_lite.config import Config, flag, seconds, size, whole

__all__ = ["ActorConfig"]

MIB = 1 << 20


@dataclass(frozen=True, slots=True, kw_only=True)
class ActorConfig(Config):
    """How actors are hosted.

    `mailbox_size`, `idle_timeout` and `invocation_timeout` are defaults that `@actor` may replace for one type.
    """

    mailbox_size: int = whole(1000, 1, 1_000_000)
    """Calls that may wait for one actor, beside the one that runs; a further one is refused with OverloadedError."""

    mailbox_bytes: int = size(64 * MIB, 1, 1 << 40)
    """Bytes of arguments that may wait for one actor; a further call is refused with OverloadedError."""

    call_memory_bytes: int = size(256 * MIB, 1 << 16, 1 << 40)
    """Memory that all running and waiting calls on this node may hold together; a further call is refused with
    OverloadedError. Parsed arguments take up to thirty times the memory of their text, and count in full."""

    max_addressables: int = whole(100_000, 1, (1 << 32) - 1)
    """Actors that this node keeps active at a time. For one more, the idle actor that was used longest ago is
    deactivated, unless its type has no idle timeout; when none may go, the call is refused with OverloadedError.
    Announced to other nodes."""

    idle_timeout: float | None = seconds(300.0, none="off")
    """Time without calls after which an actor is deactivated; None = never. As Orbit-RS."""

    sweep_interval: float = seconds(60.0, 0.001)
    """Time between two searches for idle actors. As Orbit-RS."""

    invocation_timeout: float = seconds(30.0, 0.001)
    """Time limit of a call, its wait in the mailbox included, where the caller gives none. It is set once, by the node
    where the call begins or comes in, and goes with the call to other nodes. As Orbit-RS's client."""

    activation_timeout: float = seconds(30.0, 0.001)
    """Time limit of `on_activate`."""

    deactivation_timeout: float = seconds(10.0, 0.001)
    """Time limit of `on_deactivate`."""

    wrap_arguments: bool = flag(True)
    """Send arguments to Orbit-RS nodes as `{"value", "type_name"}` objects, as their actors expect them; false sends
    bare values. Both forms are accepted."""

    def per_shard(self, count: int) -> ActorConfig:
        """Return the settings of one of `count` shards, which share the node's places for actors."""
        return replace(self, max_addressables=-(-self.max_addressables // count))

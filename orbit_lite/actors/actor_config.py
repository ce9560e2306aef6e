"""Settings of an actor system. Durations are seconds."""

# ruff: noqa: RUF009  # the calls declare fields

from __future__ import annotations

from dataclasses import dataclass, replace

from orbit_lite.config import Config, _OptionalSeconds, _Seconds, flag, seconds, size, whole

MIB = 1 << 20


@dataclass(frozen=True, slots=True, kw_only=True)
class ActorConfig(Config):
    """How actors are hosted.

    `mailbox_size`, `idle_timeout` and `invocation_timeout` are defaults that `@actor` may override for one type.
    """

    mailbox_size: int = whole(1000, 1, 1_000_000)
    """Maximum calls that may wait for one actor. Further calls fail with OverloadedError. Calls from workflows and
    scheduled calls are exempt."""

    mailbox_bytes: int = size(64 * MIB, 1, 1 << 40)
    """Maximum bytes of arguments queued for one actor. Further calls fail as with `mailbox_size`."""

    call_memory_bytes: int = size(256 * MIB, 1 << 16, 1 << 40)
    """Maximum total memory of running and waiting calls on this node. New calls fail with OverloadedError. Parsed
    arguments take up to thirty times the memory of their text, and count in full."""

    max_addressables: int = whole(100_000, 1, (1 << 32) - 1)
    """Maximum active actors on this node. To make room, the node deactivates the idle actor that was used least
    recently, unless that actor runs a step or has no idle timeout. If no actor can be deactivated, calls of new actors
    fail with OverloadedError."""

    idle_timeout: _OptionalSeconds = seconds(300.0, none="off")
    """Time without calls after which an actor is deactivated; None = never.

    As in Orbit-RS.
    """

    sweep_interval: _Seconds = seconds(60.0, 0.001)
    """Time between sweeps for idle actors.

    As in Orbit-RS.
    """

    invocation_timeout: _Seconds = seconds(30.0, 0.001)
    """Default time limit of a call, including its wait in the mailbox. The first node's setting counts.

    The node where the call starts or arrives sets it once, and it travels with the call to other nodes. As in
    Orbit-RS's client.
    """

    activation_timeout: _Seconds = seconds(30.0, 0.001)
    """Time limit of `on_activate`."""

    deactivation_timeout: _Seconds = seconds(10.0, 0.001)
    """Time limit of `on_deactivate`."""

    blocking_threads: int = whole(16, 1, 1024)
    """Maximum `@blocking` methods that run at a time in each shard. Further calls wait. A method that is waiting for
    another actor does not count, and eight times this many methods may wait so. Steps that are plain functions have a
    second pool of this size, and `@blocking` methods of steps and scheduled calls a third. There, each queue always
    gets one thread."""

    thread_grace: _Seconds = seconds(60.0)
    """Time for which a thread still counts after its step has timed out or was cancelled. Meanwhile its run keeps its
    slot in a queue, and the cleanup of a cancelled run waits. Then the thread is given up, with a warning."""

    subprocesses: int | None = whole(None, 1, 1024, none="auto")
    """Maximum worker processes for `in_subprocess` on this node; None = one for each core. Further steps wait. Shards
    divide the number, and each gets at least one."""

    wrap_arguments: bool = flag(True)
    """Send arguments to Orbit-RS nodes as `{"value", "type_name"}` objects, as their actors expect them; false sends
    bare values. Both forms are accepted."""

    def per_shard(self, count: int) -> ActorConfig:
        """Return the settings for one shard of a node that has `count` shards.

        The node's limits on active actors and on worker processes are divided among the shards.
        """
        workers = self.subprocesses and max(1, self.subprocesses // count)
        return replace(self, max_addressables=-(-self.max_addressables // count), subprocesses=workers)

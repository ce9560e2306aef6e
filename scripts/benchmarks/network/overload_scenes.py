"""The scenes of the scenario `overload`: which calls reach a server, and how."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Literal, NamedTuple

HOST = "127.0.0.1"
WORK = "/bench.Busy/Work"
WORK_LATER = "/bench.Busy/WorkLater"
LOOK = "/bench.Busy/Look"
EXPORT = "/bench.Busy/Export"
HEALTH = "/grpc.health.v1.Health/Check"
OTHER_WORK = tuple(f"{WORK}{number}" for number in range(4))
#: The connections of a server's pool.
POOL_SIZE = 10


class Queries(NamedTuple):
    """What a handler does after its first work, as with a database.

    Attributes:
        number: how many queries it makes, one after the other.
        wait: the seconds for which it awaits each query.
        work: the seconds for which it holds the event loop after each query.
        pool: whether it takes a connection to PostgreSQL for the "call", or for each "query". None: it only sleeps.
    """

    number: int = 0
    wait: float = 0
    work: float = 0
    pool: Literal["call", "query"] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Scene:
    """A load, which begins calls for `seconds` and then waits for their ends.

    Attributes:
        cost: the seconds for which a call's handler holds the event loop.
        queries: the queries that the handler then makes.
        timeout: the timeout of a call. None: it has no deadline.
        cancel_after: the seconds after which a caller cancels its call. None: never.
        channels: the channels that share the calls.
        arrivals: periods with calls at random times, each as its start, its end, and its calls a second.
        callers: the callers that make one call after the other.
        size: the bytes of a request.
        paths: the methods that share the calls. The handler of WORK_LATER awaits something before it holds the loop.
        quiet_path: the method that the quiet client calls.
        exports: the streams that compute beside the calls.
        nginx: whether nginx keeps its connections to the server, or dials for each call. None: there is no proxy.
        pause: the start and the end of a period in which the server's process is stopped.
        hang: the start and the end of a period in which the database answers no query.
    """

    seconds: float = 36
    cost: float = 0.05
    queries: Queries = Queries()  # noqa: RUF009  # it is immutable
    timeout: float | None
    cancel_after: float | None = None
    channels: int
    arrivals: tuple[tuple[float, float, float], ...] = ()
    callers: int = 0
    size: int = 0
    paths: tuple[str, ...] = (WORK,)
    quiet_path: str = LOOK
    exports: int = 0
    nginx: Literal["keeps", "dials"] | None = None
    pause: tuple[float, float] | None = None
    hang: tuple[float, float] | None = None

    def shortened(self) -> Scene:
        """Return the same scene in a twentieth of the time, with a twentieth of the callers."""
        return replace(
            self,
            seconds=self.seconds / 20,
            arrivals=tuple((start / 20, end / 20, rate) for start, end, rate in self.arrivals),
            callers=self.callers // 20,
            pause=self.pause and (self.pause[0] / 20, self.pause[1] / 20),
            hang=self.hang and (self.hang[0] / 20, self.hang[1] / 20),
        )


#: Each call waits for 10 s of its 30.
_BATCH = Scene(seconds=30, timeout=30, channels=16, callers=200)
#: The server needs 27 s for these calls, which have 30.
_BURST = Scene(seconds=28, timeout=30, channels=16, arrivals=((0, 1, 540),))
#: Twice as many calls as the server can answer.
_LASTING = Scene(timeout=10, channels=100, arrivals=((0, 36, 40),))
_HASTY = replace(_LASTING, timeout=2)
_CANCELLING = Scene(cost=0.1, timeout=None, cancel_after=4, channels=60, callers=60)
_STREAMS = Scene(cost=0.04, timeout=10, channels=40, exports=10, arrivals=((0, 36, 8), (3, 11, 24)))
_PROXIED = replace(_LASTING, timeout=5, channels=8, nginx="keeps")
#: The handler computes for as long as in `_LASTING`, but partly between its queries, as with an ORM.
_ORM = replace(_LASTING, cost=0.03, queries=Queries(10, 0.01, 0.002), channels=300)
#: Three queries that hold the loop for 25 ms each. So the loop has the same capacity as the pool of `_pooled`.
_COMPUTING = Queries(3, 0.005, 0.025, pool="query")


def _pooled(load: float) -> Scene:
    """Return a scene whose pool can answer 13.3 calls a second. After 3 s it gets `load` times as many."""
    capacity = POOL_SIZE / 0.75
    arrivals = (0, 3, capacity / 2), (3, 40, capacity * load)
    return Scene(seconds=40, cost=0, queries=Queries(3, 0.25, pool="call"), timeout=5, channels=8, arrivals=arrivals)


#: The scenes of a run without `--case`.
DEFAULT_SCENES = {
    "batch": _BATCH,
    "batch, nginx keeps": replace(_BATCH, nginx="keeps"),
    "batch, nginx dials": replace(_BATCH, nginx="dials"),
    "batch of large requests": Scene(seconds=30, cost=0.1, timeout=60, channels=40, callers=120, size=500_000),
    "burst": _BURST,
    "burst, 1 channel": replace(_BURST, channels=1),
    "burst, nginx keeps": replace(_BURST, channels=8, nginx="keeps"),
    "burst beside streams": _STREAMS,
    "burst beside streams, 1 channel": replace(_STREAMS, channels=1),
    "spike, nginx keeps": Scene(seconds=26, timeout=30, channels=8, nginx="keeps", arrivals=((0, 26, 10), (1, 11, 30))),
    "stopped process": Scene(seconds=26, cost=0.02, timeout=10, channels=40, pause=(3, 9), arrivals=((0, 26, 25),)),
    "callers cancel, 1 on a channel": _CANCELLING,
    "callers cancel, 3 on a channel": replace(_CANCELLING, channels=20),
    "lasting, 2 s, 100 channels": _HASTY,
    "lasting, 2 s, 4 channels": replace(_HASTY, channels=4),
    "lasting, 2 s, nginx keeps": replace(_HASTY, channels=8, nginx="keeps"),
    "lasting, 10 s, 100 channels": _LASTING,
    "lasting, 10 s, 4 channels": replace(_LASTING, channels=4),
    "lasting, 10 s, nginx keeps": replace(_LASTING, channels=8, nginx="keeps"),
    "lasting, 10 s, nginx dials": replace(_LASTING, channels=8, nginx="dials"),
    "lasting, 10 s, work after an await": replace(_LASTING, channels=40, paths=(WORK_LATER,)),
    "lasting, 30 s, one method for all": replace(_LASTING, timeout=30, quiet_path=WORK),
    "1 long query, nginx keeps": replace(_PROXIED, queries=Queries(1, 1.5)),
    "10 short queries, nginx keeps": replace(_PROXIED, queries=Queries(10, 0.01)),
    "10 queries with work, nginx keeps": replace(_ORM, channels=8, nginx="keeps"),
    "10 queries with work, 300 channels": _ORM,
    "pool, 0.8 times": _pooled(0.8),
    "pool, 1.5 times": _pooled(1.5),
    "pool, 3 times": _pooled(3),
    "pool, nginx keeps": replace(_pooled(1.5), nginx="keeps"),
    "pool, 5 methods": replace(_pooled(1.5), paths=(WORK, *OTHER_WORK)),
    "pool with work, 1.5 times": replace(_pooled(1.5), queries=_COMPUTING),
    "pool with work, 3 times": replace(_pooled(3), queries=_COMPUTING),
    "pool after a hang": replace(_pooled(1.5), hang=(3, 11)),
}
SCENES = DEFAULT_SCENES | {
    "chatty: 20 short queries, nginx keeps": replace(
        _PROXIED, seconds=46, timeout=10, queries=Queries(20, 0.01), arrivals=((0, 46, 30),)
    ),
    "slight: 3 slow queries, nginx keeps": replace(
        _PROXIED, seconds=40, cost=0.03, queries=Queries(3, 0.5), arrivals=((0, 40, 45),)
    ),
}
#: The scenes of a quick run. Together they set every field of `Scene` but `size`, `paths` and `quiet_path`.
QUICK = (
    "burst beside streams",
    "10 queries with work, nginx keeps",
    "stopped process",
    "callers cancel, 3 on a channel",
    "pool after a hang",
)

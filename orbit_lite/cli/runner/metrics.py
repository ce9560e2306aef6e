"""`/metrics`. Any worker may get the request, so it asks all workers, and labels their samples."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing
from dataclasses import dataclass
from typing import Any, cast

from orbit_lite.telemetry.exposition import expose
from orbit_lite.telemetry.metrics import Histogram, Sample

#: Seconds for a worker to send its samples. Prometheus waits 10 s by default.
_PATIENCE = 3.0

_log = logging.getLogger("orbit_lite.run")


@dataclass(frozen=True)
class Metrics:
    """The metrics of the whole command.

    Attributes:
        samples: returns the samples of this process.
        ports: the loopback port of each worker's `SampleSender`. Empty without workers.
    """

    samples: Callable[[], Iterable[Sample]]
    ports: Sequence[int]

    async def answer(self, scope: Any, send: Any) -> None:
        """Answer an ASGI request."""
        samples = self.samples()
        if self.ports:
            of_workers = await asyncio.gather(*(_ask(worker, port) for worker, port in enumerate(self.ports)))
            samples = [sample for of_worker in of_workers for sample in of_worker]
        content_type, text = expose(samples, dict(scope["headers"]).get(b"accept", b"").decode("latin-1"))
        headers = [(b"content-type", content_type.encode())]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        await send({"type": "http.response.body", "body": text.encode()})


class SampleSender(asyncio.Protocol):
    """Writes this worker's samples to a new connection as JSON, and closes the connection."""

    def __init__(self, samples: Callable[[], Iterable[Sample]]) -> None:
        self._samples = samples

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        rows = [(sample.name, sample.value, dict(sample.labels)) for sample in self._samples()]
        cast(asyncio.Transport, transport).write(json.dumps(rows, default=Histogram.dump).encode())
        transport.close()


async def _ask(worker: int, port: int) -> list[Sample]:
    try:
        async with asyncio.timeout(_PATIENCE):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            with closing(writer):
                rows = json.loads(await reader.read())
    except (OSError, ValueError):
        _log.warning("the metrics of worker %d are left out: it is blocked, or being replaced", worker)
        return []
    return [Sample(name, _value_of(value), {**labels, "worker": str(worker)}) for name, value, labels in rows]


def _value_of(value: float | list[Any]) -> float | Histogram:
    if not isinstance(value, list):
        return value
    buckets, total, largest, counts = value
    return Histogram.load((buckets, total, largest, {int(bucket): count for bucket, count in counts.items()}))

"""The clients of the scenario `etcd`: python -m benchmarks.cluster.etcd_side KIND URL."""

from __future__ import annotations

import ast
import asyncio
import importlib
import itertools
import os
import re
import sys
import time
import types
from importlib.metadata import distribution
from typing import Any

from benchmarks import load
from benchmarks.run import OURS
from benchmarks.side import serve
from orbit_lite.etcd import Etcd

KEYS = itertools.cycle([f"key{number}" for number in range(10_000)])


class Ours:
    def __init__(self, url: str) -> None:
        self._etcd = Etcd(url)

    async def put(self, in_flight: int, seconds: float, size: int) -> dict[str, float]:
        value = bytes(size)
        return await load.closed_loop([lambda: self._etcd.put(next(KEYS), value)], in_flight, seconds)

    async def read(self, events: int) -> int:
        size = 0
        async with self._etcd.watch("watched/", prefix=True, start_revision=1) as watch:
            for _ in range(events):
                event = await anext(watch)
                size += len(event.key) + len(event.value or b"")
        return size


class Theirs:
    """python-etcd3, with a thread for each call in flight."""

    def __init__(self, url: str) -> None:
        host, port = url.removeprefix("etcd://").split(":")
        self._etcd = import_etcd3().client(
            host, port, timeout=10, grpc_options=[("grpc.max_receive_message_length", -1)]
        )

    async def put(self, in_flight: int, seconds: float, size: int) -> dict[str, float]:
        value = bytes(size)
        return load.threaded_loop([lambda: self._etcd.put(next(KEYS), value)], in_flight, seconds)

    async def read(self, events: int) -> int:
        watch, cancel = self._etcd.watch_prefix("watched/", start_revision=1)
        size = sum(len(event.key) + len(event.value) for event in itertools.islice(watch, events))
        cancel()
        return size


def import_etcd3() -> Any:
    """Import python-etcd3 on protobuf's C runtime. Its generated modules work only on the slow pure one today."""
    pool = importlib.import_module("google.protobuf.descriptor_pool").Default()
    builder = importlib.import_module("google.protobuf.internal.builder")
    for name in "kv", "auth", "rpc":
        source = distribution("etcd3").locate_file(f"etcd3/etcdrpc/{name}_pb2.py").read_text()
        [literal] = re.findall(r"serialized_pb=_b\(('.*')\)", source)
        module = types.ModuleType(f"etcd3.etcdrpc.{name}_pb2")
        file = pool.AddSerializedFile(ast.literal_eval(literal).encode("latin-1"))
        builder.BuildTopDescriptorsAndMessages(file, module.__name__, vars(module))
        sys.modules[module.__name__] = module
    return importlib.import_module("etcd3")


async def main(kind: str, url: str) -> None:
    client = Ours(url) if kind == OURS else Theirs(url)

    async def watch(events: int) -> dict[str, float]:
        cpu, started = time.process_time(), time.perf_counter()
        await client.read(events)
        used, elapsed = time.process_time() - cpu, time.perf_counter() - started
        return {"calls": events, "calls_per_s": events / elapsed, "client_us": used / events * 1e6}

    await serve({"put": client.put, "watch": watch})
    os._exit(0)  # grpcio's threads would keep the process


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))

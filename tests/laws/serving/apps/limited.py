"""A service that does what a call's metadata asks for, under several configurations."""

import asyncio
import time

from probe import Note, Probe, record

from orbit_lite.http2 import Http2Config
from orbit_lite.rpc import ServerApp, ServerConfig


class Limited(Probe):
    async def handle(self, stream):
        asked = stream.metadata
        name = asked.get("name")
        record(f"{name} began")
        try:
            async for _ in stream:
                pass
            time.sleep(float(asked.get("block", 0)))  # noqa: ASYNC251  # overloads the loop
            await asyncio.sleep(float(asked.get("sleep", 0)))
            for _ in range(int(asked.get("replies", 1))):
                await stream.send_message(Note("x" * int(asked.get("size", 1))))
        finally:
            await clean_up(name, int(asked.get("cleanup", 0)))


async def clean_up(name, steps):
    try:
        for step in range(steps):
            await asyncio.sleep(1.5**step)
            record(f"{name} cleaned {step}")
    finally:
        record(f"{name} ended")


def with_limits(**limits):
    return ServerApp([Limited()], config=ServerConfig(**limits))


sizes = with_limits(
    max_message_size=100_000,
    max_send_size=120_000,
    max_waiting=400_000,
    max_concurrent_streams=20,
    max_unfinished=20 * 100_000,
    max_unsent=1000,
    compression="gzip",
    cancel_grace=1.7,
    http2=Http2Config(max_header_list_size=40_000, max_header_fields=30),
)
timeouts = with_limits(stall_timeout=1, receive_timeout=1, max_connections=2)
idle = with_limits(max_connection_idle=1, max_connections=1)
pinging = with_limits(keep_alive_interval=10, keep_alive_timeout=0.1)
aged = with_limits(max_connection_age=1, max_connection_age_grace=0.5)
queued = with_limits(max_queue_time=0.02)
capped = with_limits(max_concurrent_calls=2)
brief_handshakes = with_limits(handshake_timeout=0.1)
few_handshakes = with_limits(handshake_timeout=3600, max_handshakes=1)

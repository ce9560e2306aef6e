"""A program that reports what it can see of the way in which it was started, and of its end."""

import asyncio
import atexit
import os
import socket
import threading
import time
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress
from pathlib import Path

from probe import Note, Probe, record

from orbit_lite.rpc import ServerApp, ServerConfig

POOL = ProcessPoolExecutor(1)
#: Only the end of the interpreter flushes it.
UNFLUSHED = Path("unflushed").open("a", encoding="utf-8")  # noqa: SIM115


def copy_of_socket(descriptor):
    was_blocking = os.get_blocking(descriptor)
    try:
        return socket.fromfd(descriptor, socket.AF_INET6, socket.SOCK_STREAM)
    finally:
        os.set_blocking(descriptor, was_blocking)  # PyPy has made the original blocking, too


def options_of_connection(peer_port):
    """Return TCP_NODELAY, SO_KEEPALIVE and TCP_KEEPIDLE of the socket that this process has accepted from a port."""
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        with suppress(OSError), copy_of_socket(descriptor) as sock:
            if sock.getpeername()[1:2] == (peer_port,):
                return [
                    sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY),
                    sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE),
                    sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE),
                ]
    raise LookupError(peer_port)


def wait_for_go():
    record("waiting")
    while not os.access("go", os.F_OK):
        time.sleep(0.01)
    record("finished")
    return "finished"


def outlive_main_thread():
    threading.main_thread().join()
    record("thread")


class Lifetime(Probe):
    """Each request names the method that answers it."""

    async def handle(self, stream):
        answer = getattr(self, (await stream.recv_message()).text)
        await stream.send_message(Note(str(await answer(stream))))

    async def peer(self, stream):
        return stream.peer.addr()[0]

    async def options(self, stream):
        return options_of_connection(stream.peer.addr()[1])

    async def wait_in_process(self, stream):
        return await asyncio.get_running_loop().run_in_executor(POOL, wait_for_go)

    async def wait_at_exit(self, stream):
        atexit.register(wait_for_go)

    async def leave_work(self, stream):
        await asyncio.get_running_loop().run_in_executor(POOL, os.getpid)
        atexit.register(record, "atexit")
        threading.Thread(target=outlive_main_thread).start()
        UNFLUSHED.write("flushed")

    async def wait(self, stream):
        record("waiting")
        while not os.access("go", os.F_OK):  # noqa: ASYNC110  # another process makes the file
            await asyncio.sleep(0.01)
        return "finished"


app = ServerApp([Lifetime()], config=ServerConfig(tcp_keepalive=77))

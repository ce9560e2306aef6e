"""The server of the table, in a process of its own. It speaks gRPC with and without TLS, and gRPC-Web."""

import asyncio
import os
import signal
import socket
import ssl
import subprocess
import sys
import threading
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path

from grpclib.const import Cardinality, Handler

from orbit_lite import rpc

PEM = Path(__file__).parents[2] / "rpc" / "localhost.pem"
ECHO, HANG, FOLLOW = "/law.Calls/Echo", "/law.Calls/Hang", "/law.Calls/Follow"
HOLD = "/law.Calls/Hold"
#: Requests of HOLD with their statuses. The long request gets a compressed reply.
HELD = {b"plain": "OK", b"long" * 500: "OK", b"missing": "NOT_FOUND"}


@dataclass
class Remote:
    """The ports of the server. Its methods control the server from any process, and block until it has obeyed."""

    control_port: int
    port: int
    tls_port: int
    web_port: int
    is_frozen: bool = False

    def _command(self, letter):
        line = socket.create_connection(("127.0.0.1", self.control_port), timeout=60)
        line.sendall(letter)
        assert line.recv(1) == letter
        return line

    def answer_held_calls(self):
        """If all calls of `HELD` have arrived, answer them and return True."""
        with self._command(b"a") as line:
            return line.recv(1) == b"y"

    def flood(self):
        """Send more on each stream than the client's socket takes."""
        self._command(b"b").close()

    def kill_and_restart(self):
        with self._command(b"k") as line:
            line.recv(1)
        self.settle()

    def settle(self):
        """Let the server answer all that it has got, and send a further message on each stream."""
        if not self.is_frozen:
            self._command(b"s").close()

    def restart(self):
        self._command(b"r").close()

    @contextmanager
    def frozen(self):
        """Block the server's loop, so that it cannot even end a call at its deadline."""
        with self._command(b"f"):
            self.is_frozen = True
            try:
                yield
            finally:
                self.is_frozen = False


@contextmanager
def running_server():
    with subprocess.Popen([sys.executable, __file__], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        remote = Remote(*map(int, process.stdout.readline().split()))
        remote.settle()
        yield remote


class Service:
    def __init__(self):
        self.news = asyncio.Event()
        self.message = b"news"
        self.held = set()

    async def echo(self, call):
        await call.send_message(await call.recv_message())

    async def hang(self, call):
        await asyncio.Event().wait()

    async def hold(self, call):
        request = await call.recv_message()
        may_answer = asyncio.Event()
        self.held.add(may_answer)
        try:
            await may_answer.wait()
        finally:
            self.held.remove(may_answer)
        if request == b"missing":
            raise rpc.NotFound("no such row")
        await call.send_message(request)

    def answer_held_calls(self):
        if len(self.held) < len(HELD):
            return False
        for may_answer in self.held:
            may_answer.set()
        return True

    async def flood(self):
        self.message = os.urandom(4000)
        for _ in range(150):
            await self.settle()
        self.message = b"news"

    async def follow(self, call):
        while True:
            await call.send_message(self.message)
            await self.news.wait()

    async def settle(self):
        self.news.set()
        self.news.clear()
        for _ in range(20):
            await asyncio.sleep(0)

    def __mapping__(self):
        return {
            ECHO: Handler(self.echo, Cardinality.UNARY_UNARY, bytes, bytes),
            HANG: Handler(self.hang, Cardinality.UNARY_UNARY, bytes, bytes),
            HOLD: Handler(self.hold, Cardinality.UNARY_UNARY, bytes, bytes),
            FOLLOW: Handler(self.follow, Cardinality.UNARY_STREAM, bytes, bytes),
        }


@asynccontextmanager
async def serving(service, plain_socket, tls_socket, web_socket):
    import uvicorn

    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(PEM)
    app = rpc.AsgiServer([service])
    web = uvicorn.Server(uvicorn.Config(app, log_level="critical", ws="none", timeout_graceful_shutdown=1))
    config = rpc.ServerConfig(compression="gzip")
    async with rpc.Server([service], config=config) as plain, rpc.Server([service]) as secure:
        await plain.start(sock=plain_socket.dup())
        await secure.start(sock=tls_socket.dup(), ssl=context)
        web_task = asyncio.create_task(web.serve([web_socket.dup()]))
        while not web.started:  # noqa: ASYNC110  # uvicorn has no event for it
            await asyncio.sleep(0.001)
        yield
        plain.close()
        secure.close()
        web.should_exit = True
        await web_task


def exit_with_the_tests():
    sys.stdin.read()
    os._exit(0)


async def obey(control, listeners):
    threading.Thread(target=exit_with_the_tests, daemon=True).start()
    service = Service()
    async with AsyncExitStack() as servers:
        await servers.enter_async_context(serving(service, *listeners))
        while True:
            line, _ = await asyncio.get_running_loop().sock_accept(control)
            with line:
                line.setblocking(True)
                letter = answer = line.recv(1)
                if letter == b"r":
                    await servers.aclose()
                    await servers.enter_async_context(serving(service, *listeners))
                elif letter == b"b":
                    await service.flood()
                elif letter == b"a" and service.answer_held_calls():
                    answer += b"y"
                await service.settle()
                line.sendall(answer)
                if letter == b"f":
                    line.recv(1)
                elif letter == b"k":
                    os.kill(os.getpid(), signal.SIGKILL)


def main():
    """Keep the listening sockets, and replace the serving process whenever it is killed."""
    control, *listeners = [socket.create_server(("127.0.0.1", 0)) for _ in range(4)]
    control.setblocking(False)
    for listener in listeners:
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    print(*[listener.getsockname()[1] for listener in (control, *listeners)], flush=True)
    for module in "uvicorn.protocols.http.auto", rpc.Server.__module__, rpc.AsgiServer.__module__:
        import_module(module)  # once for all children
    while hasattr(os, "fork") and os.fork():
        if os.wait()[1] != signal.SIGKILL:
            return
    asyncio.run(obey(control, listeners))


if __name__ == "__main__":
    main()

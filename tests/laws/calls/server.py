"""The server of the table, in a process of its own. It speaks gRPC with and without TLS, and gRPC-Web."""

import asyncio
import socket
import ssl
import subprocess
import sys
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass
from pathlib import Path

from grpclib.const import Cardinality, Handler

from orbit_lite import rpc

PEM = Path(__file__).parents[2] / "rpc" / "localhost.pem"
ECHO, HANG, FOLLOW = "/law.Calls/Echo", "/law.Calls/Hang", "/law.Calls/Follow"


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
    with subprocess.Popen([sys.executable, __file__], stdout=subprocess.PIPE) as process:
        try:
            yield Remote(*map(int, process.stdout.readline().split()))
        finally:
            process.kill()


class Service:
    def __init__(self):
        self.news = asyncio.Event()

    async def echo(self, call):
        await call.send_message(await call.recv_message())

    async def hang(self, call):
        await asyncio.Event().wait()

    async def follow(self, call):
        while True:
            await call.send_message(b"news")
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
            FOLLOW: Handler(self.follow, Cardinality.UNARY_STREAM, bytes, bytes),
        }


@asynccontextmanager
async def serving(service, plain_socket, tls_socket, web_socket):
    import uvicorn

    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(PEM)
    app = rpc.AsgiServer([service])
    web = uvicorn.Server(uvicorn.Config(app, log_level="critical", ws="none", timeout_graceful_shutdown=1))
    async with rpc.Server([service]) as plain, rpc.Server([service]) as secure:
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


async def main():
    loop = asyncio.get_running_loop()
    control, *listeners = [socket.create_server(("127.0.0.1", 0)) for _ in range(4)]
    control.setblocking(False)
    for listener in listeners:
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    service = Service()
    async with AsyncExitStack() as servers:
        await servers.enter_async_context(serving(service, *listeners))
        print(*[listener.getsockname()[1] for listener in (control, *listeners)], flush=True)
        while True:
            line, _ = await loop.sock_accept(control)
            with line:
                line.setblocking(True)
                letter = line.recv(1)
                if letter == b"r":
                    await servers.aclose()
                    await servers.enter_async_context(serving(service, *listeners))
                await service.settle()
                line.sendall(letter)
                if letter == b"f":
                    line.recv(1)


if __name__ == "__main__":
    asyncio.run(main())

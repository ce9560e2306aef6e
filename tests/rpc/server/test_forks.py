"""A forked child that does not serve holds neither a server's ports nor its connections. One that serves has them."""

from textwrap import dedent

import pytest

from orbit_lite._base.system.sockets import BALANCES_PORTS
from tests import needs
from tests.helpers.programs import run_python

pytestmark = [pytest.mark.slow, needs.fork]

HELPERS = """
import asyncio, multiprocessing, os, signal, socket, ssl
from orbit_lite.rpc import Channel, Server

def fork(work=lambda: None):
    '''Return once a child has done the work. It then lives as long as this process.'''
    near, far = multiprocessing.Pipe()
    def live():
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        far.send(work())
        multiprocessing.parent_process().join()
    multiprocessing.get_context("fork").Process(target=live, daemon=True).start()
    return near.recv()

def is_open(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0

def read_to_end(client):
    with client:
        while client.recv(65536):
            pass
    return "ended"

async def stop(server):
    server.close()
    await server.wait_closed()
    await asyncio.sleep(0)
"""


@pytest.fixture
def run(tmp_path):
    def run(program):
        (tmp_path / "program.py").write_text(HELPERS + dedent(program))
        ended = run_python("-Wignore::DeprecationWarning", "program.py", cwd=tmp_path, timeout=55)
        assert ended.stderr == ""
        return ended.stdout.splitlines()

    return run


def test_ports_and_connections_end_with_the_server_whether_its_loop_ran_or_rested_at_the_fork(run):
    program = """
        async def start():
            server = Server([])
            await server.start("127.0.0.1", 0)
            await server.start("127.0.0.1", 0, ssl=ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER))
            await server.start(path="socket")
            ports = [int(address.partition(":")[2]) for address in server.addresses[:2]]
            clients = [socket.create_connection(("127.0.0.1", port), timeout=20) for port in ports]
            while not server.connections or not server._listeners.handshakes:
                await asyncio.sleep(0.01)
            return server, ports, clients

        async def fork_in_loop(work):
            return fork(work)

        def close_in_child():
            server.close()
            return server.port

        for is_running in True, False:
            with asyncio.Runner() as runner:
                server, ports, clients = runner.run(start())
                port = runner.run(fork_in_loop(close_in_child)) if is_running else fork(close_in_child)
                assert port == ports[0] and os.path.exists("socket")
                with socket.create_connection(("127.0.0.1", port), timeout=20) as later:
                    assert runner.run(asyncio.to_thread(later.recv, 1))
                runner.run(stop(server))
            print(*map(is_open, ports), *map(read_to_end, clients))
    """
    assert run(program) == ["False False ended ended"] * 2


def test_a_child_can_go_on_with_a_resting_loop_and_can_serve_on_the_programs_socket(run):
    program = """
        async def connect(port):
            async with Channel("127.0.0.1", port) as channel:
                await channel.connect()
                return channel.is_connected

        loop = asyncio.new_event_loop()
        server = Server([])
        loop.run_until_complete(server.start("127.0.0.1", 0))
        if child := os.fork():
            os.waitpid(child, 0)
            os._exit(0)
        print(loop.run_until_complete(connect(server.port)))

        async def serve_in_child():
            await Server([]).start(sock=listener)
            return await connect(listener.getsockname()[1])

        listener = socket.create_server(("127.0.0.1", 0))
        loop.run_until_complete(server.start(sock=listener))
        print(fork(lambda: asyncio.run(serve_in_child())))
    """
    assert run(program) == ["True", "True"]


def test_the_ports_of_a_node_end_with_it(run):
    program = """
        from orbit_lite import OrbitNode

        async def main():
            async with OrbitNode(port=0, http_port=0) as node:
                ports = [node.port, int(node.http_url.rpartition(":")[2].strip("/"))]
                print(*map(is_open, ports))
                fork()
            await asyncio.sleep(0)
            print(*map(is_open, ports))

        asyncio.run(main())
    """
    assert run(program) == ["True True", "False False"]


@pytest.mark.skipif(not BALANCES_PORTS, reason="the workers share their parent's socket")
def test_the_child_of_a_worker_does_not_keep_the_port(run):
    program = """
        from orbit_lite.rpc import run_workers

        async def main(worker):
            server = Server([])
            await server.start(sock=worker.sock)
            print(fork(lambda: worker.port) == worker.port, is_open(worker.port))
            await stop(server)
            print(is_open(worker.port), flush=True)
            os.kill(os.getppid(), signal.SIGTERM)
            await worker.stopping()

        run_workers(main, workers=1, host="127.0.0.1", start_method="fork")
    """
    assert run(program) == ["True True", "False"]


@pytest.mark.skipif(not BALANCES_PORTS, reason="all copies of a server share one socket")
def test_a_server_of_the_drop_in_is_served_only_by_the_processes_that_start_it(run):
    program = """
        from concurrent.futures import ThreadPoolExecutor
        import orbit_lite.grpcio as grpc

        def make():
            server = grpc.server(ThreadPoolExecutor(1))
            who = grpc.unary_unary_rpc_method_handler(lambda *_: multiprocessing.current_process().name.encode())
            server.add_registered_method_handlers("a", {"b": who})
            return server, server.add_insecure_port("127.0.0.1:0")

        server, port = make()
        fork()
        server.start()
        fork(lambda: server.stop(0).wait())
        print(is_open(port))
        server.stop(0).wait()
        print(is_open(port))

        server, port = make()
        fork(server.start)
        server.start()
        server.stop(0).wait()
        with grpc.insecure_channel(f"127.0.0.1:{port}") as channel:
            print(channel.unary_unary("/a/b")(b"", timeout=20).decode())
    """
    assert run(program) == ["True", "False", "ForkProcess-3"]

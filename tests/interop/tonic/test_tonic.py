"""tonic, the gRPC library of Orbit-RS, calls our servers and serves our clients. src/main.rs lists its commands."""

import asyncio
import json
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest

from orbit_lite import AddressableReference, Executed, NodeId, OrbitClient, OrbitNode, Server, TransactionAborted, actor
from orbit_lite.errors import LeaseExpired
from orbit_lite.model import AppendEntriesResponse, VoteRequest, VoteResponse
from orbit_lite.rpc import Channel, ServerConfig, Unimplemented
from orbit_lite.services import OrbitConnectionService, OrbitHealthService, OrbitTransactionService, start_raft_server
from orbit_lite.storage import MemoryLogStore
from orbit_proto.orbit import shared
from relay import Relay
from tests import needs

# The first test waits for the build.
pytestmark = [pytest.mark.server, pytest.mark.timeout(1200)]

HERE = Path(__file__).parent
BUILT = HERE.parents[2] / ".cache" / "tonic"


@pytest.fixture(scope="session")
def peer():
    for program, toolchain in {"cargo": "Rust (cargo)", "protoc": "protoc"}.items():
        if shutil.which(program) is None:
            pytest.skip(f"the tonic peer needs {toolchain}, which is not installed")
    subprocess.run(["cargo", "build", "--locked", "--quiet", "--target-dir", BUILT], cwd=HERE, check=True)
    return BUILT / "debug" / "tonic-peer"


@pytest.fixture
def tonic(peer):
    async def run(client, port, *arguments):
        command = [peer, client, f"http://127.0.0.1:{port}", *arguments]
        return (await asyncio.to_thread(subprocess.check_output, command, text=True, timeout=60)).splitlines()

    return run


@pytest.fixture
def url(peer, request):
    with subprocess.Popen([peer, "serve", *getattr(request, "param", ())], stdout=subprocess.PIPE, text=True) as server:
        yield server.stdout.readline().strip()
        server.kill()


@dataclass
class Balance:
    cents: int = 0


@actor("Account")
class Account:
    state: Balance

    async def credit(self, cents: int) -> int:
        self.state.cents += cents
        return self.state.cents

    async def text(self, length: int) -> str:
        return "x" * length


def wrapped(value):
    return [{"value": value, "type_name": "dynamic"}]


# ---------------------------------------------------------------- tonic calls


async def test_its_client_credits_a_durable_account(tonic, tmp_path):
    for balance in ("100", "200"):
        async with OrbitNode(node_id="bank", port=0, data_dir=tmp_path, actors=[Account]) as node:
            assert await tonic("stream", node.port, "credit", json.dumps(wrapped(100))) == [balance, "bank"]


async def test_a_large_result_fails_only_its_own_call(tonic):
    async with OrbitNode(port=0, actors=[Account]) as node:
        too_large, large, _ = await tonic("stream", node.port, "text", "[4194304]", "text", "[4194000]")
    assert "4 MiB" in too_large
    assert len(large) == 4_194_002


async def test_a_node_tells_it_its_health(tonic):
    async with OrbitNode(port=0) as node:
        assert await tonic("health", node.port) == ["Serving"] * 2


async def test_a_node_refuses_its_raft(tonic, tmp_path):
    async with OrbitNode(port=0, data_dir=tmp_path) as node:
        assert await tonic("raft", node.port) == ["Err(FailedPrecondition)"] * 2


async def test_its_clients_reach_the_services_without_a_node(tonic):
    received = set()

    class Echo:
        async def handle(self, request, **_):
            return request.arguments

    class Participant:
        async def handle(self, target, message, *, sender):
            received.add((target.key.value, message.kind, sender.key))

    transactions = OrbitTransactionService(NodeId("lite"))
    transactions.register("Account", Participant())
    async with Server([OrbitConnectionService(NodeId("lite"), Echo()), OrbitHealthService(), transactions]) as server:
        await server.start("127.0.0.1", 0)
        assert await tonic("stream", server.port, "echo", "[1]") == ["[1]", "lite"]
        assert await tonic("health", server.port) == ["Serving"] * 2
        assert await tonic("transaction", server.port) == ["true", "2"]
    assert received == {(key, "commit", "rust") for key in "789"}


async def test_a_raft_server_that_needs_no_identity_answers_it(tonic):
    class Follower:
        node_id = NodeId("lite")
        cluster_id = "default"
        founding = ""
        store = MemoryLogStore("a store")

        async def handle(self, request, **_):
            if isinstance(request, VoteRequest):
                return VoteResponse(request.term, True, self.node_id)
            return AppendEntriesResponse(request.term, True, self.node_id, 0)

    async with await start_raft_server(Follower(), "127.0.0.1:0", require_identity=False) as server:
        assert await tonic("raft", server.address.rpartition(":")[2]) == ["Ok(true)"] * 2


# ---------------------------------------------------------------- tonic serves


def node_beside(url, **settings):
    return OrbitNode(port=0, partners=[f"rust@{url}"], placement={"Remote": "rust"}, **settings)


@pytest.fixture(params=[OrbitClient, node_beside])
async def remote(request, url):
    async with request.param(url) as caller:
        yield caller.actor("Remote", 7)


async def test_concurrent_calls_get_their_own_results(remote):
    values = [*range(200), "größe" * 100_000, None]
    assert await asyncio.gather(*(remote.invoke("echo", value) for value in values)) == list(map(wrapped, values))


async def test_a_method_that_returns_an_error_runs_once(remote):
    with pytest.raises(LeaseExpired) as failed:
        await remote.invoke("charge")
    assert failed.value.executed is Executed.MAYBE
    assert await remote.invoke("runs") == 1


async def test_a_large_request_fails_only_its_own_call(remote):
    for _ in range(2):  # first on a new connection, then beside an open stream
        calls = remote.invoke("echo", "x" * 5_000_000), remote.invoke("echo", 1)
        large, small = await asyncio.gather(*calls, return_exceptions=True)
        assert "4 MiB" in str(large)
        assert small == wrapped(1)


async def test_enlist_names_the_service_that_it_lacks(url, tmp_path):
    async def enlist():
        node.enlist(AddressableReference.of("Remote", 7), "echo", [])

    async with node_beside(url, data_dir=tmp_path) as node:
        with pytest.raises(TransactionAborted, match="TransactionService"):
            await node.transact(enlist)


# ---------------------------------------------------------------- zstd

#: The arguments of a call. Only zstd can make them small here, since this tonic has no gzip.
LONG = json.dumps(["tea " * 20_000])


@needs.zstd
async def test_its_client_sends_and_gets_zstd(tonic):
    class Echo:
        async def handle(self, request, **_):
            return request.arguments

    service = OrbitConnectionService(NodeId("lite"), Echo())
    async with Server([service], config=ServerConfig(compression="zstd")) as server:
        await server.start("127.0.0.1", 0)
        async with Relay(server.port) as relay:
            assert await tonic("zstd", relay.port, "echo", LONG, "echo", "[1]") == [LONG, "[1]", "lite"]
        assert await tonic("stream", server.port, "echo", LONG) == [LONG, "lite"]
    assert max(relay.to_server.carried, relay.to_client.carried) < len(LONG) / 10


async def echo_in_zstd(port):
    request = shared.InvocationRequestProto(method="echo", arguments=LONG)
    message = shared.MessageProto(content=shared.MessageContentProto(invocation_request=request))
    async with Channel("127.0.0.1", port, compression="zstd") as channel:
        [reply] = [reply async for reply in shared.ConnectionServiceStub(channel).open_stream([message])]
    return reply.content.invocation_response.value


@needs.zstd
@pytest.mark.parametrize("url", [["zstd"]], indirect=True)
async def test_its_server_gets_and_sends_zstd(url):
    async with Relay(int(url.rpartition(":")[2])) as relay:
        assert await echo_in_zstd(relay.port) == LONG
    assert max(relay.to_server.carried, relay.to_client.carried) < len(LONG) / 10


@needs.zstd
async def test_its_server_without_zstd_says_so(url):
    with pytest.raises(Unimplemented, match="zstd"):
        await echo_in_zstd(int(url.rpartition(":")[2]))

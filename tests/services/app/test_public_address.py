"""A member's public address serves the user's services behind the guard, and nothing of the cluster."""

import asyncio
import json
import os
import signal
import subprocess
import sys
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from types import SimpleNamespace

import pytest

from orbit_lite import Channel, NodeId, OrbitError, RaftApp, RaftConfig, ServingStatus
from orbit_lite.errors import ConfigurationError, Executed, IoError
from orbit_lite.raft import NotLeader
from orbit_lite.rpc import PermissionDenied, Server, ServerApp, Unimplemented
from orbit_lite.rpc.method import is_of_node
from orbit_lite.security import ClusterCredentials, CredentialFiles, PemCredentials
from orbit_lite.services import HealthClient, OrbitHealthService, RaftAdminClient, ReflectionClient
from orbit_lite.services.health import HealthState
from tests import needs
from tests.services.app.notebook import (
    READ,
    TOKEN,
    WRITE,
    Lines,
    Notebook,
    credentials_of,
    has_token,
    public_credentials,
)

pytestmark = [pytest.mark.pypy, pytest.mark.slow, needs.signals]

NAMES = ["visits-0", "visits-1", "visits-2"]
CONFIG = RaftConfig(election_timeout_min=0.5, election_timeout_max=1.0, heartbeat_interval=0.05)


@pytest.fixture
def site(certified, reserve_port):
    """The addresses of three members, and the public address of the first."""
    members = {name: f"localhost:{reserve_port()}" for name in NAMES}
    return SimpleNamespace(folder=certified, members=members, public=f"localhost:{reserve_port()}", consensus={})


def member(site, name=NAMES[0], *, size=1, wrap=lambda notebook: ServerApp([notebook], guard=has_token), **options):
    lines = Lines()

    def services(consensus):
        site.consensus[name] = consensus
        return wrap(Notebook(consensus, lines))

    return RaftApp(
        name,
        {name: site.members[name] for name in NAMES[:size]},
        folder=site.folder / f"{name}.raft",
        machines={"lines": lines},
        services=services,
        credentials=credentials_of(name, site.folder),
        config=CONFIG,
        **{"public_address": site.public, "public_ssl": public_credentials(site.folder)} | options,
    )


def laptop(site, **options):
    return Channel(site.public, ssl=PemCredentials(roots=(site.folder / "ca.crt").read_bytes()), **options)


async def await_health(site, status=ServingStatus.SERVING):
    while True:
        with suppress(OrbitError):
            async with laptop(site) as channel:
                if await HealthClient(channel).check("test.Notebook") is status:
                    return
        await asyncio.sleep(0.05)


@asynccontextmanager
async def serving(site, app, status=ServingStatus.SERVING):
    async with asyncio.TaskGroup() as group:
        task = group.create_task(app.serve(site.members[app.name]))
        await await_health(site, status)
        yield task
        task.cancel()


@asynccontextmanager
async def running(site, *options):
    tls = ["--certificate", "visits-0.crt", "--key", "visits-0.key", "--roots", "ca.crt"]
    address = site.members[NAMES[0]]
    port = address.rpartition(":")[2]
    command = [sys.executable, "-m", "orbit_lite", "run", "notebook:member", "--grpc-port", port, *tls, *options]
    variables = {**os.environ, "NAME": NAMES[0], "MEMBERS": json.dumps({NAMES[0]: address}), "PUBLIC": site.public}
    with subprocess.Popen(command, cwd=site.folder, env=variables, stdout=subprocess.DEVNULL) as process:  # noqa: ASYNC220
        try:
            await await_health(site)
            yield
        finally:
            process.kill()


@pytest.mark.parametrize("way", ["serve", "run", "run with HTTP"])
async def test_it_serves_the_users_methods_to_a_token_and_nothing_of_the_cluster(site, way):
    options = ("--http-port", "0") if way == "run with HTTP" else ()
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(serving(site, member(site)) if way == "serve" else running(site, *options))
        stranger = await stack.enter_async_context(laptop(site))
        owner = await stack.enter_async_context(laptop(site, metadata=TOKEN))
        admin = credentials_of("admin", site.folder)
        inside = await stack.enter_async_context(Channel(site.members[NAMES[0]], ssl=admin, metadata=TOKEN))
        outside = await stack.enter_async_context(Channel(site.public, ssl=admin, metadata=TOKEN))

        await owner.unary_unary(WRITE, b"a", bytes)
        with pytest.raises(PermissionDenied):
            await stranger.unary_unary(WRITE, b"b", bytes)
        assert await inside.unary_unary(READ, b"", bytes) == b"a"

        with pytest.raises(PermissionDenied):
            await ReflectionClient(stranger).list_services()
        listed = await ReflectionClient(owner).list_services()
        assert [name for name in listed if not name.startswith("grpc.")] == ["test.Notebook"]

        await RaftAdminClient(inside).status()  # the first address has now seen these headers
        with pytest.raises(Unimplemented):
            await RaftAdminClient(outside).status()
        names = [name for name in await ReflectionClient(inside).list_services() if is_of_node(f"/{name}")]
        pool = await ReflectionClient(inside).pool_for(*names)
        paths = [method.path for name in names for method in pool.service(name).methods]
        assert "/orbit.lite.RaftPeer/Identify" in paths
        for path in paths:
            with pytest.raises(Unimplemented):
                await outside.unary_unary(path, b"", bytes)


async def test_run_without_reflection_has_none_there(site):
    async with running(site, "--no-reflection"), laptop(site, metadata=TOKEN) as channel:
        with pytest.raises(Unimplemented):
            await ReflectionClient(channel).list_services()


@pytest.mark.parametrize("is_open", [False, "no"])
async def test_without_a_guard_the_member_does_not_start(site, is_open):
    with pytest.raises(ConfigurationError, match="public_is_open=True"):
        await member(site, wrap=lambda notebook: [notebook], public_is_open=is_open).serve(site.members[NAMES[0]])
    assert not site.consensus[NAMES[0]].is_running


def test_it_needs_tls(site):
    with pytest.raises(ConfigurationError, match="needs public_ssl"):
        member(site, public_ssl=None)


async def test_an_address_that_is_open_to_all_still_has_no_service_of_a_node(site):
    app = member(site, wrap=lambda notebook: [notebook, OrbitHealthService(HealthState())], public_is_open=True)
    async with serving(site, app), laptop(site) as channel:
        await channel.unary_unary(WRITE, b"a", bytes)
        assert not [name for name in await ReflectionClient(channel).list_services() if name.startswith("orbit.")]
        with pytest.raises(Unimplemented):
            await channel.unary_unary("/orbit.shared.HealthService/Check", b"", bytes)


async def test_an_address_that_is_taken_ends_the_member(site):
    async with Server([]) as other:
        await other.start(site.public)
        with pytest.raises(IoError):
            await member(site).serve(site.members[NAMES[0]])
    assert not site.consensus[NAMES[0]].is_running


async def test_its_certificate_is_watched(site):
    is_watched = asyncio.Event()

    class Watched(ClusterCredentials):
        async def watch(self):
            is_watched.set()
            await super().watch()

    files = CredentialFiles(
        certificate=site.folder / "visits-4.crt", key=site.folder / "visits-4.key", roots=site.folder / "ca.crt"
    )
    async with serving(site, member(site, public_ssl=Watched(files, "visits", require_client_certificate=False))):
        assert is_watched.is_set()


async def test_an_error_of_raft_tells_a_caller_there_no_address(site, caplog):
    class Impatient(Notebook):
        async def write(self, line):
            self._consensus = SimpleNamespace(
                propose=lambda *given: site.consensus[NAMES[0]].propose(*given, timeout=1)
            )
            return await super().write(line)

    app = member(site, size=2, wrap=lambda _: ServerApp([Impatient(None, None)], guard=has_token))
    web = credentials_of("web", site.folder)
    port = site.members[NAMES[1]].rpartition(":")[2]
    async with (
        serving(site, app, ServingStatus.NOT_SERVING),
        laptop(site) as outside,
        Channel(site.members[NAMES[0]], ssl=web) as inside,
    ):
        with pytest.raises(NotLeader) as concealed:
            await outside.unary_unary(WRITE, b"a", bytes, metadata=TOKEN)
        assert any(port in record.getMessage() for record in caplog.records if WRITE in record.getMessage())
        with pytest.raises(NotLeader, match=port):
            await inside.unary_unary(WRITE, b"a", bytes, metadata=TOKEN)

    assert port not in f"{concealed.value.message} {concealed.value.metadata}"
    assert concealed.value.executed is Executed.NO


@pytest.mark.parametrize("leader", [NAMES[0], NAMES[1]], ids=["leader", "follower"])
async def test_a_drain_closes_it_and_lets_its_write_finish(site, leader):
    has_arrived, may_go = asyncio.Event(), asyncio.Event()

    async def hold(call):
        has_arrived.set()
        await may_go.wait()
        return True

    async with AsyncExitStack() as stack:
        for name in NAMES[1:]:
            other = member(site, name, size=3)
            server = await stack.enter_async_context(Server(await stack.enter_async_context(other)))
            await server.start(site.members[name], ssl=other.credentials)
        app = member(site, size=3, wrap=lambda notebook: ServerApp([notebook], guard=hold))
        served = await stack.enter_async_context(serving(site, app))
        await site.consensus[leader].propose("lines", b"a")
        await site.consensus[site.consensus[leader].get_leader().key].transfer_leadership(NodeId(leader))
        channel = await stack.enter_async_context(laptop(site))
        write = asyncio.create_task(channel.unary_unary(WRITE, b"b", bytes))
        await has_arrived.wait()

        signal.raise_signal(signal.SIGTERM)
        with suppress(OrbitError):
            while True:  # until the port has closed
                async with laptop(site) as late:
                    await HealthClient(late).check("")
        assert not served.done()
        may_go.set()
        await write
        await served
        async with Channel(site.members[NAMES[2]], ssl=credentials_of("web", site.folder)) as inside:
            assert await inside.unary_unary(READ, b"", bytes, metadata=TOKEN) == b"a b"

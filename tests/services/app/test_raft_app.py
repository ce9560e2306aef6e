"""What a `RaftApp` serves, and to whom."""

import asyncio
import json
import os
import signal
import ssl
import subprocess
import sys
import urllib.error
import urllib.request
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace

import pytest
from grpclib.const import Cardinality, Handler
from grpclib.events import RecvRequest, listen

from orbit_lite import Channel, NodeId, OrbitError, RaftApp, RaftConfig, ServingStatus
from orbit_lite.cli.runner.loading import make_app
from orbit_lite.errors import ConfigurationError, InternalError, Status
from orbit_lite.rpc import Server, ServerApp, ServerConfig
from orbit_lite.services import GrpcHealthService, HealthClient, RaftAdminClient, ReflectionClient, reflection_services
from orbit_lite.testing import check_services
from tests import needs
from tests.helpers.loopback import connected_to, listening
from tests.services.app.notebook import READ, TOKEN, WRITE, Lines, Notebook, credentials_of, has_token

NAMES = ["visits-0", "visits-1"]
CONFIG = RaftConfig(election_timeout_min=0.3, election_timeout_max=0.6, heartbeat_interval=0.05)


SHOUT = "/test.Shouting/shout"


class Shouting:
    async def shout(self, text):
        return text.upper()

    def __mapping__(self):
        return {SHOUT: Handler(lambda call: call.answer_with(self.shout), Cardinality.UNARY_UNARY, bytes, bytes)}


def app_of(folder, name=NAMES[0], members=None, wrap=lambda service: ServerApp([service], guard=has_token), **options):
    lines = Lines()
    return RaftApp(
        name,
        members or {name: "localhost:1"},
        folder=folder / f"{name}.raft",
        machines={"lines": lines},
        services=lambda consensus: wrap(Notebook(consensus, lines)),
        config=CONFIG,
        **{"credentials": credentials_of(name, folder)} | options,
    )


@asynccontextmanager
async def served(app, address):
    async with app as server_app, Server(server_app) as server:
        await server.start(address, ssl=app.credentials)
        yield


async def until_health(channel, status, service=""):
    while True:
        with suppress(OrbitError):
            if await HealthClient(channel).check(service) is status:
                return
        await asyncio.sleep(0.05)


async def status_of(call):
    try:
        await call
    except OrbitError as error:
        return error.code
    return Status.OK


def get(url, context=None, **options):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
    try:
        with opener.open(urllib.request.Request(url, **options), timeout=60) as reply:  # noqa: S310
            return reply.status, reply.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()


@pytest.mark.slow
async def test_the_users_checks_see_only_the_users_calls_and_health_follows_the_quorum(certified, reserve_port):
    members = {name: f"127.0.0.1:{reserve_port()}" for name in NAMES}
    seen = {"guard": set(), "interceptor": set(), "listener": set()}

    def guard(call):
        seen["guard"].add(call.method.path)
        return has_token(call)

    @asynccontextmanager
    async def interceptor(call):
        seen["interceptor"].add(call.method.path)
        yield

    async def listener(event):
        seen["listener"].add(event.method_name)

    def wrap(service):
        app = ServerApp([service], guard=guard, interceptors=[interceptor])
        listen(app, RecvRequest, listener)
        return app

    first, second = (served(app_of(certified, name, members, wrap), members[name]) for name in NAMES)
    async with first, Channel(members[NAMES[0]], ssl=credentials_of("web", certified)) as channel:
        assert await HealthClient(channel).check("") is ServingStatus.NOT_SERVING
        async with second:
            await until_health(channel, ServingStatus.SERVING, "test.Notebook")
            assert await status_of(channel.unary_unary(WRITE, b"a", bytes)) is Status.PERMISSION_DENIED
            await channel.unary_unary(WRITE, b"b", bytes, metadata=TOKEN)
            assert await channel.unary_unary(READ, b"", bytes, metadata=TOKEN) == b"b"
        await until_health(channel, ServingStatus.NOT_SERVING)

    assert list(seen.values()) == [{WRITE, READ}] * 3


@pytest.mark.slow
@pytest.mark.parametrize(
    ("caller", "status"),
    [("admin", Status.OK), ("web", Status.PERMISSION_DENIED), ("visits-1", Status.PERMISSION_DENIED)],
)
async def test_only_an_operator_administers(certified, reserve_port, caller, status):
    address = f"127.0.0.1:{reserve_port()}"
    async with served(app_of(certified), address), Channel(address, ssl=credentials_of(caller, certified)) as channel:
        assert await status_of(RaftAdminClient(channel).status()) is status
        assert await status_of(RaftAdminClient(channel).snapshot()) is status


@pytest.mark.slow
async def test_a_server_without_the_credentials_serves_neither_raft_nor_administration(certified):
    async with (
        app_of(certified) as server_app,
        listening(Server(server_app)) as server,
        Channel(server.addresses[0]) as channel,
    ):
        identify = channel.unary_unary("/orbit.lite.RaftPeer/Identify", b"", bytes)
        assert await status_of(identify) is Status.UNAUTHENTICATED
        assert await status_of(RaftAdminClient(channel).snapshot()) is Status.PERMISSION_DENIED


async def test_a_member_without_credentials_takes_a_list_and_local_operators(tmp_path, reserve_port):
    address = f"127.0.0.1:{reserve_port()}"
    app = app_of(tmp_path, wrap=lambda service: [service], credentials=None)
    async with served(app, address), Channel(address) as channel:
        await channel.unary_unary(WRITE, b"a", bytes)
        assert (await RaftAdminClient(channel).status()).leader == NodeId(NAMES[0])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "text"),
    [
        (lambda folder: {"credentials": credentials_of("visits-1", folder)}, "needs one for visits-0"),
        (lambda folder: {"credentials": credentials_of("nobody", folder)}, "nobody.crt"),
        (lambda _: {"services": lambda _: ServerApp([], config=ServerConfig(max_message_size=1000))}, "4 MiB"),
    ],
)
async def test_a_mistake_is_refused_at_the_start(certified, change, text):
    with pytest.raises(ConfigurationError, match=text):
        async with replace(app_of(certified), **change(certified)):
            pass


async def test_run_takes_the_object_itself_but_nothing_beside_it(tmp_path):
    async with AsyncExitStack() as cleanup:
        app = await make_app({"shop:app": app_of(tmp_path, credentials=None)}, cleanup)
        assert isinstance(app.services[0], Notebook)
    async with AsyncExitStack() as cleanup:
        with pytest.raises(ConfigurationError, match="served alone"):  # the app's guard would not cover the other
            await make_app({"shop:app": app_of(tmp_path, credentials=None), "shop:more": GrpcHealthService}, cleanup)


@pytest.mark.slow
@needs.signals
async def test_serve_has_probes_reflection_and_metrics_and_lets_a_write_finish_at_sigterm(certified, reserve_port):
    address, metrics = (f"127.0.0.1:{reserve_port()}" for _ in range(2))
    has_arrived, may_go = asyncio.Event(), asyncio.Event()

    async def hold(call) -> bool:
        has_arrived.set()
        await may_go.wait()
        return True

    app = app_of(certified, wrap=lambda service: ServerApp([service], guard=hold))
    serving = asyncio.create_task(app.serve(address, metrics=metrics))
    async with Channel(address) as probe, Channel(address, ssl=credentials_of("web", certified)) as channel:
        await until_health(probe, ServingStatus.SERVING)
        assert await status_of(probe.unary_unary(WRITE, b"a", bytes)) is Status.UNAUTHENTICATED
        assert "test.Notebook" in await ReflectionClient(channel).list_services()
        _, text = await asyncio.to_thread(get, f"http://{metrics}/metrics")
        assert "orbit_raft_is_leader 1" in text
        assert "orbit_server_connections" in text
        assert (await asyncio.to_thread(get, f"http://{metrics}/"))[0] == 404

        write = asyncio.create_task(channel.unary_unary(WRITE, b"a", bytes))
        await has_arrived.wait()
        signal.raise_signal(signal.SIGTERM)
        await asyncio.sleep(0.1)
        assert not serving.done()
        may_go.set()
        await write
    await serving


@needs.signals
async def test_serve_raises_the_error_with_which_consensus_has_failed(tmp_path, reserve_port):
    address = f"127.0.0.1:{reserve_port()}"
    serving = asyncio.create_task(app_of(tmp_path, credentials=None).serve(address))
    async with Channel(address) as channel:
        await until_health(channel, ServingStatus.SERVING)
        assert await status_of(channel.unary_unary(WRITE, b"poison", bytes, metadata=TOKEN)) is not Status.OK

    with pytest.raises(InternalError, match="a defect"):
        await serving


def run_command(folder, *options):
    command = [sys.executable, "-m", "orbit_lite", "run", "notebook:member", "--grpc-port", "0", "--json", *options]
    variables = {**os.environ, "NAME": NAMES[0], "MEMBERS": json.dumps({NAMES[0]: "localhost:1"})}
    return subprocess.Popen(
        command, cwd=folder, env=variables, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    )


TLS = ["--certificate", "visits-0.crt", "--key", "visits-0.key", "--roots", "ca.crt"]


@pytest.mark.slow
@pytest.mark.parametrize("options", [[], TLS[:4]])
def test_run_refuses_less_tls_than_the_member_has(certified, options):
    with run_command(certified, *options) as process:
        output = "".join(process.communicate())

    assert process.returncode != 0
    assert " ".join(TLS) in output


@pytest.mark.slow
async def test_run_serves_metrics_and_only_the_users_services_by_http_and_ends_when_consensus_fails(certified):
    context = ssl.create_default_context(cafile=certified / "ca.crt")
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.load_cert_chain(certified / "admin.crt", certified / "admin.key")
    with run_command(certified, *TLS, "--http-port", "0") as process:
        try:
            ready = json.loads(await asyncio.to_thread(process.stdout.readline))
            url = ready["http_url"].replace("127.0.0.1", "localhost")

            async def post(path, data, headers):
                headers = {"content-type": "application/proto"} | headers
                return (await asyncio.to_thread(get, url + path, context, data=data, headers=headers))[0]

            assert await post(WRITE, b"a", TOKEN) == 200
            assert await post(WRITE, b"a", {}) == 403
            assert await post("/orbit.lite.RaftPeer/Identify", b"", TOKEN) == 404
            assert await post("/orbit.lite.RaftAdmin/TakeSnapshot", b"", TOKEN) == 404
            assert "orbit_raft_is_leader 1" in (await asyncio.to_thread(get, f"{url}/metrics", context))[1]

            await post(WRITE, b"poison", TOKEN)
            _, errors = await asyncio.to_thread(process.communicate)
        finally:
            process.kill()

    assert process.returncode != 0
    assert "a defect" in errors


@pytest.mark.slow
async def test_the_http_port_refuses_a_certificate_that_the_member_has_revoked(certified):
    context = ssl.create_default_context(cafile=certified / "ca.crt")
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.load_cert_chain(certified / "web.crt", certified / "web.key")
    command = ["openssl", "x509", "-noout", "-serial", "-in", certified / "web.crt"]
    serial = await asyncio.to_thread(subprocess.check_output, command, text=True)
    revocation = certified / f"{serial.strip().removeprefix('serial=')}.revoked"
    with run_command(certified, *TLS, "--http-port", "0") as process:
        try:
            ready = json.loads(await asyncio.to_thread(process.stdout.readline))
            url = ready["http_url"].replace("127.0.0.1", "localhost")

            def post(path, data):
                return get(url + path, context, data=data, headers={"content-type": "application/proto"} | TOKEN)

            assert post(WRITE, b"a") == (200, "")
            revocation.touch()
            assert post(WRITE, b"b") == (401, "the certificate is revoked")
            revocation.unlink()
            assert post(READ, b"") == (200, "a")
        finally:
            process.kill()


async def test_a_service_that_is_added_later_has_the_guard(tmp_path):
    async with app_of(tmp_path, credentials=None) as app:
        added = [Shouting(), *reflection_services([])]
        async with connected_to(Server(replace(app, services=[*app.services, *added]))) as channel:
            assert await status_of(channel.unary_unary(SHOUT, b"a", bytes)) is Status.PERMISSION_DENIED
            assert await status_of(ReflectionClient(channel).list_services()) is Status.PERMISSION_DENIED
            assert await channel.unary_unary(SHOUT, b"a", bytes, metadata=TOKEN) == b"A"


@pytest.mark.parametrize("is_listed", [False, True])
async def test_check_services_calls_only_the_users_services(tmp_path, is_listed):
    async with app_of(tmp_path, credentials=None) as app:
        services = [service for service in app.services if not isinstance(service, GrpcHealthService)]

        with pytest.raises(ConfigurationError, match=r"no method is left to check"):
            await check_services(services if is_listed else app, skip=["test.Notebook"], examples=0)

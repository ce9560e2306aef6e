"""`call` reaches a server with TLS, without reflection or over gRPC-Web, and shows all that it answers."""

import asyncio
import io
import json
import re
from functools import partial
from importlib.resources import files
from types import SimpleNamespace

import pytest
from grpclib.const import Cardinality, Handler

from orbit_lite.cli.develop.call import call
from orbit_lite.cli.runner.tls import load_credentials
from orbit_lite.errors import AddressableNotFound, ClusterError, DrainingError
from orbit_lite.rpc import (
    AsgiServer,
    InvalidArgument,
    PermissionDenied,
    Server,
    ServerConfig,
    StatusDetail,
    Unauthenticated,
)
from orbit_lite.services import GrpcHealthService, reflection_services
from orbit_proto.grpc.health.v1 import HealthCheckRequest
from orbit_proto.orbit.shared import MessageProto
from tests import needs
from tests.rpc.web.hosting import hosted

CHECK, STREAM = "grpc.health.v1.Health/Check", "orbit.shared.ConnectionService/OpenStream"
DESCRIPTORS = ("--descriptors", str(files("orbit_proto") / "descriptors.binpb"))


class Echo:
    def __init__(self, error=None):
        self.error = error
        self.calls = 0

    async def echo(self, call):
        self.calls += 1
        if self.error is not None:
            raise self.error
        async for message in call:
            await call.send_message(message)

    def __mapping__(self):
        return {f"/{STREAM}": Handler(self.echo, Cardinality.STREAM_STREAM, MessageProto, MessageProto)}


@pytest.fixture
def ask(orbit):
    async def ask(services, *arguments, host="localhost", ssl=None, reflection=True, config=None):
        async with Server([*services, *reflection_services(services) * reflection], config=config) as server:
            await server.start("127.0.0.1", 0, ssl=ssl)
            told = await asyncio.to_thread(orbit, "call", f"{host}:{server.port}", *map(str, arguments))
        options = {name for parameter in call.params for name in parameter.opts} | {"--help"}
        assert options.issuperset(re.findall(r"--[a-z-]+", told.err.partition("hint")[2]))
        return told

    return ask


async def test_tls_needs_the_servers_ca_and_its_host_name(ask, authority):
    own = authority.issue()
    services, ssl = [GrpcHealthService()], load_credentials(own.certificate, own.key, None)
    assert (await ask(services, CHECK, "--roots", own.roots, ssl=ssl)).document == {"status": "SERVING"}
    assert "--roots names" in (await ask(services, CHECK, ssl=ssl, host="https://localhost")).err
    assert (await ask(services, CHECK, "--roots", own.roots, ssl=ssl, host="127.0.0.1")).status == 1


async def test_mutual_tls_needs_a_certificate(ask, authority, monkeypatch):
    own, client = authority.issue(), authority.issue(dns="")
    services, ssl = [GrpcHealthService()], load_credentials(own.certificate, own.key, own.roots)
    pair = "--certificate", client.certificate, "--key", client.key
    assert (await ask(services, CHECK, *pair, "--roots", own.roots, ssl=ssl)).status == 0
    assert "--certificate and --key" in (await ask(services, CHECK, "--roots", own.roots, ssl=ssl)).err
    assert (await ask(services, CHECK, *pair, ssl=ssl)).status == 1
    monkeypatch.setenv("SSL_CERT_FILE", str(own.roots))
    assert (await ask(services, CHECK, *pair, ssl=ssl)).status == 0
    assert "cannot be used" in (await ask(services, CHECK, *pair[:2], ssl=ssl)).err


@pytest.mark.parametrize("trust", ["roots", "mutual", "system"])
async def test_authority_names_a_certificate_that_is_for_another_host(ask, authority, monkeypatch, trust):
    own, client = authority.issue(dns="api.shop.test"), authority.issue(dns="")
    services, ssl = [GrpcHealthService()], load_credentials(own.certificate, own.key, None)
    options = [] if trust == "system" else ["--roots", own.roots]
    options += ["--certificate", client.certificate, "--key", client.key] * (trust == "mutual")
    monkeypatch.setenv("SSL_CERT_FILE", str(own.roots))
    check = partial(ask, services, CHECK, *options, ssl=ssl, host="https://127.0.0.1")
    assert "--authority" in (await check()).err
    assert (await check("--authority", "api.shop.test")).document == {"status": "SERVING"}
    assert "not valid for 'other.shop.test'" in (await check("--authority", "other.shop.test")).err
    assert (await check("--authority", "https://api.shop.test/")).status == 2


async def test_a_client_certificate_from_another_ca_is_told_what_to_do(ask, authority, new_authority, tmp_path):
    own, client = authority.issue(), new_authority("clients").issue(dns="")
    (both := tmp_path / "both.crt").write_bytes(own.roots.read_bytes() + b"\n" + client.roots.read_bytes())
    services, ssl = [GrpcHealthService()], load_credentials(own.certificate, own.key, both)
    check = partial(ask, services, CHECK, "--certificate", client.certificate, "--key", client.key, ssl=ssl)
    assert "both CAs" in (await check("--roots", own.roots)).err
    assert (await check("--roots", both)).status == 0


@pytest.mark.parametrize(
    "arguments",
    [["localhost:1", "--plaintext", "--roots"], ["http://localhost:1", "--certificate"], ["localhost:1", "--key"]],
)
def test_options_for_tls_are_never_ignored(orbit, arguments):
    assert orbit("call", *arguments, __file__, "list").status == 2


async def test_a_stream_of_requests_is_json_lines(ask, monkeypatch):
    lines = [json.dumps({"messageId": str(number)}) for number in range(1, 2000)]
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO("\r\n\r\n".join(lines).encode())))
    told = await ask([Echo()], STREAM, "-d", "@-")
    assert (told.status, told.out.splitlines()) == (0, lines)
    told = await ask([Echo()], STREAM)
    assert (told.status, told.out) == (0, "")


@pytest.mark.parametrize("line", ["{", '{"mesageId": 2}'])
async def test_a_bad_line_is_named_and_nothing_is_sent(ask, line):
    told = await ask([echo := Echo()], STREAM, "-d", f'{{"messageId": 1}}\n{line}')
    assert (told.status, echo.calls) == (1, 0)
    assert "line 2 of --data" in told.err


@pytest.mark.slow
async def test_only_the_servers_limit_on_size_counts(ask):
    request = json.dumps({"content": {"error": {"description": "x" * (17 << 20)}}})
    told = await ask([Echo()], STREAM, "-d", request, config=ServerConfig(max_message_size=20 << 20))
    assert (told.status, len(told.out.strip())) == (0, len(request))
    assert "RESOURCE_EXHAUSTED" in (await ask([Echo()], STREAM, "-d", request)).err


@pytest.mark.slow
async def test_a_file_above_the_limit_of_a_message_is_refused_before_the_call(ask, tmp_path):
    echo, file = Echo(), tmp_path / "requests"
    file.write_bytes(b"{}".ljust(16 << 20))
    assert (await ask([echo], STREAM, "-d", f"@{file}")).status == 0
    file.write_bytes(b"{}".ljust((16 << 20) + 1))
    told = await ask([echo], STREAM, "-d", f"@{file}")
    assert (told.status, echo.calls) == (1, 1)
    assert "is larger than the limit of 16,777,216 bytes; pipe it to @- instead" in told.err


async def test_an_endless_pipe_is_refused(ask, monkeypatch):
    endless = SimpleNamespace(read=lambda size: b" " * size)
    monkeypatch.setattr("sys.stdin", SimpleNamespace(buffer=endless))
    monkeypatch.setattr("orbit_lite.cli.develop.call._MOST_PIPED_BYTES", 1 << 20)
    told = await ask([Echo()], STREAM, "-d", "@-")
    assert "'stdin' is larger than the limit of 1,048,576 bytes" in told.err
    assert "pipe it" not in told.err


async def test_descriptors_replace_reflection(ask, orbit):
    assert "pass --descriptors" in (await ask([GrpcHealthService()], CHECK, reflection=False)).err
    assert (await ask([GrpcHealthService()], CHECK, *DESCRIPTORS, reflection=False)).document == {"status": "SERVING"}
    assert CHECK in (await ask([], "list", "grpc.health.v1.Health", *DESCRIPTORS, reflection=False)).out
    assert "is no descriptor set" in (await ask([], "list", "--descriptors", __file__)).err


async def test_with_descriptors_it_calls_over_grpc_web(orbit):
    async with hosted(AsgiServer([GrpcHealthService()])) as host:
        told = await asyncio.to_thread(orbit, "call", host.url, CHECK, *DESCRIPTORS)
    assert told.document == {"status": "SERVING"}


@pytest.mark.parametrize("source", [(), DESCRIPTORS], ids=["reflection", "descriptors"])
async def test_the_details_of_an_error_are_shown(ask, source):
    details = [HealthCheckRequest("shop"), StatusDetail("example.com/no.Such", b"\x01")]
    services = [Echo(InvalidArgument("no", details=details)), GrpcHealthService()]
    expected = [
        {"@type": "type.googleapis.com/grpc.health.v1.HealthCheckRequest", "service": "shop"},
        {"@type": "example.com/no.Such", "@base64": "AQ=="},
    ]
    told = await ask(services, STREAM, *source)
    assert told.err.splitlines()[1:3] == [f"detail: {json.dumps(detail)}" for detail in expected]
    assert json.loads((await ask(services, STREAM, "--json", *source)).err)["error"]["details"] == expected


@pytest.mark.parametrize("kind", [AddressableNotFound, ClusterError, DrainingError])
async def test_no_hint_names_an_option_of_another_command(ask, kind):
    assert "hint: " in (await ask([Echo(kind("no"))], STREAM)).err


@pytest.mark.parametrize("refusal", [PermissionDenied, Unauthenticated])
async def test_the_hint_for_a_refusal_names_the_options_for_a_token_and_a_certificate(ask, refusal):
    told = await ask([Echo(refusal("no"))], STREAM, *DESCRIPTORS)
    assert re.search(r"hint: .*--header.*--certificate", told.err)


@needs.unix_sockets
@pytest.mark.parametrize("form", ["unix:s", "unix:{}/s", "unix://{}/s"])
async def test_call_describe_and_health_reach_a_unix_socket(form, orbit, tmp_path_factory, monkeypatch):
    folder = tmp_path_factory.mktemp("unix")
    monkeypatch.chdir(folder)
    address = form.format(folder)
    services = [GrpcHealthService()]
    async with Server([*services, *reflection_services(services)]) as server:
        await server.start(address)
        for arguments, expected in [
            (("call", address, CHECK), "SERVING"),
            (("call", address, "describe", "grpc.health.v1.Health"), "rpc Check"),
            (("health", address), "SERVING"),
            (("health", "--endpoint", address), "SERVING"),
        ]:
            told = await asyncio.to_thread(orbit, *arguments)
            assert (told.status, told.err) == (0, "")
            assert expected in told.out

"""Each client calls `AsgiServer` under uvicorn, under hypercorn, and behind nginx. The page has another origin."""

import asyncio
import json
import runpy
import shutil
import subprocess
from functools import partial
from textwrap import dedent

import pytest

from orbit_lite.rpc import Status
from tests.interop.nginx import NGINX, running_nginx
from tests.interop.web.programs import HERE, prepare_pyodide, run_python, serving

IN_BROWSER = ["connect-json", "connect-binary", "connect-grpc-web", "google-text", "google-binary", "pyodide"]
CLIENTS = [*IN_BROWSER, "cpython"]
PLAIN_PROXY = "server { listen 127.0.0.1:50051; location /rpc/ { proxy_pass http://127.0.0.1:50052; } }"
TEXT = "100% grüner Tee ☕"

each_client = pytest.mark.parametrize("client", CLIENTS)
# Google's client streams only in base64.
each_streaming_client = pytest.mark.parametrize("client", [name for name in CLIENTS if name != "google-binary"])


@pytest.fixture(scope="module")
def folder(tmp_path_factory, node_modules, wheels):
    """Build the page, and the classes for both languages."""
    folder = tmp_path_factory.mktemp("page")
    for name in ("application.py", "caller.py", "callers.js"):
        shutil.copy(HERE / name, folder)
    (folder / "node_modules").symlink_to(node_modules)
    (folder / "index.html").write_text('<!doctype html><script src="bundle.js"></script>', encoding="utf-8")
    prepare_pyodide(folder, wheels)
    plugin = "--plugin=node_modules/.bin/protoc-gen-es"
    run_python(folder, "-m", "grpc_tools.protoc", plugin, "-I", HERE, "--es_out=.", "probe.proto")
    bundle = [node_modules / ".bin/esbuild", "callers.js", "--bundle", "--outfile=bundle.js"]
    subprocess.run(bundle, cwd=folder, check=True)
    return folder


@pytest.fixture(scope="module")
def hypercorn(folder, origin):
    with serving("hypercorn", "application:app", folder, ORIGIN=origin) as port:
        yield port


@pytest.fixture(scope="module")
def nginx(uvicorn, tmp_path_factory):
    if NGINX is None:
        pytest.skip("nginx is not installed")
    with running_nginx(tmp_path_factory.mktemp("nginx"), PLAIN_PROXY, uvicorn) as port:
        yield port


@pytest.fixture(scope="module")
def server_for_another_origin(folder):
    with serving("uvicorn", "application:app", folder, ORIGIN="https://shop.example") as port:
        yield port


@pytest.fixture(scope="module")
def call_at(folder, browser, origin):
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(folder)
        call_here = runpy.run_path(folder / "caller.py")["call"]

    def call_at(port, client, method, action, text, *, timeout=150, cancels=False):
        url = f"http://127.0.0.1:{port}/rpc"
        call = {"url": url, "method": method, "action": action, "text": text, "timeout": timeout, "cancels": cancels}
        if client == "cpython":
            return asyncio.run(call_here(**call))
        return browser.run(f"callers['{client}']({json.dumps(call)})")

    return call_at


@pytest.fixture(params=["uvicorn", "hypercorn", "nginx"])
def call(request, call_at, client):
    return partial(call_at, request.getfixturevalue(request.param), client)


@each_client
@pytest.mark.parametrize("text", ["", TEXT, TEXT * 10_000], ids=["empty", "small", "large"])
def test_a_unary_call_carries_its_message_and_metadata_both_ways(call, text):
    assert call("Get", "echo", text) == {"replies": [text], "code": 0, "header": "hello", "trailer": "hello"}


@each_streaming_client
def test_a_stream_gives_its_replies_and_metadata(call):
    text = TEXT * 10_000
    assert call("Watch", "echo", text) == {"replies": ["first", text], "code": 0, "header": "hello", "trailer": "hello"}


@each_client
@pytest.mark.parametrize("text", [TEXT, "é" * 500], ids=["small", "large"])
def test_an_error_keeps_its_status_and_text(call, text):
    outcome = call("Get", "fail", text)
    assert (outcome["replies"], outcome["code"], outcome["message"]) == ([], Status.NOT_FOUND.value, text)


@each_streaming_client
def test_an_error_follows_the_replies_before_it(call):
    outcome = call("Watch", "fail", TEXT)
    assert (outcome["replies"], outcome["code"], outcome["message"]) == (["first"], Status.NOT_FOUND.value, TEXT)


@each_client
def test_a_call_ends_at_its_deadline(call):
    assert call("Get", "hang", "", timeout=0.1)["code"] == Status.DEADLINE_EXCEEDED.value


@each_streaming_client
def test_a_reply_arrives_while_its_stream_is_open_and_leaving_cancels_the_handler(call, request):
    assert call("Watch", "hang", request.node.name, timeout=3600, cancels=True)["replies"] == ["first"]
    assert call("Get", "await cancellation", request.node.name)["code"] == 0


@each_client
def test_a_request_over_the_limit_gets_the_status_of_the_server(call):
    assert call("Get", "echo", "x" * 700_000)["code"] == Status.RESOURCE_EXHAUSTED.value


@pytest.mark.parametrize("client", IN_BROWSER)
def test_a_page_of_an_unlisted_origin_reaches_no_handler(call_at, server_for_another_origin, client):
    assert call_at(server_for_another_origin, client, "Get", "record", client)["code"] != 0
    assert call_at(server_for_another_origin, "cpython", "Get", "record", client)["replies"] == ["1"]


def test_pyodide_names_cors_when_fetch_fails(call_at, server_for_another_origin):
    outcome = call_at(server_for_another_origin, "pyodide", "Get", "echo", "")
    assert outcome["code"] == Status.UNAVAILABLE.value
    assert "CORS" in outcome["message"]


@pytest.fixture
def in_pyodide(browser, uvicorn):
    """Run a program after caller.py and the lines below, and return its variable `result`."""
    prelude = f"""
        import asyncio
        from orbit_lite.rpc import BalancedChannel, ConnectionPool
        from probe_proto.probe import ProbeStub

        url = "grpc-web+http://127.0.0.1:{uvicorn}/rpc"
        sent = [("x-sent", "hello")]
        result = None
    """

    def run(program):
        source = dedent(prelude) + dedent(program) + "json.dumps(result)"
        return browser.run(f"python({json.dumps(source)})")

    return run


@pytest.mark.parametrize(
    "client", ["Channel.from_url(url, compression='gzip')", "ConnectionPool()", "BalancedChannel([url])"]
)
def test_each_kind_of_channel_makes_concurrent_calls_in_pyodide(in_pyodide, client):
    texts = in_pyodide(f"""
        async with {client} as client:
            stub = ProbeStub(client.channel(url) if isinstance(client, ConnectionPool) else client, metadata=sent)
            replies = await asyncio.gather(*(stub.get(Request(text=str(number) * 2000)) for number in range(20)))
        result = [reply.text for reply in replies]
    """)
    assert texts == [str(number) * 2000 for number in range(20)]


def test_pyodide_runs_the_small_wheel_with_the_dependencies_that_pip_has_chosen(in_pyodide, wheels):
    installed = in_pyodide("""
        from importlib.metadata import distributions
        result = {package.name.replace("-", "_"): package.version for package in distributions()}
    """)
    assert installed.pop("orbit_lite").endswith("+network")
    assert installed == dict(wheel.name.split("-")[:2] for wheel in wheels.iterdir())


def test_a_slow_reader_in_pyodide_gets_all_of_a_large_stream(in_pyodide):
    sizes = in_pyodide("""
        result = []
        async with Channel.from_url(url, metadata=sent) as channel:
            async for reply in ProbeStub(channel).watch(Request(action="flood", text="x" * 200_000)):
                result.append(len(reply.text))
                await asyncio.sleep(0.01)
    """)
    assert sizes == [5] + [200_000] * 99


def test_pyodide_gets_the_details_of_an_error_and_binary_metadata_that_fetch_has_joined(in_pyodide):
    result = in_pyodide("""
        async with Channel.from_url(url, metadata=[*sent, ("x-bin", b"a"), ("x-bin", b"bc")]) as channel:
            try:
                await ProbeStub(channel).get(Request(action="fail with details", text="tea"))
            except OrbitError as error:
                result = [Reply().parse(error.details[0].value).text]
                result += [value.decode() for name, value in error.metadata if name == "x-bin"]
    """)
    assert result == ["tea", "a", "bc"]


def test_pyodide_follows_no_redirect_and_says_so(in_pyodide):
    text = in_pyodide("""
        async with Channel.from_url(url.replace("/rpc", "/moved"), metadata=sent) as channel:
            try:
                await ProbeStub(channel).get(Request())
            except OrbitError as error:
                result = str(error)
    """)
    assert "redirect" in text


def test_an_https_address_reaches_fetch_although_pyodide_has_no_tls(in_pyodide):
    text = in_pyodide("""
        async with Channel.from_url(url.replace("http:", "https:")) as channel:
            try:
                await ProbeStub(channel).get(Request())
            except OrbitError as error:
                result = f"{type(error).__name__}: {error}"
    """)
    assert text.startswith("ConnectionLost: ")
    assert "Failed to fetch" in text  # this server has no TLS


def test_pyodide_refuses_a_proxy_which_fetch_would_ignore(in_pyodide):
    name = in_pyodide("""
        try:
            async with Channel.from_url(url, proxy=url.removeprefix("grpc-web+").removesuffix("/rpc")) as channel:
                await channel.connect()
        except Exception as error:
            result = type(error).__name__
    """)
    assert name == "ConfigurationError"


def test_a_native_address_in_pyodide_says_which_address_to_use(in_pyodide):
    text = in_pyodide("""
        try:
            async with Channel.from_url(url.removeprefix("grpc-web+").removesuffix("/rpc")) as channel:
                await ProbeStub(channel).get(Request())
        except OrbitError as error:
            result = str(error)
    """)
    assert "grpc-web+http" in text

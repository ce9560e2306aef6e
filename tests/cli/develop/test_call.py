"""call: any server that has reflection, JSON in and out."""

from __future__ import annotations

import asyncio
import io
import json
import re
from pathlib import Path
from typing import Any

import pytest

from orbit_lite.cli.develop.call import parse_header, read_data, split_method
from orbit_lite.errors import DrainingError, ParseError
from orbit_lite.rpc import AsgiServer, Server
from orbit_lite.services import reflection_services
from tests.cli.program import Orbit
from tests.helpers.loopback import listening
from tests.rpc.web.hosting import hosted

CHECK = "grpc.health.v1.Health/Check"


def test_services_and_methods_are_listed(orbit: Orbit, node: dict[str, Any]) -> None:
    services = orbit("call", node["url"], "list").out.split()
    assert {"grpc.health.v1.Health", "orbit.shared.ConnectionService", "orbit.lite.NodeAdmin"} <= set(services)
    assert orbit("call", node["url"], "list", "--json").document == services
    methods = orbit("call", node["url"], "list", "grpc.health.v1.Health").out.split()
    assert methods == [f"grpc.health.v1.Health/{method}" for method in ("Check", "List", "Watch")]


@pytest.mark.parametrize(
    ("symbol", "declaration"),
    [
        ("grpc.health.v1.Health", "service Health {"),
        (CHECK, "rpc Check("),
        ("grpc.health.v1.HealthCheckRequest", "message HealthCheckRequest {"),
        ("grpc.health.v1.HealthCheckResponse.ServingStatus", "enum ServingStatus {"),
    ],
)
def test_symbols_are_described(orbit: Orbit, node: dict[str, Any], symbol: str, declaration: str) -> None:
    assert declaration in orbit("call", node["url"], "describe", symbol).out
    assert declaration in orbit("call", node["url"], "describe", symbol, "--json").document[symbol]


@pytest.mark.parametrize("scheme", ["grpc-web+http://", ""])
async def test_a_port_for_plain_http_gets_only_advice_that_works(orbit, scheme):
    async with hosted(AsgiServer([])) as host:
        told = await asyncio.to_thread(orbit, "call", f"{scheme}127.0.0.1:{host.port}", CHECK)
    assert told.status == 1
    assert "port for native gRPC" in told.err
    assert "pass --descriptors, and begin the address with grpc-web+" in told.err


async def test_a_service_without_descriptors_is_not_taken_for_a_wrong_name(orbit):
    async with listening(Server(reflection_services(["shop.Shop"]))) as server:
        address = f"127.0.0.1:{server.port}"
        for arguments in ["shop.Shop/Buy"], ["list", "shop.Shop"], ["describe"]:
            told = await asyncio.to_thread(orbit, "call", address, *arguments)
            assert told.status == 1
            assert "has that service, but not its descriptors" in told.err
            assert "descriptors.binpb of its generated package: see docs/grpc/ship.md" in told.err
            assert "reflection_services must pass" in told.err
        assert "correct the name" in (await asyncio.to_thread(orbit, "call", address, "shop.Shopp/Buy")).err


@pytest.mark.parametrize(
    "command", [["call", "127.0.0.1:1", "list"], ["health", "127.0.0.1:1"], ["explain", "ORB-1101"]]
)
def test_nobody_is_told_to_start_a_node_for_a_server_that_is_down(orbit, command):
    told = orbit(*command)
    text = told.out + told.err
    assert "ORB-1101" in text
    assert "correct the address" in " ".join(text.split())
    assert not re.search(r"\bnode|orbit-lite serve", text)


async def test_the_hint_for_a_server_that_shuts_down_names_no_node(orbit):
    def refuse(call) -> bool:
        raise DrainingError("the server is shutting down")

    async with listening(Server(reflection_services([]), guard=refuse)) as server:
        told = await asyncio.to_thread(orbit, "call", f"127.0.0.1:{server.port}", "list")
    assert told.status == 1
    assert "hint: the server is shutting down; try again" in told.err


def test_without_a_symbol_all_services_are_described(orbit: Orbit, node: dict[str, Any]) -> None:
    told = orbit("call", node["url"], "describe").out
    assert told.count("\nservice ") + told.startswith("service ") == len(orbit("call", node["url"], "list").out.split())


@pytest.mark.parametrize("name", [CHECK, f"/{CHECK}", "grpc.health.v1.Health.Check"])
def test_a_unary_method_is_called(orbit: Orbit, node: dict[str, Any], name: str) -> None:
    told = orbit("call", node["url"], name)
    assert (told.status, told.document) == (0, {"status": "SERVING"})


def test_the_request_is_json_from_the_line_a_file_or_stdin(
    orbit: Orbit, node: dict[str, Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    request = json.dumps({"addressableType": "Nothing", "limit": 3})
    file = tmp_path / "request.json"
    file.write_text(request, encoding="utf-8")
    for data in (request, f"@{file}", "@-"):
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(request.encode())))
        assert orbit("call", node["url"], "orbit.lite.NodeAdmin/ListActors", "-d", data).document == {}


def test_each_message_of_a_stream_is_a_line(orbit: Orbit, node: dict[str, Any]) -> None:
    """A watch never ends, so the command prints what arrived and then reports the deadline."""
    for timeout in ("500ms", "2s", "10s"):  # on a busy machine, the time can end before the first message
        told = orbit("call", node["url"], "grpc.health.v1.Health/Watch", "--timeout", timeout)
        if told.out:
            break
    assert (told.status, told.out) == (1, '{"status": "SERVING"}\n')
    assert "DEADLINE_EXCEEDED" in told.err


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["no.such.Service/Method"], "no.such.Service"),
        (["grpc.health.v1.Health/Chekc"], "did you mean Check?"),
        (["nonsense"], "write package.Service/Method"),
        ([CHECK, "-d", '{"srevice": "x"}'], "srevice"),
        ([CHECK, "-d", '{"service": 7}'], "service"),
        ([CHECK, "-d", "[]"], "object"),
        ([CHECK, "-d", "{"], "--data is not JSON"),
        ([CHECK, "-d", "{\n{"], "--data is not JSON"),
        ([CHECK, "-d", "{}\n{}\n"], "--data has 2 lines of JSON, but Check takes one request"),
        ([CHECK, "-d", '{"service": "", "service": "no.such"}'], "'service' appears twice"),
        ([CHECK, "-d", "@/nonexistent"], "cannot read '/nonexistent'"),
        ([CHECK, "-d", '{"service": "no.such"}'], "NOT_FOUND"),
        ([CHECK, "-H", "nonsense"], "write 'NAME: VALUE'"),
        ([CHECK, "-H", "grpc-timeout: 1S"], "grpc-timeout"),
        ([CHECK, "-H", "x: \x07"], "x"),
        (["describe", "no.such.Symbol"], "no.such.Symbol"),
    ],
)
def test_mistakes_are_told_in_one_line(orbit: Orbit, node: dict[str, Any], arguments: list[str], message: str) -> None:
    told = orbit("call", node["url"], *arguments)
    assert (told.status, told.out) == (1, "")
    first, *hints = told.err.splitlines()
    assert re.match(r"error: .*\(ORB-\d{4}\)$", first)
    assert message in first
    assert len(hints) <= 1


def test_plaintext_contradicts_tls(orbit: Orbit) -> None:
    assert orbit("call", "--plaintext", "https://localhost:1", "list").status == 2
    assert orbit("call", "--plaintext", "localhost:1", "list").status == 1


def test_a_request_in_the_place_of_a_symbol_is_wrong_use(orbit: Orbit) -> None:
    told = orbit("call", "localhost:1", CHECK, "{}")
    assert told.status == 2
    assert "--data" in told.err


def test_headers_are_names_and_values() -> None:
    assert parse_header("X-Tenant:  a: b ") == ("x-tenant", "a: b")
    assert parse_header("token-bin: AAEC") == ("token-bin", b"\x00\x01\x02")
    assert parse_header("token-bin: AAE") == ("token-bin", b"\x00\x01")
    with pytest.raises(ParseError, match="base64"):
        parse_header("token-bin: ?")
    with pytest.raises(ParseError, match="base64"):
        parse_header("token-bin: é")


def test_json_may_begin_with_a_byte_order_mark(tmp_path: Path) -> None:
    (tmp_path / "x.json").write_bytes(b'\xef\xbb\xbf{"a": 1}')
    assert read_data(f"@{tmp_path / 'x.json'}") == {"a": 1}
    (tmp_path / "x.json").write_bytes(b"\xff")
    with pytest.raises(ParseError, match="not UTF-8"):
        read_data(f"@{tmp_path / 'x.json'}")


@pytest.mark.parametrize("name", ["", "/", "Service", "/Method", "Service/"])
def test_an_incomplete_method_name_is_refused(name: str) -> None:
    with pytest.raises(ParseError):
        split_method(name)

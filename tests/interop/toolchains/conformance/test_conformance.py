"""The suite connectrpc/conformance judges our servers and clients. Its runner starts server.py or client.py.

Every case must pass, except those in known-failing-*.txt, which must fail. gRPC-Web and Connect share these lists with
native gRPC.
"""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests import needs
from tests.interop.toolchains.tools import CACHE, require

pytestmark = needs.signals

HERE = Path(__file__).parent
MODULE = "connectrpc.com/conformance"
VERSION = "v1.0.7"

#: The features that we claim, by which the runner chooses its cases. All kinds of streams are its default.
GRPC = {
    "versions": ["HTTP_VERSION_2"],
    "protocols": ["PROTOCOL_GRPC"],
    "codecs": ["CODEC_PROTO"],
    "compressions": ["COMPRESSION_IDENTITY", "COMPRESSION_GZIP"],
    "supportsTls": True,
    "supportsTlsClientCerts": True,
    "supportsMessageReceiveLimit": True,
    "supportsConnectGet": False,
}
WEB_CLIENT = GRPC | {
    "versions": ["HTTP_VERSION_1"],
    "protocols": ["PROTOCOL_GRPC_WEB"],
    "streamTypes": ["STREAM_TYPE_UNARY", "STREAM_TYPE_SERVER_STREAM"],
}
WEB_SERVER = WEB_CLIENT | {
    "streamTypes": ["STREAM_TYPE_UNARY", "STREAM_TYPE_SERVER_STREAM", "STREAM_TYPE_CLIENT_STREAM"],
    "supportsTls": False,  # that would test uvicorn
    "supportsTlsClientCerts": False,
}
CONNECT_SERVER = WEB_SERVER | {"protocols": ["PROTOCOL_CONNECT"], "codecs": ["CODEC_PROTO", "CODEC_JSON"]}


@pytest.fixture(scope="module")
def runner():
    require("connectrpc/conformance", "go")
    built = CACHE / "conformance"
    install = ["go", "install", f"{MODULE}/cmd/connectconformance@{VERSION}"]
    subprocess.run(install, env=os.environ | {"GOBIN": str(built)}, check=True)
    return built / "connectconformance"


@pytest.fixture(scope="module")
def environment(runner, tmp_path_factory):
    """Generate the classes of the suite's messages, and return the variables with which a program finds them."""
    folder = tmp_path_factory.mktemp("conformance")
    modules = subprocess.check_output(["go", "env", "GOMODCACHE"], text=True).strip()
    protos = Path(modules, f"{MODULE}@{VERSION}", "proto")
    generate = [sys.executable, "-m", "orbit_lite", "generate", "--unset=none", "-I", protos, "-o", "conformance_proto"]
    subprocess.run([*generate, *protos.glob("connectrpc/conformance/v1/*.proto")], cwd=folder, check=True)

    variables = os.environ | {"PYTHONPATH": str(folder), "PYTHONDONTWRITEBYTECODE": ""}
    # The runner gives a server only 10 s to start, so compile its modules first.
    subprocess.run([sys.executable, "-c", "import client, server"], cwd=HERE, env=variables, check=True)
    return variables


def known_failing(mode, features):
    """Return the listed patterns, except those whose cases this protocol lacks or passes."""
    lines = (HERE / f"known-failing-{mode}.txt").read_text(encoding="utf-8").splitlines()
    patterns = [line for line in lines if line and not line.startswith("#")]
    if mode == "server" and features is not GRPC:  # AsgiServer refuses other content types
        patterns.remove("**/unexpected-codec")
    if features is CONNECT_SERVER:  # a unary request has no frames, so it is always one message
        return [pattern for pattern in patterns if "/unary/" not in pattern]
    if features is WEB_CLIENT:
        return [pattern for pattern in patterns if "/client-stream/" not in pattern]
    return patterns


@pytest.mark.parametrize(
    ("mode", "features", "passing"),
    [
        pytest.param("server", GRPC, 560, id="grpc-server"),
        pytest.param("client", GRPC, 634, id="grpc-client"),
        pytest.param("server", WEB_SERVER, 145, id="grpc-web-server"),
        pytest.param("client", WEB_CLIENT, 448, id="grpc-web-client"),
        pytest.param("server", CONNECT_SERVER, 333, id="connect-server"),
    ],
)
def test_only_the_listed_cases_fail(runner, environment, tmp_path, *, mode, features, passing):
    config = tmp_path / "config.yaml"
    config.write_text(json.dumps({"features": features}), encoding="utf-8")
    options = [f"--mode={mode}", f"--conf={config}", "--max-servers=1"]
    options += [f"--known-failing={pattern}" for pattern in known_failing(mode, features)]

    command = [runner, *options, "--", sys.executable, HERE / f"{mode}.py"]
    result = subprocess.run(command, env=environment, stdout=subprocess.PIPE, text=True)

    assert result.returncode == 0, result.stdout
    assert re.findall(r"(\d+) passed", result.stdout) == [str(passing)], result.stdout

"""Peers on grpc-go and grpc-java, built into .cache/. Both take these commands, and use only loopback:

serve          print a port, and serve the official TestService there until the input ends
cases PORT     run the official cases that need no cloud
call PORT      keep 16 calls in flight until the input ends, and print how often each outcome came, as JSON
cancel PORT    the same, with a cancelled call before each counted call
hedge PORT     the same as `call`, with another attempt every 50 ms; only Java can hedge
"""

import os
import platform
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.interop.toolchains.tools import CACHE, HERE, require

pytestmark = [pytest.mark.server, pytest.mark.timeout(900)]  # the first test waits for a build


@dataclass
class Peer:
    command: list
    #: The folder with the plugins of protoc, and with Java's libraries.
    tools: Path


@pytest.fixture(scope="session")
def go():
    require("grpc-go", "go", "protoc")
    built = CACHE / "grpc-go"
    subprocess.run(["go", "build", "-buildvcs=false", "-o", f"{built}/", ".", "tool"], cwd=HERE / "go", check=True)
    return Peer([built / "shop"], built)


@pytest.fixture(scope="session")
def java():
    require("grpc-java", "mvn", "javac")
    built = CACHE / "grpc-java"
    shutil.rmtree(built, ignore_errors=True)
    shutil.copytree(HERE / "java", built)
    system = "osx" if sys.platform == "darwin" else "linux"
    processor = "x86_64" if platform.machine() == "x86_64" else "aarch_64"
    options = [f"-Dplatform={system}-{processor}", "-DoutputDirectory=.", "-Dmdep.stripVersion"]
    subprocess.run(["mvn", "--batch-mode", "--quiet", "dependency:copy-dependencies", *options], cwd=built, check=True)
    for program in ("protoc", "protoc-gen-grpc-java"):
        (built / f"{program}-{system}-{processor}.exe").rename(built / program).chmod(0o755)
    subprocess.run(["javac", "--release", "25", "-nowarn", "-cp", "*", "Peer.java"], cwd=built, check=True)
    return Peer(["java", "-XX:TieredStopAtLevel=1", "-cp", f"{built}{os.pathsep}{built}/*", "Peer"], built)


@pytest.fixture(scope="module", params=["go", "java"])
def peer(request):
    return request.getfixturevalue(request.param)

"""Runs README's three programs of the network layer on GraalPy, inside a Java program. `nox -s network` runs this.

The arguments are a folder with the built host and its libraries, and a folder with the wheel of the network layer.
"""

import hashlib
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))
from network_wheel_checks import README, example, with_free_ports

HOST, VENDOR = (Path(argument).resolve() for argument in sys.argv[1:])
JAVA = [
    "java",
    "-XX:TieredStopAtLevel=1",
    "--enable-native-access=ALL-UNNAMED",
    "--sun-misc-unsafe-memory-access=allow",
]
PATIENCE = 600

#: Serves README's greeter in place of `orbit-lite run`, which the network layer lacks, and runs README's client.
SERVE_AND_CALL = """
import asyncio
from greeter import Greeter
from orbit_lite.rpc import Server

async def main():
    async with Server([Greeter()]) as server:
        await server.start("127.0.0.1", 50051)
        await asyncio.to_thread(__import__, "client")

asyncio.run(main())
"""
#: Members on other Pythons, and their stores, must get the same digests.
DIGESTS = "import hashlib\nfor size in 8, 16, 20, 32: print(hashlib.blake2b(b'a', digest_size=size).hexdigest())"


def run(program, folder, **files):
    """Return the words that a program prints on GraalPy. `files` are further modules."""
    with with_free_ports() as on_free_ports:
        for name, text in {"program": program, **files}.items():
            Path(folder, f"{name}.py").write_text(on_free_ports(text), encoding="utf-8")
        classes, modules = os.pathsep.join([str(HOST), f"{HOST}/*"]), os.pathsep.join([folder, str(VENDOR)])
        command = [*JAVA, "-cp", classes, "Host", modules, "program.py"]
        return subprocess.check_output(command, cwd=folder, text=True, timeout=PATIENCE).split()


def saved_as(name):
    return re.search(rf"```\w+ {name}\n(.*?)```", README, re.DOTALL)[1]


def check(folder):
    Path(folder, "hello.proto").write_text(saved_as("hello.proto"), encoding="utf-8")
    generate = re.search(r"\$ orbit-lite (generate .*)", README)[1].split()
    subprocess.run([sys.executable, "-m", "orbit_lite", *generate], cwd=folder, check=True)
    assert run(SERVE_AND_CALL, folder, greeter=saved_as("greeter.py"), client=saved_as("client.py")) == [
        "Hello,",
        "Ada!",
    ]
    assert run(example("Serve and stream through a pool"), folder) == ["1", "2", "3"]
    assert run(example("Replicate a command with Raft"), folder) == ["b'hello'"]
    assert run(DIGESTS, folder) == [hashlib.blake2b(b"a", digest_size=size).hexdigest() for size in (8, 16, 20, 32)]


with tempfile.TemporaryDirectory() as temporary:
    check(temporary)

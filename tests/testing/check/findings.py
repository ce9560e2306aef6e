"""Runs `check_services` on a service with a planted fault, and repeats what it finds."""

import importlib.util
import os
import shutil
from pathlib import Path

import pytest

from orbit_lite.errors import OrbitError
from orbit_lite.rpc import Server
from orbit_lite.testing import check_services
from orbit_proto.grpc.health.v1 import HealthCheckRequest
from tests.helpers.echo import Service
from tests.helpers.loopback import connected_to
from tests.helpers.programs import run_python

HERE = Path(__file__).parent
ROOT = HERE.parents[2]


def generate(name, folder):
    """Generate NAME.proto into the package NAME_proto, by the checkout: the network wheel has no generator."""
    if not (shutil.which("protoc") or importlib.util.find_spec("grpc_tools")):
        pytest.skip("protoc is not installed")
    program = f"""if True:
        from pathlib import Path
        from orbit_lite.cli.generator import protoc

        generated = protoc.generate(["{name}.proto"], include=[Path({str(HERE)!r})], nullable=True)
        for path, content in generated.files.items():
            protoc.write(Path("{name}_proto", path), content)
    """
    checkout = {"PYTHONPATH": f"{ROOT}{os.pathsep}{ROOT / 'gen'}"}
    run_python("-c", program, cwd=folder, env=os.environ | checkout)


async def finding_of(services, **options):
    """Return the headline and the code of the only finding."""
    with pytest.raises(AssertionError) as raised:
        await check_services(services, **options)
    [finding] = [part for part in str(raised.value).split("\n\n") if "\n    " in part]
    return finding.split("\n", 1)


async def error_of_pasted(code, service):
    names = {}
    exec(f"async def pasted(channel):\n{code}", names)  # noqa: S102
    async with connected_to(Server([service])) as channel:
        with pytest.raises(OrbitError) as raised:
            await names["pasted"](channel)
    return raised.value


def service_of(handler, request_type=HealthCheckRequest):
    return Service(handler, message=request_type, path="/own.Own/Do")


TEXTS = {"", "'", "\0", "a" * 300}


def service_with(work, request_type=HealthCheckRequest):
    async def handle(call):
        work(await call.recv_message())
        await call.send_message(request_type())

    return service_of(handle, request_type)

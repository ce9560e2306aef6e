"""betterproto's rare imports wait for their first use, and then work."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.skipif(sys.version_info < (3, 15), reason="older versions have no lazy imports")

START = """
import asyncio, dataclasses, datetime, sys
from orbit_lite.rpc import BlockingChannel
import betterproto, orbit_lite.codec
from orbit_proto.grpc.health.v1 import HealthStub
def event_class(base):
    @dataclasses.dataclass(eq=False, repr=False)
    class Event(base):
        at: datetime.datetime = betterproto.message_field(1)
    return Event
def year(cls):
    return cls().from_dict({"at": "2026-01-02T03:04:05Z"}).at.year
"""


def printed_by(program):
    return subprocess.check_output([sys.executable, "-c", START + program], text=True).split()


def test_a_client_loads_no_dateutil_no_metadata_of_packages_and_no_multidict_until_it_needs_them():
    program = """
print(*(name in sys.modules for name in ("dateutil", "importlib.metadata", "multidict")))
print(year(event_class(betterproto.Message)), betterproto.__version__[0])
"""
    assert printed_by(program) == ["False", "False", "False", "2026", "2"]


@pytest.mark.parametrize("base", ["betterproto.Message", "orbit_lite.codec.Message"])
def test_a_class_that_is_defined_reads_times_without_an_import(base):
    program = f"""
cls = event_class({base})
sys.meta_path.clear()
print(year(cls))
"""
    assert printed_by(program) == ["2026"]


@pytest.mark.parametrize("part", ["Server([])", "ConnectionPool()"])
def test_a_server_or_a_pool_reads_times_without_an_import(part):
    program = f"""
import orbit_lite.rpc
async def main():
    async with orbit_lite.rpc.{part}:
        sys.meta_path.clear()
        print(year(event_class(betterproto.Message)))
asyncio.run(main())
"""
    assert printed_by(program) == ["2026"]

"""What MODULE:NAME may name, and where its descriptors come from."""

from contextlib import AsyncExitStack

import pytest

from orbit_lite.cli.runner.loading import import_names, make_app
from orbit_lite.codec.descriptors import DescriptorPool
from orbit_lite.errors import ConfigurationError
from orbit_lite.rpc import Server, ServerApp
from orbit_lite.services import GrpcHealthService
from orbit_lite.services.app.descriptors import descriptors_of

SERVICE = GrpcHealthService()


async def coroutine():
    return SERVICE


async def generator():
    yield ServerApp([SERVICE])


@pytest.mark.parametrize("value", [SERVICE, [SERVICE], GrpcHealthService, lambda: (SERVICE,), coroutine, generator])
async def test_each_form_gives_the_service(value):
    async with AsyncExitStack() as cleanup:
        app = await make_app({"shop:app": value}, cleanup)
    assert [type(service) for service in app.services] == [GrpcHealthService]


@pytest.mark.parametrize(
    ("value", "message"),
    [
        (7, "type int, which is no service"),
        (lambda: None, "type NoneType"),
        ([], "has no services"),
        ([GrpcHealthService], r"write GrpcHealthService\(\)"),
        (Server([]), "ServerApp instead"),
        (lambda database: None, "missing 1 required"),
        (ServerApp([SERVICE]), "second ServerApp"),
    ],
)
async def test_anything_else_is_refused(value, message):
    with pytest.raises(ConfigurationError, match=message):
        await make_app({"shop:app": value, "shop:other": ServerApp([SERVICE])}, AsyncExitStack())


async def test_a_servicer_of_grpcio_is_pointed_to_the_drop_in():
    class Servicer(pytest.importorskip("grpc_health.v1.health_pb2_grpc").HealthServicer):
        def __init__(self, database):
            self.database = database

    for value in (Servicer, Servicer(None), lambda: [Servicer(None)]):
        with pytest.raises(ConfigurationError, match=r"python -m orbit_lite\.grpcio"):
            await make_app({"shop:app": value}, AsyncExitStack())


@pytest.mark.parametrize(("name", "message"), [("no_such_shop:app", "was not found"), ("json:app", "has no 'app'")])
def test_a_missing_module_or_name_is_refused(name, message):
    with pytest.raises(ConfigurationError, match=message):
        import_names([name])


def test_a_service_of_google_protobufs_classes_is_described():
    # Not grpclib's health service: one process cannot load its classes beside grpcio's, which other tests use.
    pytest.importorskip("google.protobuf")
    from grpclib.channelz.service import Channelz

    pool = DescriptorPool()
    pool.add_set(*descriptors_of([Channelz()]))
    assert pool.service("grpc.channelz.v1.Channelz").method("GetServers").name == "GetServers"


def test_only_a_service_without_descriptors_gets_a_warning(caplog):
    class Handwritten:
        def __mapping__(self):
            return {}

    assert descriptors_of([SERVICE, Handwritten()]) == []
    assert [record.args for record in caplog.records] == [("Handwritten", "descriptors.binpb")]

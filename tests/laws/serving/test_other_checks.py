"""Like a guard, no other function with which a user keeps callers out admits them because it has the wrong form."""

import asyncio
import gc
import logging
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from grpclib.events import RecvRequest, listen

from orbit_lite import grpcio
from orbit_lite.rpc import Channel, PermissionDenied, RpcError, Server
from orbit_lite.services import GrpcHealthService, HealthClient
from tests.laws.serving.ways import Served

pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")


def plain(*_):
    return False


def generator(*_):
    raise PermissionDenied("no")
    yield


async def async_generator(*_):
    raise PermissionDenied("no")
    yield


async def coroutine(*_):
    raise PermissionDenied("no")


FORMS = [plain, generator, async_generator, coroutine, contextmanager(generator)]


@pytest.fixture(autouse=True)
def _collect_dropped_coroutines():
    logging.disable()  # a captured traceback would keep them beyond the filter of their warning
    yield
    logging.disable(logging.NOTSET)
    for _ in range(5 if sys.implementation.name == "pypy" else 1):  # PyPy finalizes a chain of objects in steps
        gc.collect()


async def assert_refused(port):
    async with Channel("127.0.0.1", port) as channel:
        with pytest.raises(RpcError) as caught:
            await HealthClient(channel).check(timeout=60)
    assert caught.value.code.name in ("UNKNOWN", "PERMISSION_DENIED")


async def test_no_form_of_an_interceptor_or_a_listener_admits():
    for form in FORMS:
        listening = Server([GrpcHealthService()])
        listen(listening, RecvRequest, form)
        for server in (listening, Server([GrpcHealthService()], interceptors=[form])):
            async with server:
                await server.start("127.0.0.1", 0)
                await assert_refused(server.port)


async def test_no_form_of_an_interceptor_admits_on_the_servers_of_the_drop_in():
    check = grpcio.unary_unary_rpc_method_handler(lambda request, context: b"")
    handlers = [grpcio.method_handlers_generic_handler("grpc.health.v1.Health", {"Check": check})]
    for form in FORMS:

        class Interceptor(grpcio.aio.ServerInterceptor):
            intercept_service = form

        with ThreadPoolExecutor(1) as threads:
            blocking = grpcio.server(threads, handlers, [Interceptor()])
            aio = grpcio.aio.server(threads, handlers, [Interceptor()])
            ports = [server.add_insecure_port("127.0.0.1:0") for server in (blocking, aio)]
            blocking.start()
            await aio.start()
            try:
                await asyncio.gather(*map(assert_refused, ports))
            finally:
                blocking.stop(None)
                await aio.stop(None)


@pytest.mark.slow
async def test_the_guard_of_a_health_service_also_checks_probes_without_tls(authority, tmp_path):
    own = authority.issue()
    options = ["--certificate", own.certificate, "--key", own.key]
    with Served("run", "guarded:with_private_health", tmp_path, options=options) as served:
        await assert_refused(served.port)

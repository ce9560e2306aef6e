"""Tools around grpcio: grpcio-testing, grpc-interceptor, pytest-grpc and py-grpc-prometheus."""

import grpc
import grpc_interceptor
import grpc_testing
import pytest
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from prometheus_client import CollectorRegistry
from py_grpc_prometheus.prometheus_client_interceptor import PromClientInterceptor
from py_grpc_prometheus.prometheus_server_interceptor import PromServerInterceptor
from pytest_grpc import plugin

pytest_plugins = ["pytest_grpc.plugin"]
CHECK = health_pb2.HealthCheckRequest()
SERVING = health_pb2.HealthCheckResponse(status="SERVING")


def test_grpcio_testing():
    service = health_pb2.DESCRIPTOR.services_by_name["Health"]
    server = grpc_testing.server_from_dictionary({service: health.HealthServicer()}, grpc_testing.strict_real_time())
    reply, _, code, _ = server.invoke_unary_unary(service.methods_by_name["Check"], (), CHECK, None).termination()
    assert (reply, code) == (SERVING, grpc.StatusCode.OK)


def test_grpc_interceptor(serve, echo):
    seen = []

    class Server(grpc_interceptor.ServerInterceptor):
        def intercept(self, method, request, context, method_name):
            seen.append(dict(context.invocation_metadata())["user"])
            return method(request, context)

    class Client(grpc_interceptor.ClientInterceptor):
        def intercept(self, method, request, call_details):
            details = grpc_interceptor.ClientCallDetails(call_details.method, 20, [("user", "ada")], None, None, None)
            return method(request, details)

    with grpc.insecure_channel(serve(echo.add, None, interceptors=[Server()])) as channel:
        echo.use(grpc.intercept_channel(channel, Client()))
    assert seen == ["ada"] * 3


async def test_grpc_interceptor_aio(echo):
    seen = []

    class Server(grpc_interceptor.AsyncExceptionToStatusInterceptor):
        async def intercept(self, method, request, context, method_name):
            seen.append(request.value)
            return await super().intercept(method, request, context, method_name)

    server = grpc.aio.server(interceptors=[Server()])
    async with grpc.aio.insecure_channel(await echo.start(server)) as channel:
        await echo.use_aio(channel)
    await server.stop(None)
    assert seen == ["a", "b", "no"]


@pytest.fixture(scope="module")
def grpc_add_to_server():
    return health_pb2_grpc.add_HealthServicer_to_server


@pytest.fixture(scope="module")
def grpc_servicer():
    return health.HealthServicer()


@pytest.fixture(scope="module")
def grpc_stub_cls():
    return health_pb2_grpc.HealthStub


def test_pytest_grpc(grpc_stub):
    assert grpc_stub.Check(CHECK) == SERVING


def test_the_fake_server_of_pytest_grpc_gets_credentials(stack):
    server = plugin.FakeServer(stack.enter_context(plugin.futures.ThreadPoolExecutor()))
    handler = grpc.unary_unary_rpc_method_handler(lambda _, context: context.invocation_metadata())
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("a", {"b": handler})])
    token = grpc.access_token_call_credentials("secret")
    channel = plugin.FakeChannel(server, grpc.composite_channel_credentials(grpc.ssl_channel_credentials(), token))
    assert channel.unary_unary("/a/b")(b"") == [("authorization", "Bearer secret")]


def test_py_grpc_prometheus(serve, echo):
    registry = CollectorRegistry()
    with grpc.insecure_channel(
        serve(echo.add, None, interceptors=[PromServerInterceptor(registry=registry)])
    ) as channel:
        echo.use(grpc.intercept_channel(channel, PromClientInterceptor(registry=registry)))
    labels = {"grpc_type": "UNARY", "grpc_service": "test.Echo", "grpc_method": "unary_unary", "grpc_code": "OK"}
    assert registry.get_sample_value("grpc_server_handled_total", labels) == 1
    assert registry.get_sample_value("grpc_client_handled_total", labels | {"grpc_code": "NOT_FOUND"}) == 1

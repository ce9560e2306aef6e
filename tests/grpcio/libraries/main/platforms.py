"""Dapr, Durable Task, Zeebe, Pulumi and Dagster."""

import sys

import grpc
import pulumi
import pytest
import pyzeebe
from dagster._core.types.loadable_target_origin import LoadableTargetOrigin
from dagster._grpc.server import GrpcServerProcess
from dapr.aio.clients import DaprClient as AsyncDaprClient
from dapr.clients import DaprClient
from dapr.clients.exceptions import DaprGrpcError
from dapr.conf import settings as dapr_settings
from dapr.proto import api_v1 as dapr
from durabletask.client import TaskHubGrpcClient
from durabletask.internal.orchestrator_service_pb2_grpc import add_TaskHubSidecarServiceServicer_to_server
from durabletask.testing.in_memory_backend import InMemoryOrchestrationBackend
from durabletask.worker import TaskHubGrpcWorker
from pulumi.runtime.proto import resource_pb2
from pulumi.runtime.stack import run_in_stack
from pyzeebe.proto import gateway_pb2


@pytest.fixture
def sidecar(mock, web, monkeypatch):
    def get(data, context):
        if dapr.GetStateRequest.FromString(data).store_name != "shop":
            context.abort(grpc.StatusCode.INVALID_ARGUMENT, "no such store")
        return dapr.GetStateResponse(data=b"5")

    monkeypatch.setattr(dapr_settings, "DAPR_HTTP_PORT", web({"/v1.0/healthz/outbound": {}}))
    return mock(unary={"SaveState": b"", "GetState": get})


def test_dapr(sidecar):
    with DaprClient(sidecar) as client:
        client.save_state("shop", "price", "5")
        assert client.get_state("shop", "price").data == b"5"
        with pytest.raises(DaprGrpcError, match="no such store"):
            client.get_state("other", "price")


async def test_dapr_aio(sidecar):
    async with AsyncDaprClient(sidecar) as client:
        await client.save_state("shop", "price", "5")
        assert (await client.get_state("shop", "price")).data == b"5"
        with pytest.raises(DaprGrpcError, match="no such store"):
            await client.get_state("other", "price")


def test_durabletask(serve):
    def double(context, number):
        return 2 * number

    def flow(context, number):
        return (yield context.call_activity(double, input=number))

    target = serve(add_TaskHubSidecarServiceServicer_to_server, InMemoryOrchestrationBackend())
    with TaskHubGrpcWorker(host_address=target) as worker:
        worker.add_orchestrator(flow)
        worker.add_activity(double)
        worker.start()
        client = TaskHubGrpcClient(host_address=target)
        run = client.schedule_new_orchestration(flow, input=21)
        assert client.wait_for_orchestration_completion(run, timeout=40).serialized_output == "42"


async def test_pyzeebe(mock):
    def create(data, context):
        if gateway_pb2.CreateProcessInstanceRequest.FromString(data).bpmnProcessId != "order":
            context.abort(grpc.StatusCode.NOT_FOUND, "no such process")
        return gateway_pb2.CreateProcessInstanceResponse(processInstanceKey=7)

    async with pyzeebe.create_insecure_channel(mock(unary={"CreateProcessInstance": create})) as channel:
        client = pyzeebe.ZeebeClient(channel)
        assert (await client.run_process("order")).process_instance_key == 7
        with pytest.raises(pyzeebe.errors.ProcessDefinitionNotFoundError):
            await client.run_process("other")
        with pytest.raises(pyzeebe.errors.UnknownGrpcStatusCodeError, match="UNIMPLEMENTED"):
            await client.cancel_process_instance(7)


async def test_pulumi(mock):
    names = []

    def register(data, context):
        request = resource_pb2.RegisterResourceRequest.FromString(data)
        names.append(request.name)
        return resource_pb2.RegisterResourceResponse(
            urn=f"urn:pulumi:dev::shop::{request.type}::{request.name}", id="1"
        )

    target = mock(
        unary={"RegisterResource": register, "RegisterResourceOutputs": b"", "SupportsFeature": b"", "Log": b""}
    )
    pulumi.runtime.configure(pulumi.runtime.Settings("shop", "dev", monitor=target, engine=target))
    await run_in_stack(lambda: pulumi.CustomResource("shop:index:Bucket", "pictures"))
    assert names == ["shop-dev", "pictures"]


def test_dagster(tmp_path, monkeypatch):
    monkeypatch.setenv("DAGSTER_HOME", str(tmp_path))
    code = tmp_path / "assets.py"
    code.write_text("import dagster\ndefs = dagster.Definitions(assets=[dagster.AssetSpec('orders')])\n")
    origin = LoadableTargetOrigin(executable_path=sys.executable, python_file=str(code))
    with GrpcServerProcess(None, loadable_target_origin=origin, startup_timeout=200, wait_on_exit=True) as process:
        client = process.create_client()
        assert client.health_check_query() == "SERVING"
        assert [reply["echo"] for reply in client.streaming_ping(3, "a")] == ["a"] * 3
        assert "__repository__" in client.list_repositories()
    assert process.server_process.returncode == 0

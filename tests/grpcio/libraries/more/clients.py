"""The clients of Spark Connect, Google Ads, Yandex Cloud and xAI."""

import grpc
import pyarrow
import pytest
import xai_sdk
import yandexcloud
from google.ads.googleads.client import GoogleAdsClient
from google.ads.googleads.errors import GoogleAdsException
from google.auth.credentials import AnonymousCredentials
from pyspark.sql.connect import proto as spark
from pyspark.sql.connect.session import SparkSession
from xai_sdk.chat import user
from xai_sdk.proto import chat_pb2
from yandex.cloud.endpoint.api_endpoint_service_pb2 import ListApiEndpointsResponse
from yandex.cloud.iam.v1.iam_token_service_pb2 import CreateIamTokenResponse
from yandex.cloud.resourcemanager.v1 import cloud_service_pb2, cloud_service_pb2_grpc


def arrow_batch(number):
    batch = pyarrow.record_batch({"id": [number]})
    sink = pyarrow.BufferOutputStream()
    with pyarrow.ipc.new_stream(sink, batch.schema) as writer:
        writer.write_batch(batch)
    return {"row_count": 1, "data": sink.getvalue().to_pybytes()}


def test_spark_connect_reattaches_to_a_query(mock):
    def execute(data, context):
        session = spark.ExecutePlanRequest.FromString(data).session_id
        yield spark.ExecutePlanResponse(session_id=session, response_id="1", arrow_batch=arrow_batch(1))
        context.abort(grpc.StatusCode.UNAVAILABLE, "moving")

    def reattach(data, context):
        session = spark.ReattachExecuteRequest.FromString(data).session_id
        yield spark.ExecutePlanResponse(session_id=session, response_id="2", arrow_batch=arrow_batch(2))
        yield spark.ExecutePlanResponse(session_id=session, response_id="3", result_complete={})

    def configure(data, context):
        request = spark.ConfigRequest.FromString(data)
        keys = [*request.operation.get.keys, *request.operation.get_option.keys]
        pairs = [*({"key": key} for key in keys), *request.operation.get_with_default.pairs]
        return spark.ConfigResponse(session_id=request.session_id, pairs=pairs)

    def release(data, context):
        return spark.ReleaseSessionResponse(session_id=spark.ReleaseSessionRequest.FromString(data).session_id)

    unary = {"Config": configure, "ReleaseExecute": b"", "ReleaseSession": release}
    session = SparkSession(f"sc://{mock(unary=unary, stream={'ExecutePlan': execute, 'ReattachExecute': reattach})}")
    assert [row.id for row in session.range(1, 3).collect()] == [1, 2]
    session.stop()


@pytest.fixture
def ads(mock, tls):
    def search(data, context):
        if b"wrong" in data:
            failure = client.get_type("GoogleAdsFailure")
            failure.errors.add(message="no such field")
            context.set_trailing_metadata(
                [("google.ads.googleads.v26.errors.googleadsfailure-bin", failure.SerializeToString())]
            )
            context.abort(grpc.StatusCode.INVALID_ARGUMENT, "bad query")
        page = client.get_type("SearchGoogleAdsResponse")
        page.results.add(campaign={"id": 7})
        return page

    def stream(data, context):
        page = client.get_type("SearchGoogleAdsStreamResponse")
        page.results.extend(search(data, context).results)
        yield page

    target = mock(unary={"Search": search}, stream={"SearchStream": stream}, credentials=tls)
    client = GoogleAdsClient(AnonymousCredentials(), "token", endpoint=target, version="v26")
    return client


def test_google_ads(ads):
    service = ads.get_service("GoogleAdsService")
    assert [row.campaign.id for row in service.search(customer_id="1", query="right")] == [7]
    assert [page.results[0].campaign.id for page in service.search_stream(customer_id="1", query="right")] == [7]
    for method in service.search, service.search_stream:
        with pytest.raises(GoogleAdsException) as caught:
            list(method(customer_id="1", query="wrong"))
        assert caught.value.failure.errors[0].message == "no such field"


async def test_google_ads_aio(ads):
    service = ads.get_service("GoogleAdsService", is_async=True)
    assert [row.campaign.id async for row in await service.search(customer_id="1", query="right")] == [7]
    pages = await service.search_stream(customer_id="1", query="right")
    assert [page.results[0].campaign.id async for page in pages] == [7]
    with pytest.raises(GoogleAdsException):
        await service.search(customer_id="1", query="wrong")


def test_yandex_cloud_gets_a_token_and_retries(mock, tls):
    tokens = []

    def endpoints(data, context):
        return ListApiEndpointsResponse(
            endpoints=[{"id": name, "address": target} for name in ("iam", "resource-manager")]
        )

    def get(data, context):
        tokens.append(dict(context.invocation_metadata())["authorization"])
        if len(tokens) < 3:
            context.abort(grpc.StatusCode.UNAVAILABLE, "later")
        return cloud_service_pb2.ListCloudsResponse(clouds=[{"name": "shop"}]).clouds[0]

    target = mock(
        unary={"List": endpoints, "Create": CreateIamTokenResponse(iam_token="short"), "Get": get}, credentials=tls
    )
    retries = yandexcloud.RetryInterceptor(max_retry_count=1, retriable_codes=[grpc.StatusCode.UNAVAILABLE])
    sdk = yandexcloud.SDK(retries, token="long", endpoint=target, retry_policy=yandexcloud.RetryPolicy(max_attempts=2))
    clouds = sdk.client(cloud_service_pb2_grpc.CloudServiceStub)
    assert clouds.Get(cloud_service_pb2.GetCloudRequest(cloud_id="1")).name == "shop"
    assert tokens == ["Bearer short"] * 3


@pytest.fixture
def xai_options(mock):
    def complete(data, context):
        key = dict(context.invocation_metadata())["authorization"]
        return chat_pb2.GetChatCompletionResponse(outputs=[{"message": {"role": "ROLE_ASSISTANT", "content": key}}])

    deltas = [{"role": "ROLE_ASSISTANT", "content": text} for text in "ab"]
    chunks = [chat_pb2.GetChatCompletionChunk(outputs=[{"delta": delta}]) for delta in deltas]
    local = grpc.local_server_credentials()
    target = mock(unary={"GetCompletion": complete}, stream={"GetCompletionChunk": chunks}, credentials=local)
    return {"api_key": "secret", "api_host": target}


def test_xai(xai_options):
    with xai_sdk.Client(**xai_options) as client:
        chat = client.chat.create("model", messages=[user("Hello")])
        assert chat.sample().content == "Bearer secret"
        assert [chunk.content for _, chunk in chat.stream()] == ["a", "b"]


async def test_xai_aio(xai_options):
    async with xai_sdk.AsyncClient(**xai_options) as client:
        chat = client.chat.create("model", messages=[user("Hello")])
        assert (await chat.sample()).content == "Bearer secret"
        assert [chunk.content async for _, chunk in chat.stream()] == ["a", "b"]

"""The clients of Qdrant, Milvus, Weaviate, SpiceDB (authzed) and YDB."""

import grpc
import grpcutil
import pymilvus
import pytest
import qdrant_client
import weaviate
import ydb
from authzed.api import v1 as authzed
from pymilvus.decorators import _get_rpc_error_info
from pymilvus.grpc_gen import milvus_pb2
from qdrant_client import grpc as qdrant
from weaviate.proto.v1 import search_get_pb2
from ydb._grpc.common.protos import ydb_discovery_pb2, ydb_scheme_pb2, ydb_table_pb2


def port_of(target):
    return int(target.rpartition(":")[2])


@pytest.fixture
def qdrant_options(mock):
    replies = {"List": qdrant.ListCollectionsResponse(collections=[{"name": "books"}])}
    replies["Count"] = qdrant.CountResponse(result={"count": 7})
    port = port_of(mock(unary=replies))
    return {"host": "localhost", "grpc_port": port, "prefer_grpc": True, "check_compatibility": False}


def test_qdrant(qdrant_options):
    client = qdrant_client.QdrantClient(**qdrant_options)
    assert client.get_collections().collections[0].name == "books"
    assert client.count("books").count == 7
    client.close()


async def test_qdrant_aio(qdrant_options):
    client = qdrant_client.AsyncQdrantClient(**qdrant_options)
    assert (await client.get_collections()).collections[0].name == "books"
    assert (await client.count("books")).count == 7
    await client.close()


@pytest.fixture
def milvus(mock):
    replies = {"Connect": milvus_pb2.ConnectResponse(identifier=1)}
    replies["ShowCollections"] = milvus_pb2.ShowCollectionsResponse(collection_names=["books"])
    return mock(unary=replies)


def test_milvus(milvus):
    client = pymilvus.MilvusClient(f"http://{milvus}")
    assert client.list_collections() == ["books"]
    client.close()


async def test_milvus_aio(milvus):
    client = pymilvus.AsyncMilvusClient(f"http://{milvus}")
    assert await client.list_collections() == ["books"]
    await client.close()


def test_milvus_adds_the_state_of_the_channel_to_errors(milvus):
    with grpc.insecure_channel(milvus) as channel:
        error = channel.unary_unary("/no/method").future(b"").exception()
        assert "channel_state=READY" in _get_rpc_error_info(error, channel)


@pytest.fixture
def weaviate_options(mock, web):
    book = {"properties": {"non_ref_props": {"fields": {"title": {"text_value": "Emma"}}}}}
    target = mock(
        unary={"Search": search_get_pb2.SearchReply(results=[book | {"metadata": {"id_as_bytes": bytes(16)}}])}
    )
    port = web({"/v1/meta": {"version": "1.35.0"}})
    return {"port": port, "grpc_port": port_of(target), "skip_init_checks": True}  # they ask PyPI for a newer client


def test_weaviate(weaviate_options):
    with weaviate.connect_to_local(**weaviate_options) as client:
        assert client.collections.use("Book").query.fetch_objects().objects[0].properties == {"title": "Emma"}


async def test_weaviate_aio(weaviate_options):
    async with weaviate.use_async_with_local(**weaviate_options) as client:
        result = await client.collections.use("Book").query.fetch_objects()
        assert result.objects[0].properties == {"title": "Emma"}


async def test_authzed(mock):
    def read(data, context):
        return authzed.ReadSchemaResponse(schema_text=dict(context.invocation_metadata())["authorization"])

    target = mock(unary={"ReadSchema": read}, credentials=grpc.local_server_credentials())
    token = grpcutil.insecure_bearer_token_credentials("secret")
    request = authzed.ReadSchemaRequest()
    assert authzed.SyncClient(target, token).ReadSchema(request).schema_text == "Bearer secret"
    assert (await authzed.AsyncClient(target, token).ReadSchema(request)).schema_text == "Bearer secret"


def ydb_operation(result):
    reply = ydb_scheme_pb2.ListDirectoryResponse(operation={"ready": True, "status": "SUCCESS"})
    reply.operation.result.Pack(result)
    return reply


@pytest.fixture
def ydb_config(mock):
    def discover(data, context):
        endpoint = {"address": "localhost", "port": port_of(target)}
        return ydb_operation(ydb_discovery_pb2.ListEndpointsResult(endpoints=[endpoint]))

    def rows(number):
        table = {
            "columns": [{"name": "id", "type": {"type_id": "INT32"}}],
            "rows": [{"items": [{"int32_value": number}]}],
        }
        return ydb_table_pb2.ExecuteScanQueryPartialResponse(status="SUCCESS", result={"result_set": table})

    listing = ydb_operation(ydb_scheme_pb2.ListDirectoryResult(children=[{"name": "books"}]))
    unary = {"ListEndpoints": discover, "ListDirectory": listing}
    target = mock(unary=unary, stream={"StreamExecuteScanQuery": [rows(1), rows(2)]})
    limit = [("grpc.max_send_message_length", 1000)]
    return ydb.DriverConfig(f"grpc://{target}", "/shop", ydb.AnonymousCredentials(), channel_options=limit)


def test_ydb(ydb_config):
    with ydb.Driver(ydb_config) as driver:
        driver.wait(20)
        assert driver.scheme_client.list_directory("/shop").children[0].name == "books"
        with pytest.raises(ydb.BadRequest, match="larger than max"):
            driver.scheme_client.list_directory("x" * 2000)
        futures = driver.table_client.async_scan_query("SELECT id")  # this reaches into the core of a call
        assert [next(futures).result().result_set.rows[0].id for _ in range(2)] == [1, 2]
        assert isinstance(next(futures).exception(), StopIteration)


async def test_ydb_aio(ydb_config):
    async with ydb.aio.Driver(ydb_config) as driver:
        await driver.wait(20)
        assert (await driver.scheme_client.list_directory("/shop")).children[0].name == "books"

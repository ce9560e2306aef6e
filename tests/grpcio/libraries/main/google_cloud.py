"""google-api-core, and the clients of Firestore, Spanner, Bigtable and BigQuery Storage."""

from queue import Queue

import grpc
import pytest
from google.api_core import exceptions
from google.auth.credentials import AnonymousCredentials
from google.cloud import bigquery_storage_v1 as bigquery
from google.cloud import bigtable, bigtable_v2, firestore, spanner, spanner_v1
from google.cloud.bigquery_storage_v1.writer import AppendRowsStream
from google.cloud.bigtable import data as bigtable_data
from google.cloud.firestore_v1 import types as firestore_types
from google.cloud.spanner_v1 import _helpers as spanner_helpers

# Spanner asks the metadata host for its region unless it knows one, and has no setting against that.
spanner_helpers._cloud_region = "global"
NOW = {"seconds": 1}
ORDER = "projects/shop/databases/(default)/documents/orders/1"


def client_on(kind, channel, transport="grpc"):
    return kind(transport=kind.get_transport_class(transport)(channel=channel))


def test_api_core_explains_a_wrong_endpoint(proxy):
    with grpc.insecure_channel(proxy().target) as channel:
        client = client_on(bigquery.BigQueryReadClient, channel)
        with pytest.raises(exceptions.MethodNotImplemented, match="api_endpoint"):
            client.create_read_session()


@pytest.fixture(params=["emulator", "tls"])
def firestore_options(request, mock, tls, monkeypatch):
    documents = []

    def commit(data, context):
        (write,) = firestore_types.CommitRequest.deserialize(data).writes
        if write.delete:
            context.abort(grpc.StatusCode.PERMISSION_DENIED, "orders stay")
        documents.append({"name": ORDER, "fields": write.update.fields, "create_time": NOW, "update_time": NOW})
        return firestore_types.CommitResponse(write_results=[{}])

    def get(data, context):
        yield firestore_types.BatchGetDocumentsResponse(found=documents[-1])

    def query(data, context):
        yield firestore_types.RunQueryResponse(document=documents[-1])

    def listen(requests, context):
        ids = [firestore_types.ListenRequest.deserialize(next(requests)).add_target.target_id]
        reply = firestore_types.ListenResponse
        yield reply(target_change={"target_change_type": "ADD", "target_ids": ids})
        yield reply(document_change={"document": documents[-1], "target_ids": ids})
        yield reply(target_change={"target_change_type": "CURRENT", "target_ids": ids})
        yield reply(target_change={"read_time": NOW, "resume_token": b"1"})
        list(requests)

    methods = {"unary": {"Commit": commit}, "stream": {"BatchGetDocuments": get, "RunQuery": query}}
    target = mock(**methods, two_way={"Listen": listen}, credentials=tls if request.param == "tls" else None)
    if request.param == "emulator":
        monkeypatch.setenv("FIRESTORE_EMULATOR_HOST", target)
    return {"project": "shop", "credentials": AnonymousCredentials(), "client_options": {"api_endpoint": target}}


def test_firestore(firestore_options):
    orders = firestore.Client(**firestore_options).collection("orders")
    order = orders.document("1")
    order.set({"price": 5})
    assert order.get().to_dict() == {"price": 5}
    assert [snapshot.id for snapshot in orders.stream()] == ["1"]
    with pytest.raises(exceptions.PermissionDenied, match="orders stay"):
        order.delete()
    changes = Queue()
    watch = order.on_snapshot(lambda snapshots, *_: changes.put(snapshots))
    assert changes.get()[0].to_dict() == {"price": 5}
    watch.unsubscribe()


async def test_firestore_aio(firestore_options):
    orders = firestore.AsyncClient(**firestore_options).collection("orders")
    order = orders.document("1")
    await order.set({"price": 5})
    assert (await order.get()).to_dict() == {"price": 5}
    assert [snapshot.id async for snapshot in orders.stream()] == ["1"]
    with pytest.raises(exceptions.PermissionDenied, match="orders stay"):
        await order.delete()


SESSION = spanner_v1.Session(name="projects/shop/instances/a/databases/b/sessions/1", multiplexed=True)


def spanner_row(text):
    columns = {"row_type": {"fields": [{"name": "text", "type_": {"code": "STRING"}}]}, "transaction": {"id": b"1"}}
    row = spanner_v1.PartialResultSet(metadata=columns, resume_token=text.encode())
    spanner_v1.PartialResultSet.pb(row).values.add(string_value=text)
    return row


def spanner_database(target, monkeypatch):
    monkeypatch.setenv("SPANNER_EMULATOR_HOST", target)
    return spanner.Client("shop", AnonymousCredentials()).instance("a").database("b")


def test_spanner_resumes_a_query_and_commits(mock, monkeypatch):
    commits = []

    def query(data, context):
        if spanner_v1.ExecuteSqlRequest.deserialize(data).resume_token == b"a":
            yield spanner_row("b")
        else:
            yield spanner_row("a")
            context.abort(grpc.StatusCode.UNAVAILABLE, "moving")

    def commit(data, context):
        commits.append(spanner_v1.CommitRequest.deserialize(data))
        return spanner_v1.CommitResponse(commit_timestamp=NOW)

    unary = {"CreateSession": SESSION, "BeginTransaction": spanner_v1.Transaction(id=b"1"), "Commit": commit}
    database = spanner_database(mock(unary=unary, stream={"ExecuteStreamingSql": query}), monkeypatch)
    with database.snapshot() as snapshot:
        assert list(snapshot.execute_sql("SELECT text")) == [["a"], ["b"]]
    database.run_in_transaction(lambda transaction: transaction.insert("orders", ["text"], [["c"]]))
    assert [request.mutations[0].insert.table for request in commits] == ["orders"]


def read_through(proxy, replies):
    """Return all replies. The proxy resets the stream after the first."""
    received = []
    for reply in replies:
        received.append(reply)
        proxy.has_reply.set()
    return received


def test_spanner_resumes_after_a_reset(proxy, monkeypatch):
    server = proxy(CreateSession=[SESSION], ExecuteStreamingSql=[spanner_row("a"), spanner_row("b")])
    with spanner_database(server.target, monkeypatch).snapshot() as snapshot:
        assert read_through(server, snapshot.execute_sql("SELECT text")) == [["a"], ["b"]]


def bigtable_row(key):
    cell = {"row_key": key, "family_name": "f", "qualifier": b"q", "value": b"v", "commit_row": True}
    return bigtable_v2.ReadRowsResponse(chunks=[cell])


@pytest.fixture
def bigtable_server(mock, monkeypatch):
    target = mock(unary={"MutateRow": b""}, stream={"ReadRows": [bigtable_row(b"a"), bigtable_row(b"b")]})
    monkeypatch.setenv("BIGTABLE_EMULATOR_HOST", target)


def test_bigtable(bigtable_server):
    classic = bigtable.Client("shop", AnonymousCredentials()).instance("a").table("b")
    assert [row.row_key for row in classic.read_rows()] == [b"a", b"b"]
    with bigtable_data.BigtableDataClient(project="shop") as client, client.get_table("a", "b") as table:
        table.mutate_row(b"a", bigtable_data.SetCell("f", b"q", b"v"))
        assert [row.row_key for row in table.read_rows(bigtable_data.ReadRowsQuery())] == [b"a", b"b"]


async def test_bigtable_aio(bigtable_server):
    async with bigtable_data.BigtableDataClientAsync(project="shop") as client, client.get_table("a", "b") as table:
        await table.mutate_row(b"a", bigtable_data.SetCell("f", b"q", b"v"))
        assert [row.row_key for row in await table.read_rows(bigtable_data.ReadRowsQuery())] == [b"a", b"b"]


def test_bigtable_resumes_after_a_reset(proxy, monkeypatch):
    server = proxy(ReadRows=[bigtable_row(b"a"), bigtable_row(b"b")])
    monkeypatch.setenv("BIGTABLE_EMULATOR_HOST", server.target)
    with bigtable_data.BigtableDataClient(project="shop") as client, client.get_table("a", "b") as table:
        rows = read_through(server, table.read_rows_stream(bigtable_data.ReadRowsQuery()))
    assert [row.row_key for row in rows] == [b"a", b"b"]


def test_bigquery_storage_reads_and_appends(mock, tls):
    def append(requests, context):
        for data in requests:
            offset = bigquery.types.AppendRowsRequest.deserialize(data).offset
            yield bigquery.types.AppendRowsResponse(append_result={"offset": offset})

    page = bigquery.types.ReadRowsResponse(row_count=1, avro_rows={"serialized_binary_rows": bytes(5_000_000)})
    target = mock(stream={"ReadRows": [page] * 4}, two_way={"AppendRows": append}, credentials=tls)
    options = {"credentials": AnonymousCredentials(), "client_options": {"api_endpoint": target}}
    assert list(bigquery.BigQueryReadClient(**options).read_rows("stream")) == [page] * 4
    template = bigquery.types.AppendRowsRequest(write_stream="stream")
    writer = AppendRowsStream(bigquery.BigQueryWriteClient(**options), template)
    futures = [writer.send(bigquery.types.AppendRowsRequest(offset=offset)) for offset in (1, 2)]
    assert [future.result().append_result.offset for future in futures] == [1, 2]
    writer.close()


def test_bigquery_storage_resumes_after_a_reset(proxy):
    pages = [bigquery.types.ReadRowsResponse(row_count=count) for count in (5, 6)]
    server = proxy(ReadRows=pages[:])
    with grpc.insecure_channel(server.target) as channel:
        assert read_through(server, client_on(bigquery.BigQueryReadClient, channel).read_rows("stream")) == pages

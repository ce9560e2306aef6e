"""New Relic's agent records both sides of a call. In its developer mode it sends nothing.

It patches modules as they are imported, so each test is a program of its own.
"""

import subprocess
import sys

import pytest

AGENT = """
import newrelic.agent

settings = newrelic.agent.global_settings()
settings.developer_mode = True
settings.license_key = "0" * 40
for name in dir(settings.utilization):
    if name.startswith("detect_"):
        setattr(settings.utilization, name, False)
newrelic.agent.initialize()
"""
GRPC = """
import grpc
"""
CALLS = """
from concurrent.futures import ThreadPoolExecutor
from queue import Queue

application = newrelic.agent.register_application(timeout=100)
transactions = Queue()


@newrelic.agent.patch_function_wrapper("newrelic.core.stats_engine", "StatsEngine.record_transaction")
def keep(wrapped, instance, args, kwargs):
    transactions.put(args[0])


def unary(request, context):
    if request == b"no":
        context.abort(grpc.StatusCode.NOT_FOUND, "no such text")
    if request == b"bug":
        raise KeyError(request)
    return request


def stream(request, context):
    yield request


handlers = {"A": grpc.unary_unary_rpc_method_handler(unary), "B": grpc.unary_stream_rpc_method_handler(stream)}
server = grpc.server(ThreadPoolExecutor(2), [grpc.method_handlers_generic_handler("s", handlers)])
target = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
server.start()
with newrelic.agent.BackgroundTask(application, "client"), grpc.insecure_channel(target) as channel:
    assert channel.unary_unary("/s/A")(b"a") == b"a"
    assert list(channel.unary_stream("/s/B")(b"b")) == [b"b"]
    for request in b"no", b"bug":
        try:
            channel.unary_unary("/s/A").future(request).result()
        except grpc.RpcError:
            pass
recorded = [transactions.get(timeout=20) for _ in range(5)]
(client,) = [transaction for transaction in recorded if transaction.type == "OtherTransaction"]
assert [call.url for call in client.root.children] == [f"grpc://{target}/s/{name}" for name in "ABAA"]
served = []
for transaction in recorded:
    if transaction is not client:
        assert transaction.trace_id == client.trace_id
        status = {attribute.name: attribute.value for attribute in transaction.agent_attributes}["response.status"]
        served.append((transaction.request_uri.decode(), status, [error.type for error in transaction.errors]))
print(sorted(served))
server.stop(None)
"""


@pytest.mark.parametrize("start", [AGENT + GRPC, GRPC + AGENT], ids=["agent first", "grpc first"])
def test_new_relic(start):
    ended = subprocess.run([sys.executable, "-P", "-c", start + CALLS], stdout=subprocess.PIPE, text=True, check=True)
    served = [
        ("/s/A", "0", []),
        ("/s/A", "2", ["builtins:KeyError"]),
        ("/s/A", "5", ["builtins:Exception"]),
        ("/s/B", "0", []),
    ]
    assert ended.stdout.strip() == str(served)

"""`call` and `describe` need an imported file only if a needed type is in it, and their error then names the file."""

from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

grpc = pytest.importorskip("grpc", reason="grpcio is not installed")
reflection = pytest.importorskip("grpc_reflection.v1alpha.reflection", reason="grpcio-reflection is not installed")
descriptor_pb2 = pytest.importorskip("google.protobuf.descriptor_pb2")
descriptor_pool = pytest.importorskip("google.protobuf.descriptor_pool")


def message(name, **fields):
    typed = [
        {"name": field, "number": number, **({"type": 11, "type_name": kind} if kind else {"type": 9})}
        for number, (field, kind) in enumerate(fields.items(), 1)
    ]
    return {"name": name, "field": typed}


def method(name, request, reply):
    return {"name": name, "input_type": request, "output_type": reply}


def file(name, **content):
    return descriptor_pb2.FileDescriptorProto(name=name, package=name.partition(".")[0], syntax="proto3", **content)


FILES = [
    file("options.proto"),
    file("money.proto", message_type=[message("Money", cents="")]),
    file("common.proto", dependency=["money.proto"], public_dependency=[0]),
    file("bill.proto", dependency=["common.proto"], message_type=[message("Bill", total=".money.Money")]),
    file("note.proto", message_type=[message("Note", text="", answer=".note.Note")]),
    file(
        "shop.proto",
        dependency=["options.proto", "note.proto", "bill.proto"],
        message_type=[message("Order", bill=".bill.Bill")],
        service=[
            {
                "name": "Shop",
                "method": [
                    method("Echo", ".note.Note", ".note.Note"),
                    method("Buy", ".shop.Order", ".shop.Order"),
                    method("Look", ".note.Note", ".shop.Order"),
                ],
            }
        ],
    ),
]
MISSING = {"options.proto", "money.proto"}


class Forgetful(reflection.ReflectionServicer):
    """grpcio's reflection without two files. With `ends_stream`, it reports that by the stream's status."""

    ends_stream = False

    def ServerReflectionInfo(self, requests, context):  # noqa: N802
        for reply in super().ServerReflectionInfo(requests, context):
            files = reply.file_descriptor_response.file_descriptor_proto
            if files and descriptor_pb2.FileDescriptorProto.FromString(files[0]).name in MISSING:
                if self.ends_stream:
                    context.abort(grpc.StatusCode.NOT_FOUND, "not found")
                yield self._file_by_filename(reply.original_request, "unknown")
            else:
                while len(files) > 1:  # the imports, which may be among the missing files
                    files.pop()
                yield reply


@pytest.fixture(params=["error in the reply", "error in the status", "descriptors"])
def shop(request, orbit, tmp_path):
    pool = descriptor_pool.DescriptorPool()
    for descriptor in FILES:
        pool.Add(descriptor)
    servicer = Forgetful(["shop.Shop"], pool)
    servicer.ends_stream = request.param == "error in the status"
    requests = []

    def echo(data, _):
        requests.append(data)
        return data

    options = []
    if request.param == "descriptors":
        present = [descriptor for descriptor in FILES if descriptor.name not in MISSING]
        (tmp_path / "set").write_bytes(descriptor_pb2.FileDescriptorSet(file=present).SerializeToString())
        options = ["--descriptors", tmp_path / "set"]
    with ThreadPoolExecutor(2) as threads:
        handlers = dict.fromkeys(["Echo", "Buy", "Look"], grpc.unary_unary_rpc_method_handler(echo))
        server = grpc.server(threads, [grpc.method_handlers_generic_handler("shop.Shop", handlers)])
        reflection._reflection_pb2_grpc.add_ServerReflectionServicer_to_server(servicer, server)
        address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
        server.start()
        yield SimpleNamespace(ask=lambda *words: orbit("call", address, *words, *options), requests=requests)
        server.stop(None).wait()


def test_what_needs_no_missing_type_works(shop):
    assert shop.ask("shop.Shop/Echo", "-d", '{"text": "hi"}').document == {"text": "hi"}
    assert shop.ask("shop.Shop/Buy").document == {}
    assert shop.ask("list", "shop.Shop").out.split() == ["shop.Shop/Echo", "shop.Shop/Buy", "shop.Shop/Look"]
    assert "rpc Buy(Order) returns (Order);" in shop.ask("describe").out
    assert "money.Money total = 1;" in shop.ask("describe", "bill.Bill").out


@pytest.mark.parametrize(
    "words", [["shop.Shop/Buy", "-d", '{"bill": {"total": {}}}'], ["describe", "money.Money"]], ids=["call", "describe"]
)
def test_the_error_names_the_file_of_a_needed_type_and_nothing_is_sent(shop, words):
    told = shop.ask(*words)
    error, hint = told.err.splitlines()
    assert (told.status, shop.requests) == (1, [])
    assert "'money.Money': it is in an imported file that is missing, 'money.proto' (" in error
    assert "--descriptors" in hint


def test_the_error_names_the_file_of_a_type_that_the_reply_has(shop):
    told = shop.ask("shop.Shop/Look", "-d", r'{"text": "\n\u0000"}')  # as an Order, these bytes have a bill's total
    assert (told.status != 0, len(shop.requests)) == (True, 1)
    assert "'money.proto'" in told.err


def test_a_wrong_name_blames_no_file(shop):
    told = shop.ask("describe", "money.Monee")
    assert told.status == 1
    assert ".proto" not in told.err

"""Reflection as a server, against betterproto's stubs and against grpcio's own reflection client."""

from __future__ import annotations

import asyncio
import concurrent.futures
from collections.abc import Callable
from typing import Any

import betterproto
import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorSet

from orbit_lite.codec import DecodeError
from orbit_lite.codec.descriptors import DescriptorError, DescriptorPool
from orbit_lite.errors import Status
from orbit_lite.services import GrpcHealthService, HealthState, reflection_services
from orbit_lite.services.reflection import shipped_descriptors
from orbit_proto.grpc.reflection import v1, v1alpha

pytestmark = pytest.mark.quick

SERVED = ["orbit.shared.ConnectionService", "grpc.health.v1.Health"]
LISTED = [
    "grpc.health.v1.Health",
    "grpc.reflection.v1.ServerReflection",
    "grpc.reflection.v1alpha.ServerReflection",
    "orbit.shared.ConnectionService",
]
MESSAGES_NEEDS = {
    "orbit/shared/messages.proto",
    "orbit/shared/addressable.proto",
    "orbit/shared/node.proto",
    "google/protobuf/timestamp.proto",
}


@pytest.fixture(params=[v1, v1alpha], ids=["v1", "v1alpha"])
def proto(request: pytest.FixtureRequest) -> Any:
    return request.param


@pytest.fixture
def ask(connect: Any, proto: Any) -> Callable[..., Any]:
    """Ask these questions on one stream. Return (kind, content) of each response."""

    async def ask(*questions: dict[str, Any], **options: Any) -> list[tuple[str, Any]]:
        channel = await connect(*reflection_services(SERVED, **options))
        requests = [proto.ServerReflectionRequest(host="h", **question) for question in questions]
        answers = [answer async for answer in proto.ServerReflectionStub(channel).server_reflection_info(requests)]
        assert [answer.original_request for answer in answers] == requests
        assert {answer.valid_host for answer in answers} == {"h"}
        return [betterproto.which_one_of(answer, "message_response") for answer in answers]

    return ask


def names_of(content: Any) -> list[str]:
    pool = DescriptorPool()
    return [pool.add(file).name for file in content.file_descriptor_proto]


async def test_all_services_are_listed_even_reflection_and_health(ask: Any) -> None:
    [(kind, listed), _] = await ask({"list_services": ""}, {"list_services": "*"})
    assert kind == "list_services_response"
    assert [service.name for service in listed.service] == LISTED


@pytest.mark.parametrize(
    "symbol",
    [
        "orbit.shared.MessageProto",
        "orbit.shared.MessageTargetProto.RoutedUnicast",
        "orbit.shared.InvocationReasonProto",
    ],
)
async def test_a_symbol_is_answered_with_its_file_and_all_that_it_imports(ask: Any, symbol: str) -> None:
    [(kind, content)] = await ask({"file_containing_symbol": symbol})
    assert kind == "file_descriptor_response"
    names = names_of(content)
    assert names[0] == "orbit/shared/messages.proto"
    assert set(names) == MESSAGES_NEEDS
    assert len(names) == len(MESSAGES_NEEDS)


async def test_services_and_methods_are_symbols(ask: Any) -> None:
    answers = await ask(
        {"file_containing_symbol": "orbit.shared.ConnectionService"},
        {"file_containing_symbol": "orbit.shared.ConnectionService.OpenStream"},
    )
    assert {names_of(content)[0] for _, content in answers} == {"orbit/shared/connection.proto"}


async def test_a_stream_gets_dependencies_once_and_requested_files_always(ask: Any) -> None:
    answers = await ask(
        {"file_by_filename": "orbit/shared/messages.proto"},
        {"file_by_filename": "orbit/shared/connection.proto"},
        {"file_by_filename": "orbit/shared/messages.proto"},
    )
    assert [names_of(content) for _, content in answers][1:] == [
        ["orbit/shared/connection.proto"],
        ["orbit/shared/messages.proto"],
    ]


async def test_files_go_out_as_the_bytes_that_protoc_wrote(ask: Any) -> None:
    [(_, content)] = await ask({"file_by_filename": "orbit/transactions/transaction.proto"})
    assert all(file in shipped_descriptors() for file in content.file_descriptor_proto)


@pytest.mark.parametrize(
    ("question", "message"),
    [
        ({"file_by_filename": "no/such.proto"}, "no file is named 'no/such.proto'"),
        ({"file_containing_symbol": "orbit.shared.Nothing"}, "'orbit.shared.Nothing'"),
        ({"file_containing_symbol": ""}, "''"),
        ({"all_extension_numbers_of_type": "no.Type"}, "'no.Type'"),
    ],
)
async def test_an_unknown_name_gets_an_error_answer_and_the_stream_goes_on(
    ask: Any, question: dict[str, str], message: str
) -> None:
    [(kind, error), (second, _)] = await ask(question, {"list_services": ""})
    assert (kind, second) == ("error_response", "list_services_response")
    assert error.error_code == Status.NOT_FOUND
    assert message in error.error_message


async def test_a_message_without_extensions_has_no_numbers(ask: Any, proto: Any) -> None:
    extension = proto.ExtensionRequest("orbit.shared.MessageProto", 1000)
    answers = await ask(
        {"file_containing_extension": extension}, {"all_extension_numbers_of_type": "orbit.shared.MessageProto"}
    )
    [(first, error), (second, numbers)] = answers
    assert (first, error.error_code) == ("error_response", Status.NOT_FOUND)
    assert (second, numbers.base_type_name) == ("all_extension_numbers_response", "orbit.shared.MessageProto")
    assert numbers.extension_number == []


async def test_a_request_without_a_question_is_an_error_answer(ask: Any) -> None:
    [(kind, error)] = await ask({})
    assert (kind, error.error_code) == ("error_response", Status.INVALID_ARGUMENT)


# FileDescriptorSet{file{name "u.proto" package "u" message_type{name "M"} syntax "proto3"}}
USERS = b"\x0a\x19\x0a\x07u.proto\x12\x01u\x22\x03\x0a\x01M\x62\x06proto3"


async def test_descriptors_of_users_are_served_too(ask: Any) -> None:
    [(_, content)] = await ask({"file_containing_symbol": "u.M"}, descriptors=[USERS])
    assert names_of(content) == ["u.proto"]


def set_of(name, package, *messages, **more):
    file = {"name": name, "package": package, "message_type": [{"name": message} for message in messages], **more}
    return FileDescriptorSet(file=[file]).SerializeToString()


@pytest.mark.parametrize(
    ("name", "symbol"),
    [
        ("google/rpc/status.proto", "google.rpc.Status"),
        ("google/protobuf/timestamp.proto", "google.protobuf.Timestamp"),
        ("orbit/lite/raft.proto", "orbit.lite.Removed"),
        ("vendored/node.proto", "orbit.shared.NodeIdProto"),
    ],
)
async def test_the_users_version_of_a_file_wins_and_our_other_files_keep_their_imports(ask, name, symbol):
    given = set_of(name, *symbol.rsplit(".", 1))
    questions = [{"file_containing_symbol": one} for one in ("orbit.shared.MessageProto", symbol)]
    [(_, ours), *answers] = await ask(*questions, {"file_by_filename": name}, descriptors=[given])
    assert [content.file_descriptor_proto[0] in given for _, content in answers] == [True, True]
    assert set(names_of(ours)) == MESSAGES_NEEDS


@pytest.mark.parametrize(("name", "older"), [("u.proto", "A"), ("orbit/u.proto", "Moved")])
async def test_of_two_sets_with_one_file_the_fuller_version_is_served(ask, name, older):
    newer = set_of(name, "u", "A", "B")
    for sets in ([set_of(name, "u", older), newer], [newer, set_of(name, "u", older)]):
        [(_, content)] = await ask({"file_containing_symbol": "u.A"}, descriptors=sets)
        assert content.file_descriptor_proto[0] in newer


def money(fields, values):
    """Return a set with a message and an enum, which have a member for each of these numbers."""
    message = {"name": "M", "field": [{"name": f"f{n}", "number": n, "type": "TYPE_INT32"} for n in fields]}
    enum = {"name": "E", "value": [{"name": f"V{n}", "number": n} for n in values]}
    return set_of("money.proto", "u", message_type=[message], enum_type=[enum])


@pytest.mark.parametrize("newer", [money([1, 2], [0]), money([1], [0, 1])], ids=["field", "value"])
async def test_the_version_with_all_fields_and_enum_values_is_served(ask, caplog, newer):
    for sets in ([money([1], [0]), newer], [newer, money([1], [0])]):
        [(_, content)] = await ask({"file_containing_symbol": "u.M"}, descriptors=sets)
        assert content.file_descriptor_proto[0] in newer
    assert not caplog.records


async def test_versions_that_each_lack_a_field_are_served_with_a_warning(ask, caplog):
    sets = [money([1, 2], [0]), money([1, 3], [0])]
    [(_, content)] = await ask({"file_containing_symbol": "u.M"}, descriptors=sets)
    assert content.file_descriptor_proto[0] in sets[0]
    [warning] = caplog.messages
    assert "'money.proto', and reflection serves the file that lacks u.M.f3 = 3" in warning


def test_two_unrelated_files_of_one_name_are_refused():
    with pytest.raises(DescriptorError, match=r"only one declares b\.M"):
        reflection_services([], descriptors=[set_of("api.proto", "a", "M"), set_of("api.proto", "b", "M")])


async def test_an_extension_is_found_by_its_number_and_its_name(ask, proto):
    note = {"name": "note", "number": 7, "type": "TYPE_STRING", "extendee": ".u.M"}
    [(_, numbers), *answers] = await ask(
        {"all_extension_numbers_of_type": "u.M"},
        {"file_containing_extension": proto.ExtensionRequest("u.M", 7)},
        {"file_containing_symbol": "more.note"},
        descriptors=[USERS, set_of("more.proto", "more", extension=[note])],
    )
    assert numbers.extension_number == [7]
    assert [names_of(content) for _, content in answers] == [["more.proto"]] * 2


def test_bad_descriptors_are_refused_at_once() -> None:
    with pytest.raises(DecodeError):
        reflection_services([], descriptors=[b"\x0a\x05\x0a"])


@pytest.mark.server
async def test_grpcios_reflection_client_reads_the_whole_catalogue(serve: Any) -> None:
    reason = "grpcio and its reflection package are not to be had here"
    grpc = pytest.importorskip("grpc", reason=reason)
    database = pytest.importorskip("grpc_reflection.v1alpha.proto_reflection_descriptor_database", reason=reason)
    descriptor_pool = pytest.importorskip("google.protobuf.descriptor_pool", reason=reason)
    server = await serve(GrpcHealthService(), *reflection_services(SERVED))

    def read() -> tuple[list[str], list[str], list[str]]:
        with grpc.insecure_channel(f"127.0.0.1:{server.port}") as channel:
            known = database.ProtoReflectionDescriptorDatabase(channel)
            pool = descriptor_pool.DescriptorPool(known)
            service = pool.FindServiceByName("orbit.shared.ConnectionService")
            message = pool.FindMessageTypeByName("orbit.lite.GetStatusResponse")
            return (
                sorted(known.get_services()),
                [method.name for method in service.methods],
                [field.name for field in message.fields],
            )

    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        services, methods, fields = await asyncio.get_running_loop().run_in_executor(pool, read)
    assert services == LISTED
    assert methods == ["OpenStream", "GetConnectionInfo"]
    assert fields[:2] == ["node", "cluster_id"]


async def test_it_takes_services_as_well_as_their_names(connect, proto):
    channel = await connect(*reflection_services([GrpcHealthService(HealthState()), "orbit.shared.ConnectionService"]))
    answers = proto.ServerReflectionStub(channel).server_reflection_info(
        [proto.ServerReflectionRequest(list_services="")]
    )
    assert [service.name async for answer in answers for service in answer.list_services_response.service] == LISTED

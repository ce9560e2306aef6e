"""The strategies draw valid values, reach their corners, and can do without Hypothesis only by saying so."""

from __future__ import annotations

import contextlib
import dataclasses
import json
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from random import Random
from typing import get_args, get_type_hints

import betterproto
import pytest
from betterproto.lib.google.protobuf import Struct
from hypothesis import Phase, find, given, settings
from hypothesis import strategies as st
from hypothesis.errors import NoSuchExample

from orbit_lite.converters.presence import fields, is_present
from orbit_lite.model import (
    Acknowledge,
    AddressableReference,
    Content,
    InvocationRequest,
    InvocationResponse,
    Key,
    KeyKind,
    Message,
    NodeInfo,
    RaftCommand,
    StringKey,
    TransactionMessage,
    TransactionVote,
    VoteType,
)
from orbit_lite.testing import strategies as orbit
from orbit_proto.grpc.health.v1 import HealthListResponse
from orbit_proto.orbit.shared import KeyProto, MessageContentProto, NodeInfoProto
from orbit_proto.orbit.transactions import TransactionVoteProto, VoteMessage
from tests.helpers.programs import run_python

pytestmark = pytest.mark.repeated(by="network")


def assert_draws(strategy, condition):
    """Search with a seed of its own, so that the run's seed has no say."""
    search = settings(max_examples=1000, phases=[Phase.generate])
    assert condition(find(strategy, condition, settings=search, random=Random(0)))


@pytest.mark.slow
def test_every_strategy_of_the_module_draws() -> None:
    for name in orbit.__all__:
        strategy = orbit.protos(KeyProto) if name == "protos" else getattr(orbit, name)()
        assert_draws(strategy, lambda _: True)


#: Orbit-RS's InvocationRequestProto has no place for these fields, and drawn messages must survive that wire.
#: tests/actors/wire/test_participation.py varies them on the wire that has them.
NOT_DRAWN = {(InvocationRequest, name) for name in ("transaction", "call_id", "attempt")}


def classes_in(hint):
    """Return the dataclasses that a type names, such as the members of a union."""
    return {hint} if dataclasses.is_dataclass(hint) else set().union(*map(classes_in, get_args(hint)))


def fields_of(classes):
    return {(cls, field.name) for cls in classes for field in dataclasses.fields(cls) if field.init} - NOT_DRAWN


def constant_fields(strategy, classes, examples=500):
    """Return the names of the fields of these classes to which the strategy never gives two different values."""
    constant, first = fields_of(classes), {}

    def all_have_varied(value):
        for cls, name in [place for place in constant if place[0] is type(value)]:
            if first.setdefault((cls, name), getattr(value, name)) != getattr(value, name):
                constant.remove((cls, name))
        return not constant

    search = settings(max_examples=examples, phases=[Phase.generate])
    with contextlib.suppress(NoSuchExample):
        find(strategy, all_have_varied, settings=search, random=Random(0))
    return sorted(f"{cls.__name__}.{name}" for cls, name in constant)


#: The dataclasses that each strategy draws, by its annotation.
DRAWN = {
    name: classes
    for name in orbit.__all__
    if (classes := classes_in(get_type_hints(getattr(orbit, name), localns={"Json": object})["return"]))
}


@pytest.mark.parametrize("name", DRAWN)
def test_a_strategy_varies_every_field(name):
    """Otherwise no round trip would notice that a converter or a stored form drops a new field."""
    assert constant_fields(getattr(orbit, name)(), DRAWN[name]) == [], (
        f"draw these fields in `{name}` of orbit_lite/testing/strategies.py"
    )


def test_every_dataclass_within_a_drawn_value_has_a_strategy():
    drawn = set().union(*DRAWN.values())
    assert NodeInfo in drawn
    for cls, name in fields_of(drawn):
        assert classes_in(get_type_hints(cls)[name]) <= drawn, (
            f"add a public strategy for the class of {cls.__name__}.{name} to orbit_lite/testing/strategies.py"
        )


def test_a_new_field_that_stays_at_its_default_is_found():
    @dataclass
    class Capabilities:
        name: str
        zone: str = ""

    assert constant_fields(st.builds(Capabilities, st.text()), [Capabilities], examples=20) == ["Capabilities.zone"]


@pytest.mark.parametrize("kind", KeyKind)
def test_keys_and_references_keep_to_the_kinds_asked_for(kind: KeyKind) -> None:
    @given(orbit.keys(kinds=[kind]), orbit.addressable_references(kinds=[kind]))
    @settings(max_examples=20)
    def check(key: Key, reference: object) -> None:
        assert key.kind is kind
        assert getattr(reference, "key", key).kind is kind

    check()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("strategy", "members"),
    [
        (orbit.contents(), Content),
        (orbit.transaction_messages(), TransactionMessage),
        (orbit.raft_commands(), RaftCommand),
    ],
    ids=["contents", "transaction messages", "raft commands"],
)
def test_every_member_of_a_union_is_drawn(strategy: st.SearchStrategy[object], members: object) -> None:
    for member in getattr(members, "__args__"):  # noqa: B009  (a union has them, which mypy does not know)
        assert_draws(strategy, lambda value, member=member: isinstance(value, member))  # type: ignore[misc]


def test_node_ids_try_the_text_form() -> None:
    assert_draws(orbit.node_ids(), lambda node_id: ":" in node_id.key and "(" in node_id.key)
    assert_draws(orbit.node_ids(), lambda node_id: node_id.namespace == "")


@given(orbit.node_infos())
def test_a_nodes_lease_is_its_own(info: NodeInfo) -> None:
    assert info.lease is None or info.lease.node_id == info.id


@given(orbit.transaction_votes())
def test_a_yes_has_no_reason(vote: TransactionVote) -> None:
    assert vote.type is not VoteType.YES or vote.reason is None


@given(orbit.invocation_requests())
def test_arguments_are_a_json_array(request: InvocationRequest) -> None:
    assert isinstance(json.loads(request.arguments), list)


@given(orbit.timestamps())
def test_timestamps_are_in_utc(moment: datetime) -> None:
    assert moment.tzinfo is UTC


HELLO, ACTOR = InvocationResponse("hello"), AddressableReference.of("Account", 42)


@given(orbit.messages(content=st.just(HELLO)), orbit.transaction_messages(actor=st.just(ACTOR)))
def test_parts_can_be_replaced(message: Message, transaction_message: TransactionMessage) -> None:
    assert message.content is HELLO
    assert not isinstance(transaction_message, Acknowledge) or transaction_message.participant is ACTOR


# protos


def test_protos_leave_out_and_put_in_every_field() -> None:
    votes = orbit.protos(VoteMessage)
    assert_draws(votes, lambda message: not is_present(message, "vote"))
    assert_draws(votes, lambda message: is_present(message, "vote") and not message.vote)
    assert_draws(orbit.protos(TransactionVoteProto), lambda vote: fields(vote)["reason"] == "")


def test_protos_choose_none_or_one_member_of_a_oneof() -> None:
    contents = orbit.protos(MessageContentProto)
    assert_draws(contents, lambda content: betterproto.which_one_of(content, "content")[0] == "")
    for name in ("error", "info_request", "invocation_response_error"):
        assert_draws(contents, lambda content, name=name: content.is_set(name))  # type: ignore[misc]


def test_protos_draw_enum_numbers_without_a_name() -> None:
    assert_draws(orbit.protos(NodeInfoProto), lambda node: node.status.name is None)


@pytest.mark.slow
def test_a_failing_test_shows_the_message_as_it_was_drawn() -> None:
    @given(orbit.protos(MessageContentProto))
    @settings(database=None)
    def fail(content: MessageContentProto) -> None:
        raise ValueError("this test fails")

    with pytest.raises(ValueError, match="this test fails") as caught:
        fail()
    assert "content=MessageContentProto()" in "\n".join(caught.value.__notes__)


@dataclass(eq=False, repr=False)
class Everything(betterproto.Message):
    """One field of each shape that Orbit's own messages do not have."""

    moments: list[datetime] = betterproto.message_field(1)  # noqa: RUF009  (a field specifier of betterproto's)
    span: timedelta = betterproto.message_field(2)  # noqa: RUF009
    wrapped: bool | None = betterproto.message_field(3, wraps=betterproto.TYPE_BOOL)
    numbers: list[int] = betterproto.sint32_field(4)  # noqa: RUF009
    data: bytes = betterproto.bytes_field(5)
    ratio: float = betterproto.float_field(6)
    inner: Everything = betterproto.message_field(7)  # noqa: RUF009
    by_number: dict[int, str] = betterproto.map_field(  # noqa: RUF009
        8, betterproto.TYPE_INT32, betterproto.TYPE_STRING
    )


@given(orbit.protos(Everything))
@settings(max_examples=30)
def test_protos_know_every_shape_of_field(message: Everything) -> None:
    assert isinstance(bytes(message), bytes)


@given(orbit.protos(HealthListResponse), orbit.protos(Struct))
@settings(max_examples=30)
def test_protos_know_maps_of_messages_and_classes_that_hold_themselves(
    listing: HealthListResponse, struct: Struct
) -> None:
    assert isinstance(listing, HealthListResponse)
    assert isinstance(struct, Struct)


# Without Hypothesis


def test_the_package_loads_without_hypothesis_and_the_strategies_say_what_to_install() -> None:
    program = (
        "import sys; sys.modules['hypothesis'] = None\n"
        "import orbit_lite.testing\n"
        "try:\n    import orbit_lite.testing.strategies\n"
        "except ModuleNotFoundError as error:\n    print(error)"
    )
    done = run_python("-c", program)
    assert done.stdout.strip() == 'orbit_lite.testing.strategies needs Hypothesis: pip install "orbit-lite[testing]"'


@pytest.mark.slow
def test_all_names_of_the_package_load_without_hypothesis_and_a_check_says_what_to_install() -> None:
    program = (
        "import asyncio, sys; sys.modules['hypothesis'] = None\n"
        "from orbit_lite.testing import *\n"
        "try:\n    asyncio.run(check_services([]))\n"
        "except ModuleNotFoundError as error:\n    print(error)"
    )
    done = run_python("-P", "-c", program)
    assert done.stdout.strip() == 'drawing messages needs Hypothesis: pip install "orbit-lite[testing]"'


def test_string_keys_reach_any_script() -> None:
    assert_draws(orbit.keys(), lambda key: isinstance(key, StringKey) and not key.key.isascii())

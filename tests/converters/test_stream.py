"""The stream's messages as bytes, against the converters."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from orbit_lite._base.fast import FAST
from orbit_lite.converters import MessageConverter
from orbit_lite.converters.stream import read_request, read_response, with_id, write_content, write_route
from orbit_lite.errors import SerializationError
from orbit_lite.model import (
    AddressableReference,
    Int32Key,
    InvocationRequest,
    InvocationResponse,
    Message,
    NodeId,
    Unicast,
)
from orbit_lite.testing import strategies
from orbit_proto.orbit.shared import MessageProto

pytestmark = pytest.mark.repeated(by="pythons")

ACTOR = AddressableReference.of("T", "k")
texts = st.builds(
    lambda text, count: text * count, st.text(min_size=1, max_size=4), st.sampled_from([1, 31, 125, 17_000])
)
actors = st.builds(AddressableReference.of, st.just("T"), st.sampled_from(["7", "", "é", 7, 0, -1, Int32Key(7), None]))
nodes = st.sampled_from([None, NodeId("server"), NodeId("n", "test")])
usual = st.builds(
    Message,
    st.integers(-(2**63), 2**63 - 1).filter(bool),
    st.builds(InvocationRequest, actors, st.text(max_size=5), texts) | st.builds(InvocationResponse, texts),
    nodes,
    st.none() | st.builds(Unicast, nodes),
)


def encoded(message):
    return bytes(MessageConverter.to_proto(message))


def is_read_like_the_converters(data):
    """Return whether a fast path takes the bytes, and check what it reads."""
    request, response = read_request(data), read_response(data)
    if request is None and response is None:
        return False
    expected = MessageConverter.from_proto(MessageProto.FromString(data))
    if request is not None:
        assert Message(*request) == expected
    if response is not None:
        assert (response[0], InvocationResponse(response[1])) == (expected.message_id, expected.content)
    return True


@given(usual | strategies.messages())
def test_a_message_is_written_as_the_converters_write_it(message):
    fields = write_route(message.source, message.target) + write_content(message.content, message.attempts)
    assert with_id(message.message_id, fields) == encoded(message)


@given(usual)
def test_usual_messages_take_the_fast_path(message):
    assert is_read_like_the_converters(encoded(message)) == FAST


@given(st.lists(usual | strategies.messages(), min_size=1, max_size=2))
def test_no_message_is_misread_even_if_its_fields_repeat(messages):
    is_read_like_the_converters(b"".join(map(encoded, messages)))


@settings(max_examples=20)
@given(usual, st.binary(max_size=2))
def test_damage_at_any_place_is_not_misread(message, damage):
    data = encoded(message)
    for place in range(min(len(data), 80)):
        assert not is_read_like_the_converters(data[:place])
        for replacement in (damage, bytes([data[place] ^ 1]), bytes([data[place] ^ 128])):
            is_read_like_the_converters(data[:place] + replacement + data[place + 1 :])


@pytest.mark.parametrize("text", [b"\xff", "\ud800"], ids=["bytes", "surrogate"])
def test_text_that_is_no_utf8_is_refused(text):
    for content in (InvocationResponse(text), InvocationRequest(ACTOR, "m", text)):
        with pytest.raises(SerializationError):
            write_content(content)

"""The messages of orbit.lite.Actors, written in pieces, equal those of the codec."""

from __future__ import annotations

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from orbit_lite import codec
from orbit_lite.actors.wire import calls
from orbit_lite.actors.wire.calls import (
    home_field,
    read_call,
    read_result,
    with_attempt,
    with_forwards,
    write_call,
    write_result,
)
from orbit_lite.codec.plan import plan_of
from orbit_lite.errors import SerializationError
from orbit_lite.model import AddressableReference, Attempt, Int32Key, InvocationRequest, NodeId
from orbit_lite.testing import strategies
from orbit_proto.orbit.lite import ActorHome, InvokeRequest, InvokeResponse
from tests import needs

pytestmark = [pytest.mark.quick, pytest.mark.repeated(by="pythons")]

TEXTS = st.text(st.characters(exclude_categories=["Cs"]))


@given(strategies.addressable_references(), TEXTS, TEXTS.filter(bool))
def test_a_written_call_reads_back(reference: AddressableReference, method: str, arguments: str) -> None:
    expected = InvocationRequest(reference, method, arguments.encode())
    for form in (arguments, arguments.encode()):
        data = write_call(reference, method, form)
        assert read_call(data) == (expected, 0)
        assert read_call(data) == (expected, 0)  # known names take the fast path
        assert read_call(with_forwards(with_forwards(data, 1), 300)) == (expected, 300)


@given(TEXTS, st.sampled_from(Attempt), st.integers(0, 300))
def test_a_call_keeps_its_id_in_all_attempts(call_id: str, attempt: Attempt, forwards: int) -> None:
    reference = AddressableReference.of("Account", "a")
    data = write_call(reference, "credit", "[1]", call_id)
    read_call(data)
    expected = InvocationRequest(reference, "credit", b"[1]", call_id=call_id, attempt=attempt)
    assert read_call(with_forwards(with_attempt(data, attempt), forwards)) == (expected, forwards)


def test_an_unknown_kind_of_attempt_is_refused() -> None:
    with pytest.raises(SerializationError, match="attempt"):
        read_call(write_call(AddressableReference.of("A", "k"), "m", "[]") + b"\x48\x09")


@pytest.mark.parametrize(
    ("key", "fields"),
    [("a-1", {"key": "a-1"}), ("", {"key": ""}), (7, {"number": 7}), (Int32Key(7), {"short_number": 7}), (None, {})],
)
def test_a_call_is_the_message_that_any_client_writes(key: str | int | None, fields: dict[str, object]) -> None:
    message = InvokeRequest(type="Account", method="credit", arguments="[1]", **fields)  # type: ignore[arg-type]
    assert read_call(codec.encode(message)) == read_call(
        write_call(AddressableReference.of("Account", key), "credit", "[1]")
    )


@given(TEXTS.filter(bool), TEXTS, TEXTS)
def test_a_call_has_the_bytes_that_the_codec_writes(name: str, key: str, method: str) -> None:
    message = InvokeRequest(type=name, key=key, method=method, arguments="[]")
    assert write_call(AddressableReference.of(name, key), method, "[]") == codec.encode(message)


@pytest.mark.parametrize("text", ["a", "a" * 127, "a" * 128, "ä", "ä" * 127])
def test_short_and_long_fields_have_the_bytes_that_the_codec_writes(text: str) -> None:
    for arguments, call_id in ((text, "id"), ("[]", text)):
        message = InvokeRequest(type="A", key="k", method="m", arguments=arguments, call_id=call_id)
        assert write_call(AddressableReference.of("A", "k"), "m", arguments, call_id) == codec.encode(message)
    assert write_result(text) == codec.encode(InvokeResponse(value=text))
    assert read_result(write_result(text)) == (text, None)


def test_a_call_without_arguments_has_none() -> None:
    request, _ = read_call(codec.encode(InvokeRequest(type="Account", method="balance")))
    assert request.arguments == b"[]"


@pytest.mark.parametrize("data", [b"\x0a", codec.encode(InvokeRequest(key="a")), b""])
def test_a_call_without_an_actor_is_an_error(data: bytes) -> None:
    with pytest.raises(SerializationError):
        read_call(data)


@given(TEXTS)
def test_a_result_is_the_message_that_any_client_reads(value: str) -> None:
    data = write_result(value)
    assert codec.decode(InvokeResponse, data).value == value
    assert read_result(data) == (value, None)


@given(st.binary(max_size=4) | st.binary(max_size=200).map(lambda rest: b"\x0a" + bytes([len(rest) % 128]) + rest))
@example(b"\x0a")
@example(b"\x0a\x01\xff")
@example(b"\x0a\x001")
def test_the_two_ways_to_read_a_result_agree(data: bytes) -> None:
    def outcome() -> object:
        try:
            return read_result(data)
        except SerializationError:
            return "refused"

    fast = outcome()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(calls, "FAST", False)
        assert outcome() == fast


def test_the_last_home_in_a_result_counts() -> None:
    data = write_result("1") + home_field(NodeId("a"), "http://a:1") + home_field(NodeId("b"), "http://b:1")
    assert read_result(data) == ("1", ("(default:b)", "http://b:1"))
    assert codec.decode(InvokeResponse, data).home == ActorHome("(default:b)", "http://b:1")


def test_text_without_a_utf8_form_is_refused() -> None:
    with pytest.raises(SerializationError):
        write_call(AddressableReference.of("A", "a"), "m", '["\ud800"]')


def test_the_reader_has_the_fields_of_the_schema() -> None:
    """`_Call` equals InvokeRequest, but reads one field as bytes."""
    fields = {field.name: (field.number, field.oneof) for field in plan_of(calls._Call).fields}
    assert fields == {field.name: (field.number, field.oneof) for field in plan_of(InvokeRequest).fields}


KNOWN = write_call(AddressableReference.of("A", "k"), "m", "[]")


@example(b"", KNOWN[:-4])
@example(b"\x38\x02", KNOWN)
@example(b"\x38\x82\x01", KNOWN)
@example(b"\x38\x01\x38\x02", KNOWN)
@example(b"\x42\x02ab", KNOWN)
@example(b"\x42\x02ab\x38\x01", KNOWN)
@example(b"\x42\x02a", KNOWN)
@example(b"\x42\x80\x01" + b"a" * 128, KNOWN)
@example(b"\x42\x02\xc3\xa4", KNOWN)
@example(b"\x42\x01a\x42\x01b", KNOWN)
@example(b"\x32\x00", KNOWN[:-4])
@example(b"\x32\x80\x01" + b" " * 128, KNOWN[:-4])
@given(st.binary(max_size=60), st.sampled_from([b"", KNOWN[:-4], KNOWN[:-3], KNOWN]))
def test_the_two_ways_to_read_a_call_agree(rest: bytes, known: bytes) -> None:
    read_call(KNOWN)
    data = known + rest
    try:
        expected = calls._read_any(data)
    except SerializationError:
        with pytest.raises(SerializationError):
            read_call(data)
    else:
        assert read_call(data) == expected


@needs.fast_paths
def test_a_call_that_was_passed_on_once_is_known_too(monkeypatch: pytest.MonkeyPatch) -> None:
    read_call(KNOWN)
    monkeypatch.delattr(calls, "_read_any")
    assert read_call(with_forwards(KNOWN, 1))[1] == 1
    assert read_call(with_forwards(write_call(AddressableReference.of("A", "k"), "m", "[]", "id"), 1))[1] == 1


@pytest.mark.parametrize("key", [0, 1, 127, 128, 1 << 62, -1, Int32Key(300), Int32Key(-1)])
@needs.fast_paths
def test_a_call_of_an_actor_with_a_number_is_known_too(key: int | Int32Key) -> None:
    reference = AddressableReference.of("Counter", key)
    data = write_call(reference, "add", "[1]", "id")
    read_call(data)
    assert calls.read_short(data) == (reference, "add", b"[1]", "id", 0)


def test_the_table_of_known_calls_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(calls, "_REMEMBERED", 3)
    for key in range(20):
        read_call(write_call(AddressableReference.of("A", f"k{key}"), "m", "[]"))
    read_call(write_call(AddressableReference.of("A", "k" * 1000), "m", "[]"))
    assert len(calls._KNOWN) <= 3

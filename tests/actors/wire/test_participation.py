"""What nodes and clients tell each other about transactions reads back as it was written."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite import codec
from orbit_lite.actors.wire.participation import (
    OutcomeConverter,
    TrailConverter,
    TransactedCallConverter,
    TransactedResultConverter,
)
from orbit_lite.errors import ConversionError
from orbit_lite.model import Attempt, InvocationRequest, Outcome
from orbit_lite.model.participation import Held, Tentative, Trail, TransactionContext, Wait
from orbit_lite.model.records import Change
from orbit_lite.model.rows import IndexKey, SpaceChange
from orbit_lite.testing import strategies
from orbit_proto.orbit import lite

NUMBERS = st.integers(0, (1 << 64) - 1)
TEXTS = st.text(st.characters(exclude_categories=["Cs"]), max_size=20)
ACTORS = strategies.addressable_references().filter(lambda actor: ":" not in actor.addressable_type)
CONTEXTS = st.builds(TransactionContext, NUMBERS, TEXTS, NUMBERS, strategies.node_ids(), NUMBERS)
CHANGES = st.builds(Change, ACTORS, NUMBERS, NUMBERS, NUMBERS, st.none() | st.binary(max_size=9))
BYTES = st.binary(max_size=3)
SPACES = st.builds(SpaceChange, st.dictionaries(BYTES, st.none() | BYTES), st.booleans(), BYTES, st.none() | BYTES)
INDEX_KEYS = st.lists(st.builds(IndexKey, TEXTS, st.none() | BYTES, st.booleans(), st.booleans()), max_size=3)
CHANGES |= st.builds(
    replace, CHANGES, spaces=st.dictionaries(TEXTS, SPACES, max_size=2), index_keys=INDEX_KEYS.map(tuple)
)
WAITS = st.builds(Wait, ACTORS, st.floats(0, 1e10), strategies.node_ids(), NUMBERS, transaction=st.none() | CONTEXTS)
CALLS = st.builds(
    InvocationRequest,
    ACTORS,
    TEXTS.filter(bool),
    st.just(b"[1]"),
    transaction=CONTEXTS,
    call_id=TEXTS,
    attempt=st.sampled_from(Attempt),
)


@given(CALLS, st.integers(0, 3))
def test_a_call_keeps_its_transaction(call: InvocationRequest, forwards: int) -> None:
    data = codec.encode(TransactedCallConverter.to_proto(call, forwards))
    assert TransactedCallConverter.from_proto(codec.decode(lite.TransactedCall, data)) == (call, forwards)


@given(TEXTS, st.builds(Held, strategies.node_ids(), NUMBERS, st.none() | CHANGES, NUMBERS))
def test_a_result_keeps_what_the_transaction_holds(text: str, held: Held) -> None:
    data = codec.encode(TransactedResultConverter.to_proto(Tentative.of(text, held)))
    result = TransactedResultConverter.from_proto(codec.decode(lite.TransactedResult, data))
    assert isinstance(result, Tentative)
    assert (str.__str__(result), result.held) == (text, held)


@given(st.builds(Trail, ACTORS, st.lists(WAITS, max_size=3).map(tuple)))
def test_a_trail_of_waiting_calls_reads_back(trail: Trail) -> None:
    data = codec.encode(TrailConverter.to_proto(trail))
    assert TrailConverter.from_proto(codec.decode(lite.WaitTrail, data)) == trail


def test_an_outcome_reads_back() -> None:
    for outcome in (Outcome(is_committed=True, result="[1]"), Outcome(is_committed=False)):
        assert OutcomeConverter.from_proto(OutcomeConverter.to_proto(outcome)) == outcome


def test_a_call_without_a_transaction_is_refused() -> None:
    with pytest.raises(ConversionError, match="transaction: missing"):
        TransactedCallConverter.from_proto(lite.TransactedCall(call=b"\x0a\x01A\x2a\x01m"))

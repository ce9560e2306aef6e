"""With their metadata, transaction messages arrive as they were sent."""

import random
from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.converters import TransactionMessageConverter, TransactionTargetConverter
from orbit_lite.errors import ConversionError
from orbit_lite.model import AddressableReference, Commit, Int32Key, NodeId, TransactionId
from orbit_lite.rpc import CallContext, Metadata
from orbit_lite.rpc.context import Peer, call_scope
from orbit_lite.services.transactions.key_kinds import KINDS_METADATA, KindReader, kinds_metadata
from orbit_lite.services.transactions.service import MAX_TARGETS
from orbit_lite.testing import strategies

COMMIT = Commit(TransactionId("1", NodeId("shop"), datetime(2020, 1, 1, tzinfo=UTC)))
ACTORS = [AddressableReference.of("T", key) for key in (7, Int32Key(7), "7", None)]


def received(targets, message, metadata):
    targets = [TransactionTargetConverter.from_proto(TransactionTargetConverter.to_proto(target)) for target in targets]
    message = TransactionMessageConverter.from_proto(TransactionMessageConverter.to_proto(message))
    with call_scope(CallContext("/a/b", Peer("127.0.0.1"), Metadata(metadata))):
        return KindReader(lambda _: None).restore(targets, message)


@given(st.lists(st.sampled_from(ACTORS), max_size=12), strategies.transaction_messages())
def test_every_key_keeps_its_kind(targets, message):
    assert received(targets, message, kinds_metadata(targets, message)) == (targets, message)


def test_the_kinds_of_the_largest_broadcast_fit_into_the_headers_of_any_peer():
    targets = random.Random(0).choices(ACTORS, k=MAX_TARGETS)
    assert len(kinds_metadata(targets, COMMIT)[KINDS_METADATA]) < 4096


@pytest.mark.parametrize("packed", [b"", b"\xff", b"\x00\x00"], ids=bytes.hex)
def test_kinds_that_do_not_fit_are_refused(packed):
    with pytest.raises(ConversionError, match="does not fit"):
        received(ACTORS[:1], COMMIT, {KINDS_METADATA: packed})

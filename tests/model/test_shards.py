"""Names of shards, and the shard of an actor."""

from __future__ import annotations

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.errors import ParseError
from orbit_lite.model import AddressableReference, Int32Key, NodeId
from orbit_lite.model.shards import MAX_SHARDS, read_ports, shard_id, shard_of, shard_tags, split_shard


def test_the_shard_follows_from_the_crc_32_of_the_name_whatever_kind_the_key_has() -> None:
    found = {shard_of(AddressableReference.of("Account", key), 1 << 32) for key in ("7", 7, Int32Key(7))}
    assert found == {0x165F1B30}


@pytest.mark.parametrize("count", [2, 3, 8])
def test_numbered_actors_spread_evenly(count: int) -> None:
    shares = Counter(shard_of(AddressableReference.of("User", number), count) for number in range(1_000 * count))
    assert max(shares.values()) < 1_080


@given(st.text("a/:-\n1", min_size=1), st.integers(0, MAX_SHARDS - 1))
def test_an_id_names_node_and_shard_also_as_text(key: str, index: int) -> None:
    assert split_shard(NodeId.parse(str(shard_id(NodeId(key), index)))) == (NodeId(key), index)


@pytest.mark.parametrize("key", ["/shard-1", "a)/shard-1", "a/shard-0", "a/shard-01", "a/shard-1000"])
def test_other_ids_are_those_of_nodes(key: str) -> None:
    assert split_shard(NodeId(key)) == (NodeId(key), 0)


@given(st.lists(st.integers(1, 65535), max_size=MAX_SHARDS - 1))
def test_tags_carry_the_ports(ports: list[int]) -> None:
    assert read_ports(shard_tags(ports)) == tuple(ports)


@pytest.mark.parametrize("text", ["", "0", "65536", "1,", "-1", "²", ",".join("1" * MAX_SHARDS)], ids=range(7))
def test_malformed_ports_are_refused(text: str) -> None:
    with pytest.raises(ParseError):
        read_ports({"orbit-lite.shard-ports": text})

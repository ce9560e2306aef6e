"""The values in etcd are what the documentation says, and nothing else in them does harm."""

from __future__ import annotations

import json
import re
from pathlib import Path

from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.directory.etcd.keys import OWNERS, Entry, Member, Owner, partition_of
from orbit_lite.errors import ParseError

PAGE = (Path(__file__).parents[3] / "docs/reference/etcd-keys.md").read_text(encoding="utf-8")
MEMBER, PARTITIONS = map(json.loads, re.findall(r"```json\n(.*?)```", PAGE, re.DOTALL))
KEY = "members/default:node-1"


def read(key: str, document: object, lease: int = 7) -> object:
    return Entry(key, json.dumps(document).encode(), 1, lease).content


def test_the_documented_values_are_valid_and_unknown_fields_are_ignored() -> None:
    member = read(KEY, MEMBER | {"of a later version": 1})
    assert isinstance(member, Member)
    assert json.loads(member.encode()) == MEMBER
    assert read(OWNERS, {"partitions": PARTITIONS["partitions"] * 64}) == (Owner(0x694D77AA9E38260F, 1800000000),) * 64
    assert f"`Account:s:alice` is in partition {partition_of('Account:s:alice')}." in PAGE


def test_a_member_needs_its_own_key_and_a_lease() -> None:
    assert isinstance(read("members/default:other", MEMBER), ParseError)
    assert isinstance(read(KEY, MEMBER, lease=0), ParseError)


@given(st.sampled_from(sorted(MEMBER)), st.none() | st.integers() | st.floats() | st.text() | st.lists(st.integers()))
def test_any_value_of_a_field_gives_a_member_or_an_error(field: str, value: object) -> None:
    assert isinstance(read(KEY, MEMBER | {field: value}), Member | ParseError)
    assert isinstance(read(OWNERS, {"partitions": [value] * 64}), ParseError)

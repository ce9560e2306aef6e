"""What an actor's state is on disk, and what happens to it when its class changes."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, ClassVar

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.actors import ActorSystem, actor
from orbit_lite.actors.state import StateType, state_type
from orbit_lite.actors.values.record import Upgrade, split_stamp
from orbit_lite.errors import ClusterError, ConfigurationError, Executed, SerializationError
from orbit_lite.model import AddressableReference
from orbit_proto.orbit.shared import NodeIdProto

if TYPE_CHECKING:
    from pathlib import Undefined  # type: ignore[attr-defined]

    from tests.helpers.memory_records import MemoryRecords

pytestmark = [pytest.mark.pypy, pytest.mark.quick]


@dataclass
class Old:
    euros: int = 0


@dataclass
class New:
    cents: int = 0
    tags: set[str] = field(default_factory=set)


@dataclass(frozen=True)
class Fixed:
    cents: int = 0


def state(cls: Any, *upgrades: Upgrade) -> StateType:
    found = state_type(type("Account", (), {"__annotations__": {"state": cls}, "__module__": __name__}), upgrades)
    assert found is not None
    return found


def cents_for_euros(fields: dict[str, Any]) -> None:
    fields["cents"] = fields.pop("euros") * 100


def with_tag(fields: dict[str, Any]) -> None:
    fields["tags"] = ["old"]


@pytest.mark.parametrize("value", [New(), New])
def test_a_state_without_an_annotation_is_refused(value: object) -> None:
    with pytest.raises(ConfigurationError, match=r"Account\.state needs an annotation.*`state: New`"):
        state_type(type("Account", (), {"state": value}))


def test_a_field_of_another_type_needs_an_upgrade() -> None:
    with pytest.raises(SerializationError, match=r"the state\.cents must be int, not the text 'five'.*upgrades="):
        state(New).load(b'{"cents":"five"}')


@given(st.builds(New, st.integers(), st.sets(st.text(st.characters(exclude_categories=["Cs"])))))
def test_a_state_comes_back_as_it_was(value: New) -> None:
    kind = state(New)
    assert kind.load(kind.dump(value)) == value
    assert kind.dump(kind.load(kind.dump(value))) == kind.dump(value)


def test_a_new_actor_has_the_defaults() -> None:
    assert state(New).new() == New()
    assert split_stamp(state(New).dump(New(5, {"b", "a"})))[0] == b'{"cents":5,"tags":["a","b"]}'


def test_a_field_that_was_added_takes_its_default() -> None:
    assert state(New).load(b'{"cents":5}') == New(5)


def test_a_field_that_was_removed_stays_in_the_record() -> None:
    kind = state(New)
    loaded = kind.load(b'{"cents":5,"nick":"al"}')
    loaded.cents = 6
    assert split_stamp(kind.dump(loaded))[0] == b'{"cents":6,"tags":[],"nick":"al"}'


def test_upgrades_run_once_each_in_their_order() -> None:
    old, newer = state(Old), state(New, cents_for_euros)
    first = newer.load(old.dump(Old(5)))
    assert first == New(500)
    newest = state(New, cents_for_euros, with_tag)
    assert newest.load(newer.dump(first)) == New(500, {"old"})
    assert newest.load(old.dump(Old(5))) == New(500, {"old"})


def test_a_node_with_an_older_class_refuses_an_upgraded_state() -> None:
    written = state(New, cents_for_euros).dump(New(500))
    with pytest.raises(ClusterError, match=r"Old has had 1 upgrades, and this node knows 0: update the node") as raised:
        state(Old).load(written)
    assert (raised.value.executed, raised.value.retryable) == (Executed.NO, True)


@dataclass
class Loose:
    names: dict[str, int] = field(default_factory=dict)
    anything: Any = None


@pytest.mark.parametrize(
    ("value", "problem"),
    [
        (New(1.5), r"must be int, not 1\.5"),  # type: ignore[arg-type]
        (Loose({5: 1}), "must have text as keys"),  # type: ignore[dict-item]
        (Loose(anything=[{"a": {5: 1}}]), "must have text as keys"),
        (Loose(anything=[Fixed()]), "Fixed is not "),
        (Loose(anything=float("nan")), "not JSON compliant"),
        (Loose(anything="\ud800"), "surrogates not allowed"),
    ],
)
def test_a_value_that_would_not_come_back_is_not_written(value: Any, problem: str) -> None:
    with pytest.raises(SerializationError, match=f"the state.*{problem}"):
        state(type(value)).dump(value)


@pytest.mark.parametrize("data", [b"", b"{", b"[]", b'{"cents":"5"}', b"\xff"])
def test_a_damaged_record_is_refused(data: bytes) -> None:
    with pytest.raises(SerializationError, match="the state"):
        state(New).load(data)


@dataclass
class NoDefault:
    cents: int


@pytest.mark.parametrize(
    ("cls", "problem"),
    [
        (NoDefault, "every field of a state needs a default"),
        ("Missing", "name 'Missing' is not defined; define it at the top level"),
    ],
)
def test_a_class_that_cannot_be_a_state_is_refused(cls: Any, problem: str) -> None:
    with pytest.raises(ConfigurationError, match=problem):
        state(cls)


class Base:
    state: New


class Account(Base):
    other: Undefined
    kind: ClassVar[int] = 1


def test_only_the_annotation_of_the_state_is_read() -> None:
    found = state_type(Account)
    assert found is not None
    assert found.new() == New()
    assert state_type(int) is None


def test_a_message_is_a_state_by_the_rules_of_its_schema() -> None:
    kind = state(NodeIdProto)
    message = kind.load(kind.dump(NodeIdProto(key="a")) + b"\xf8\x07\x01")  # a field that the schema does not know
    assert message.key == "a"
    assert kind.dump(message).endswith(b"\xf8\x07\x01")


@actor("Purse")
class Purse:
    state: Fixed

    async def add(self, cents: int) -> int:
        self.state = replace(self.state, cents=self.state.cents + cents)
        return self.state.cents


async def test_a_state_that_is_replaced_keeps_what_a_newer_class_wrote(
    host: Callable[..., ActorSystem], records: MemoryRecords
) -> None:
    purse = AddressableReference.of("Purse", "a")
    system = host(Purse, records=records)
    await system.invoke(purse, "add", [1])
    await system.close()
    records.rows[purse].state = b'{"cents":1,"currency":"EUR"}'
    assert await host(Purse, records=records).invoke(purse, "add", [1]) == 2
    assert records.rows[purse].state == b'{"cents":2,"currency":"EUR"}'


async def test_a_call_learns_that_another_node_may_run_it(
    host: Callable[..., ActorSystem], records: MemoryRecords
) -> None:
    purse = AddressableReference.of("Purse", "a")
    system = host(Purse, records=records)
    await system.invoke(purse, "add", [1])
    await system.close()
    records.rows[purse].state = b'{"$upgrades":1}'
    with pytest.raises(ClusterError, match="update the node") as raised:
        await host(Purse, records=records).invoke(purse, "add", [1])
    assert (raised.value.executed, raised.value.retryable) == (Executed.NO, True)

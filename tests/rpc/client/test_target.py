"""A target keeps the data of each method, and never uses it for other message types."""

from __future__ import annotations

from dataclasses import dataclass

import betterproto
import pytest

from orbit_lite.rpc.client import target as module
from orbit_lite.rpc.client.credentials import Credentials
from orbit_lite.rpc.client.target import Target, UnaryMethod
from orbit_lite.rpc.endpoint import Endpoint
from orbit_lite.rpc.rpc_config import TransportConfig
from orbit_lite.rpc.wire.errors import ResourceExhausted

PATH = "/test.Notes/Write"


@dataclass(eq=False, repr=False)
class Note(betterproto.Message):
    text: str = betterproto.string_field(1)


@dataclass(eq=False, repr=False)
class Number(betterproto.Message):
    value: int = betterproto.uint64_field(1)


def make() -> Target:
    return Target(Endpoint.parse("a:1"), TransportConfig(max_message_size=100), Credentials())


def test_a_method_is_found_once_for_its_types() -> None:
    target = make()
    first = target.method(PATH, Note, Number)
    assert target.method(PATH, Note, Number) is first
    assert (first.method.path, first.method.request_type, first.method.reply_type) == (PATH, Note, Number)
    assert first.frame(Note(text="hi")) == b"\0\0\0\0\4\x0a\2hi"
    assert first.decode(b"\x08\7") == Number(value=7)
    with pytest.raises(ResourceExhausted):
        first.frame(Note(text="x" * 100))


@pytest.mark.parametrize("types", [(Number, Number), (Note, Note)])
def test_other_types_on_the_same_path_are_another_method(types: tuple[type, type]) -> None:
    target = make()
    first = target.method(PATH, Note, Number)
    other: UnaryMethod[object] = target.method(PATH, *types)
    assert (other.method.request_type, other.method.reply_type) == types
    assert target.method(PATH, Note, Number).method is first.method


def test_the_number_of_remembered_methods_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_METHODS", 3)
    target = make()
    first = target.method(PATH, Note, Number)
    for number in range(3):
        target.method(f"{PATH}{number}", Note, Number)
    assert target.method(PATH, Note, Number) is not first

"""On a Python whose code objects are unknown, compiled functions get their names by way of the syntax tree."""

import dataclasses
import inspect

import betterproto
import pytest

from orbit_lite.codec import Message, decode, encode
from orbit_lite.codec.json import from_json, to_json

pytestmark = pytest.mark.pypy

#: Besides an ordinary name: the constructor's own variables, and its globals.
NAMES = ["plain", "self", "a0", "a1", "d", "g0", "k0", "n1", "attr0", "unset", "type", "list", "list_to_keep"]


@pytest.fixture(params=[True, False], ids=["known", "unknown"])
def cls(request, monkeypatch):
    monkeypatch.setattr("orbit_lite.codec.compile.IS_KNOWN_PYTHON", request.param)
    fields = [(name, int, betterproto.int32_field(number)) for number, name in enumerate(NAMES, 1)]
    fields += [("many", list[int], betterproto.int32_field(14)), ("one", int, betterproto.int32_field(15, group="of"))]
    return dataclasses.make_dataclass("Odd", fields, bases=(Message,), eq=False, repr=False)


def test_each_field_gets_its_own_argument_and_its_own_number(cls):
    values = {name: number for number, name in enumerate(NAMES, 1)}
    message = cls(**values, many=[14], one=15)
    expected = b"".join(bytes([number << 3, number]) for number in values.values()) + b"\x72\x01\x0e\x78\x0f"
    assert encode(message) == encode(from_json(cls, to_json(message))) == expected
    assert {name: getattr(decode(cls, expected), name) for name in NAMES} == values
    assert encode(cls()) == b""
    assert list(inspect.signature(cls.__init__).parameters)[1:] == [*NAMES, "many", "one"]

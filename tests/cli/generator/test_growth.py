"""The work of each operation on a message grows in proportion to the message."""

import copy
import pickle

import pytest

from orbit_lite.codec import EncodeError, decode, encode
from orbit_lite.codec.json import JsonError, from_json, to_json
from orbit_lite.codec.text import from_text, to_text
from tests.helpers.tracing import on_each_call

SCHEMA = """
syntax = "proto3";
import "google/protobuf/struct.proto";
message Sum {
  repeated Sum parts = 1; Sum inner = 2; map<string, Sum> named = 3; oneof kind { Sum negated = 4; }
  google.protobuf.Value plain = 5; int32 number = 6; double cost = 7; repeated int64 ids = 8;
}
"""
LEVELS = {
    "list": lambda cls, inner: cls(parts=[inner]),
    "field": lambda cls, inner: cls(inner=inner),
    "map": lambda cls, inner: cls(named={"a": inner}),
    "oneof": lambda cls, inner: cls(negated=inner),
    "beside NaN": lambda cls, inner: cls(inner=inner, cost=float("nan")),
}


@pytest.fixture(scope="module")
def cls(make, nullable):
    return make(SCHEMA, nullable=nullable).module().Sum


def build(cls, shape, size, number):
    if shape == "wide":
        return cls(named={str(at): cls(number=at) for at in range(size)}, parts=[cls(number=number)] * size)
    if shape == "wide Struct":
        return cls.from_dict({"plain": {str(at): [number] for at in range(size)}})
    if shape == "deep Struct":
        plain = number
        for _ in range(size):
            plain = [plain]
        return cls.from_dict({"plain": plain})
    message = cls(number=number)
    for _ in range(size):
        message = LEVELS[shape](cls, message)
    return message


def refused(error, function, *arguments):
    with pytest.raises(error):
        function(*arguments)


def operations(cls, shape, size):
    message, same, different = (build(cls, shape, size, number) for number in (1, 1, 2))
    data, tree, text = encode(message), to_json(message), to_text(message)
    return {
        "==": lambda: message == same or pytest.fail("they are equal"),
        "!=": lambda: message != different or pytest.fail("they differ"),
        "bool": lambda: bool(message),
        "repr": lambda: repr(message),
        "deepcopy": lambda: copy.deepcopy(message),
        "pickle": lambda: pickle.dumps(message),
        "encode": lambda: encode(message),
        "decode": lambda: decode(cls, data),
        "to_json": lambda: to_json(message),
        "to_json of an unusual value": lambda: to_json(cls(inner=message, number=True)),
        "to_json of a wrong value": lambda: refused(EncodeError, to_json, cls(inner=message, number="a")),
        "from_json": lambda: from_json(cls, tree),
        "from_json of a wrong value": lambda: refused(JsonError, from_json, cls, tree | {"number": "a"}),
        "to_dict": message.to_dict,
        "from_dict": lambda: cls.from_dict(tree),
        "to_pydict and back": lambda: cls().from_pydict(message.to_pydict()),
        "to_text": lambda: to_text(message),
        "from_text": lambda: from_text(cls, text),
    }


def count_calls(name, operation, limit=100_000):
    """Return the number of calls of Python functions. Fail at the limit, since the operation might never end."""
    calls = 0

    def count(code):
        nonlocal calls
        calls += 1
        if calls > limit:
            pytest.fail(f"{name} makes over {limit} calls")

    with on_each_call(count):
        operation()
    return calls


@pytest.mark.parametrize("shape", [*LEVELS, "deep Struct", "wide", "wide Struct"])
def test_ten_times_the_size_takes_about_ten_times_the_calls(cls, shape):
    large = operations(cls, shape, 40)
    for name, small in operations(cls, shape, 4).items():
        small()  # the first use compiles and builds tables
        count_calls(name, large[name], limit=12 * count_calls(name, small))


def test_packed_ids_take_no_call_each(cls):
    message = cls(ids=[16_383, 16_384, 2**21 - 1, 2**21, 2**28 - 1] * 100)
    assert decode(cls, encode(message)) == message
    count_calls("encode", lambda: encode(message), limit=50)

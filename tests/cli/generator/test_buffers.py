"""A `bytes` field takes any buffer. The message then acts as if it held the buffer's bytes."""

import copy
import mmap
import pickle
from array import array

import pytest

from orbit_lite.codec import EncodeError, encode
from orbit_lite.codec.descriptors import DescriptorPool
from orbit_lite.codec.json import to_json
from orbit_lite.codec.text import to_text

SCHEMA = """syntax = "proto3";
import "google/protobuf/wrappers.proto";
message Row { bytes data = 1; }
message Holder {
  bytes single = 1;
  optional bytes maybe = 2;
  repeated bytes several = 3;
  map<string, bytes> named = 4;
  google.protobuf.BytesValue wrapped = 5;
  oneof choice { bytes chosen = 6; }
  Row row = 7;
  repeated Row rows = 8;
  bytes far = 300;
}
"""


def numpy():
    return pytest.importorskip("numpy")


def mapped(data):
    memory = mmap.mmap(-1, len(data))
    memory.write(data)
    return memory


#: Makes each buffer, and has the bytes that it stands for.
BUFFERS = {
    "bytearray": (lambda: bytearray(b"ab"), b"ab"),
    "memoryview": (lambda: memoryview(b"abc")[1:], b"bc"),
    "empty": (lambda: memoryview(b""), b""),
    "with gaps": (lambda: memoryview(b"abcd")[::2], b"ac"),
    "wide items": (lambda: memoryview(b"abcd" * 50).cast("I"), b"abcd" * 50),
    "array": (lambda: array("H", b"abcd"), b"abcd"),
    "mmap": (lambda: mapped(b"abc"), b"abc"),
    "numpy": (lambda: numpy().array([1, 2], "<u2"), b"\1\0\2\0"),
    "false numpy": (lambda: numpy().zeros(1, "u1"), b"\0"),
    "empty numpy": (lambda: numpy().zeros((2, 0)), b""),
    "transposed": (lambda: numpy().array([[1, 2], [3, 4]], "u1").T, b"\1\3\2\4"),
    "records": (lambda: numpy().array([(1,), (2,)], [("One", "u1")]), b"\1\2"),
    "Arrow": (lambda: pytest.importorskip("pyarrow").py_buffer(b"\xffa"), b"\xffa"),
}

PLACES = {
    **dict.fromkeys(["single", "maybe", "wrapped", "chosen", "far"], lambda value, row: value),
    "several": lambda value, row: [b"x", value],
    "named": lambda value, row: {"key": value},
    "row": lambda value, row: row(data=value),
    "rows": lambda value, row: [row(data=value) for _ in range(5)],
}


@pytest.fixture(scope="module", params=["default", "unset none", "pool"])
def holding(make, request):
    """Return a function that makes a message with a value in one of PLACES."""
    made = make(SCHEMA, nullable=request.param == "unset none")
    class_of = made.classes.get
    if request.param == "pool":
        pool = DescriptorPool()
        for name in "google/protobuf/wrappers.proto", "0.proto":
            pool.add(made.pool.FindFileByName(name).serialized_pb)
        class_of = pool.message

    def holding(place, value):
        if place == "wrapped" and request.param == "pool":  # there, a wrapper is a message of betterproto's own class
            place = "single"
        return class_of("Holder")(**{place: PLACES[place](value, class_of("Row"))})

    return holding


@pytest.mark.parametrize("kind", BUFFERS)
def test_a_buffer_acts_as_its_bytes(holding, kind):
    make_buffer, data = BUFFERS[kind]
    for place in PLACES:
        message = holding(place, make_buffer())
        plain = holding(place, data)
        for convert in encode, bytes, len, to_json, to_text, bool, type(plain).to_dict:
            assert convert(message) == convert(plain), (place, convert)
        assert message == plain == holding(place, make_buffer()) == message, place
        assert message != holding(place, data + b"!"), place
        assert (message == type(plain)()) is (plain == type(plain)()), place
        assert copy.copy(message) == copy.deepcopy(message) == plain, place


def test_a_pickle_has_the_bytes(make, nullable):
    row = make(SCHEMA, nullable=nullable).module().Row
    assert pickle.loads(pickle.dumps(row(data=mapped(b"abc")))).data == b"abc"  # noqa: S301


@pytest.mark.parametrize("place", PLACES)
def test_a_deep_copy_does_not_change_with_the_buffer_or_keep_it_open(holding, place):
    with mapped(b"first") as memory:
        copied = copy.deepcopy(holding(place, memory))
        memory[:] = b"later"
    assert copied == holding(place, b"first")


@pytest.mark.parametrize("place", PLACES)
def test_a_number_a_text_and_addresses_of_objects_are_refused(holding, place):
    np = numpy()
    closed = mapped(b"abc")
    closed.close()
    objects = np.array([b"a", None]), np.zeros(1, [("a", "u1"), ("b", "O")])
    for value in np.int64(5), np.float64(0), np.str_("a"), *objects, closed:
        message = holding(place, value)
        with pytest.raises(EncodeError, match=r"Holder\.\w+"):
            encode(message)


@pytest.mark.parametrize("place", PLACES)
def test_the_error_says_why_an_array_of_objects_is_refused(holding, place):
    with pytest.raises(EncodeError, match="found ndarray of Python objects"):
        encode(holding(place, numpy().array([b"a", None])))

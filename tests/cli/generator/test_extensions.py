"""Extensions mean what they mean to google.protobuf. The schema is built without protoc, which PyPy lacks."""

import copy
import pickle
from datetime import UTC, datetime

import pytest
from google.protobuf import descriptor_pb2, descriptor_pool, timestamp_pb2, wrappers_pb2
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.cli.generator.modules import files_of
from orbit_lite.codec import DecodeError, EncodeError, decode, encode

pytestmark = pytest.mark.pypy

Field = descriptor_pb2.FieldDescriptorProto
INT32, INT64 = st.integers(-(2**31), 2**31 - 1), st.integers(-(2**63), 2**63 - 1)
UINT32, UINT64 = st.integers(0, 2**32 - 1), st.integers(0, 2**64 - 1)
PARTS = st.fixed_dictionaries({}, optional={"a": INT32, "b": INT32})
#: The values of each type. A dict stands for a message.
VALUES = {
    **dict.fromkeys(("int32", "sint32", "sfixed32"), INT32),
    **dict.fromkeys(("int64", "sint64", "sfixed64"), INT64),
    **dict.fromkeys(("uint32", "fixed32"), UINT32),
    **dict.fromkeys(("uint64", "fixed64"), UINT64),
    "bool": st.booleans(),
    "float": st.floats(width=32, allow_nan=False),
    "double": st.floats(allow_nan=False),
    "enum": st.sampled_from([-1, 2]),
    "string": st.text(max_size=5),
    "bytes": st.binary(max_size=5),
    "message": PARTS,
    "group": PARTS,
}
UNPACKABLE = ("string", "bytes", "message", "group")
#: Each extension is named after its type and its shape.
NAMES = [f"{kind}_{shape}" for kind in VALUES for shape in ("one", "many", "packed")[: 2 if kind in UNPACKABLE else 3]]


def base_file():
    file = descriptor_pb2.FileDescriptorProto(name="base.proto", package="base")
    target = file.message_type.add(name="Target")
    target.field.add(name="id", number=1, type="TYPE_INT32", label="LABEL_OPTIONAL")
    target.extension_range.add(start=2, end=2**29)
    outer = file.message_type.add(name="Outer")
    outer.field.add(name="one", number=1, type="TYPE_MESSAGE", type_name=".base.Target", label="LABEL_OPTIONAL")
    outer.field.add(name="many", number=2, type="TYPE_MESSAGE", type_name=".base.Target", label="LABEL_REPEATED")
    return file


def extending_file():
    imports = ["base.proto", "google/protobuf/timestamp.proto", "google/protobuf/wrappers.proto"]
    file = descriptor_pb2.FileDescriptorProto(name="more.proto", package="more", dependency=imports)
    size = file.enum_type.add(name="Size")
    size.value.add(name="SMALL", number=-1)
    size.value.add(name="LARGE", number=2)
    part = file.message_type.add(name="Part")
    for number, name in enumerate("ab", 1):
        part.field.add(name=name, number=number, type="TYPE_INT32", label="LABEL_OPTIONAL")

    def extend(scope, name, number, kind, **more):
        label = "LABEL_REPEATED" if name.endswith(("many", "packed")) else "LABEL_OPTIONAL"
        kind = f"TYPE_{kind.upper()}"
        return scope.extension.add(name=name, number=number, type=kind, label=label, extendee=".base.Target", **more)

    types = {"enum": ".more.Size", "message": ".more.Part", "group": ".more.Part"}
    for number, name in enumerate(NAMES, 10):  # tags of one byte, and of two
        kind, shape = name.split("_")
        extension = extend(file, name, number, kind, type_name=types.get(kind))
        if shape == "packed":
            extension.options.packed = True
    extend(part, "ratio", 2**29 - 1, "double", default_value="1.5")
    extend(file, "at", 1000, "message", type_name=".google.protobuf.Timestamp")
    extend(file, "count", 1001, "message", type_name=".google.protobuf.Int32Value")
    return file


@pytest.fixture(scope="module")
def made(install, nullable):
    files = [timestamp_pb2.DESCRIPTOR.serialized_pb, wrappers_pb2.DESCRIPTOR.serialized_pb]
    files += [base_file().SerializeToString(), extending_file().SerializeToString()]
    pool = descriptor_pool.DescriptorPool()
    for file in files:
        pool.Add(descriptor_pb2.FileDescriptorProto.FromString(file))
    made = install(files_of(files, nullable=nullable), pool)
    made.theirs("more.Part")
    return made


@pytest.fixture(scope="module")
def base(made):
    return made.module("base")


@pytest.fixture(scope="module")
def more(made):
    return made.module("more")


def values_of(name):
    kind, shape = name.split("_")
    return VALUES[kind] if shape == "one" else st.lists(VALUES[kind], max_size=3)


def set_ours(more, message, name, value):
    def convert(item):
        return more.Part(**item) if isinstance(item, dict) else item

    getattr(more, name).set(message, list(map(convert, value)) if isinstance(value, list) else convert(value))


def set_theirs(made, message, name, value):
    extension = made.pool.FindExtensionByName(f"more.{name}")
    part = made.theirs("more.Part")
    message.ClearExtension(extension)
    if isinstance(value, list):
        message.Extensions[extension].extend([part(**item) if isinstance(item, dict) else item for item in value])
    elif isinstance(value, dict):
        message.Extensions[extension].SetInParent()
        message.Extensions[extension].MergeFrom(part(**value))
    else:
        message.Extensions[extension] = value


def assert_same(made, ours, theirs, name, nullable):
    def plain(value):
        return value.SerializeToString() if hasattr(value, "SerializeToString") else value

    extension, their_extension = getattr(made.module("more"), name), made.pool.FindExtensionByName(f"more.{name}")
    value, their_value = extension.get(ours), theirs.Extensions[their_extension]
    if not name.endswith("one"):
        assert list(map(plain, value)) == list(map(plain, their_value))
        assert extension.is_set(ours) == bool(their_value)
        return
    assert extension.is_set(ours) == theirs.HasExtension(their_extension)
    assert plain(value) == (None if nullable and not extension.is_set(ours) else plain(their_value))


@pytest.mark.slow
@given(data=st.data())
def test_each_extension_is_written_and_read_as_by_google_protobuf(made, base, more, nullable, data):
    for name in NAMES:
        ours, theirs = base.Target(id=7), made.theirs("base.Target")(id=7)
        assert_same(made, ours, theirs, name, nullable)
        value = data.draw(values_of(name), label=name)
        set_ours(more, ours, name, value)
        set_theirs(made, theirs, name, value)
        assert encode(ours) == theirs.SerializeToString()
        assert_same(made, decode(base.Target, theirs.SerializeToString()), theirs, name, nullable)


@given(data=st.data())
def test_any_series_of_changes_and_merges_agrees_with_google_protobuf(made, base, more, nullable, data):
    their_class = made.theirs("base.Target")
    ours, theirs = base.Target(), their_class()
    names = data.draw(st.lists(st.sampled_from(NAMES), min_size=1, max_size=3))
    for step in data.draw(st.lists(st.sampled_from(["set", "clear", "merge"]), min_size=3, max_size=10)):
        name = data.draw(st.sampled_from(names))
        value = data.draw(values_of(name))
        if step == "set":
            set_ours(more, ours, name, value)
            set_theirs(made, theirs, name, value)
        elif step == "clear":
            getattr(more, name).clear(ours)
            theirs.ClearExtension(made.pool.FindExtensionByName(f"more.{name}"))
        else:
            other = their_class()
            set_theirs(made, other, name, value)
            ours.parse(other.SerializeToString())
            theirs.MergeFromString(other.SerializeToString())
        assert their_class.FromString(encode(ours)) == their_class.FromString(theirs.SerializeToString())
        for name in names:
            assert_same(made, ours, theirs, name, nullable)


def test_repeated_numbers_are_read_packed_or_not(base, more):
    assert NAMES[1:3] == ["int32_many", "int32_packed"]  # the numbers 11 and 12
    target = decode(base.Target, b"\x5a\x02\x01\x02\x58\x03" + b"\x60\x04\x62\x01\x05")
    assert (more.int32_many.get(target), more.int32_packed.get(target)) == ([1, 2, 3], [4, 5])


def test_a_number_that_a_closed_enum_lacks_is_kept_but_not_read(base, more):
    target = base.Target()
    more.enum_one.set(target, more.Size.LARGE)
    unnamed = encode(target)[:-1] + b"\x09"
    target = decode(base.Target, unnamed)
    assert not more.enum_one.is_set(target)
    more.enum_one.set(target, more.Size.SMALL)
    assert more.enum_one.get(target) is more.Size.SMALL
    more.enum_one.clear(target)
    assert encode(target) == unnamed


def test_defaults_times_and_wrappers_are_as_in_a_field(base, more, nullable):
    target, moment = base.Target(), datetime(2030, 1, 1, tzinfo=UTC)
    assert more.part_ratio.get(target) == (None if nullable else 1.5)
    assert more.count.get(target) is None
    more.part_ratio.set(target, 0.0)
    more.at.set(target, moment)
    more.count.set(target, 0)
    more.int32_many.set(target, iter([1, 2]))
    target = decode(base.Target, encode(target))
    values = [extension.get(target) for extension in (more.part_ratio, more.at, more.count, more.int32_many)]
    assert values == [0.0, moment, 0, [1, 2]]
    more.at.set(target, None)
    assert not more.at.is_set(target)


def test_equality_and_to_dict_ignore_an_extension_and_copies_keep_their_own(base, more):
    target = base.Target(id=1)
    more.string_one.set(target, "kept")
    assert (target, target.to_dict()) == (base.Target(id=1), {"id": 1})
    copies = [copy.copy(target), copy.deepcopy(target), pickle.loads(pickle.dumps(target))]  # noqa: S301
    more.string_one.clear(target)
    assert [more.string_one.get(other) for other in copies] == ["kept"] * 3


def test_an_extension_is_sent_from_a_sub_message_and_from_a_long_list(base, more, nullable):
    outer = base.Outer(one=base.Target() if nullable else None, many=[base.Target(id=1) for _ in range(300)])
    if not nullable:
        outer = base.Outer(many=outer.many)
        more.bool_one.clear(outer.one)
        assert not outer.is_set("one")
    more.bool_one.set(outer.one, True)
    more.bool_one.set(outer.many[200], True)
    assert outer.is_set("one")
    outer = decode(base.Outer, encode(outer))
    assert more.bool_one.get(outer.one) is True
    assert [position for position, item in enumerate(outer.many) if more.bool_one.is_set(item)] == [200]


def test_a_mistake_is_named_and_changes_nothing(base, more):
    target = base.Target()
    more.int32_one.set(target, 1)
    with pytest.raises(EncodeError, match=r"more\.int32_one.*outside the range of int32"):
        more.int32_one.set(target, 2**31)
    with pytest.raises(EncodeError, match="expected Part, found Outer"):
        more.message_one.set(target, base.Outer())
    with pytest.raises(TypeError, match=r"more\.int32_one extends base\.Target, not Outer"):
        more.int32_one.get(base.Outer())
    assert encode(target) == b"\x50\x01"


def test_invalid_bytes_of_an_extension_fail_only_its_own_use(base, more):
    target = base.Target()
    more.message_one.set(target, more.Part(a=1))
    target = decode(base.Target, encode(target)[:-1] + b"\x80")
    assert more.int32_many.get(target) == []
    with pytest.raises(DecodeError, match=r"more\.message_one"):
        more.message_one.get(target)

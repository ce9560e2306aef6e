"""A detached message keeps its content when the buffers of the original are overwritten."""

from array import array
from dataclasses import dataclass

import betterproto
import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.codec import EncodeError, decode, encode
from orbit_lite.codec.buffers import detached
from orbit_lite.codec.plan import Label, plan_of, raw_state


@dataclass(eq=False, repr=False)
class Row(betterproto.Message):
    data: bytes = betterproto.bytes_field(1)
    numbers: list[int] = betterproto.int32_field(2)  # noqa: RUF009
    rows: list["Row"] = betterproto.message_field(3)  # noqa: RUF009
    chunks: list[bytes] = betterproto.bytes_field(4)  # noqa: RUF009
    named: dict[str, bytes] = betterproto.map_field(5, "string", "bytes")  # noqa: RUF009
    inner: "Row" = betterproto.message_field(6)  # noqa: RUF009
    by_number: dict[int, "Row"] = betterproto.map_field(7, "int32", "message")  # noqa: RUF009


def lend(message, buffers):
    """Replace all `bytes` and lists of int32 in a message by buffers, and append those to a list."""

    def lent(value):
        if isinstance(value, betterproto.Message):
            lend(value, buffers)
        if type(value) is not bytes:
            return value
        buffers.append(bytearray(value))
        return memoryview(buffers[-1]).toreadonly() if len(buffers) % 2 else buffers[-1]

    state = raw_state(message)
    for field in plan_of(type(message)).held(state):
        value = state[field.name]
        if field.label is Label.MAP:
            state[field.name] = {key: lent(item) for key, item in value.items()}
        elif field.label is not Label.REPEATED:
            state[field.name] = lent(value)
        elif field.kind == "int32":
            state[field.name] = array("i", value)
            buffers.append(state[field.name])
        else:
            state[field.name] = list(map(lent, value))


def overwrite(buffers):
    for buffer in buffers:
        for index in range(len(buffer)):
            buffer[index] ^= 1


@given(st.data())
def test_a_detached_message_keeps_its_content_and_the_original_its_buffers(both, google, data):
    unknown_field = b"\xf8\xff\x07\x01"
    message = decode(both.ours, data.draw(google.filled(both.name)).SerializeToString() + unknown_field)
    written = encode(message)
    assert detached(message) is message

    buffers = []
    lend(message, buffers)
    own = detached(message)
    overwrite(buffers)
    assert encode(own) == written
    assert (encode(message) != written) is any(map(len, buffers))


@pytest.mark.parametrize("is_map", [False, True])
@pytest.mark.parametrize("is_inner", [False, True])
@pytest.mark.parametrize("last", [Row(data=b"a"), Row(numbers=[1]), Row(rows=[Row(data=b"a")])])
def test_a_buffer_in_the_last_of_many_rows_is_found(last, is_inner, is_map):
    last = decode(Row, encode(Row(inner=last) if is_inner else last))
    rows = [Row(data=b"plain", numbers=[1], inner=Row(data=b"plain")), Row()] * 50 + [last]
    table = Row(by_number=dict(enumerate(rows))) if is_map else Row(rows=rows)
    assert detached(table) is table
    written = encode(table)
    buffers = []
    lend(last, buffers)
    own = detached(table)
    overwrite(buffers)
    assert encode(own) == written != encode(table)


class Cursor:
    """Is no iterator, and yet gives its items only once."""

    def __init__(self, items):
        self._items = iter(items)

    def __iter__(self):
        yield from self._items


@pytest.mark.parametrize(("name", "item"), [("rows", Row(data=b"a")), ("chunks", b"a"), ("numbers", 1)])
@pytest.mark.parametrize("count", [1, 100])
def test_items_that_can_be_read_only_once_are_kept(name, item, count):
    items = [item] * count
    assert encode(detached(Row(**{name: Cursor(items)}))) == encode(Row(**{name: items}))


def test_a_map_may_grow_meanwhile():
    class Interrupted(bytearray):
        def __bytes__(self):
            named["late"] = b""  # as the event loop may do at any moment
            return b"a"

    named = {"first": Interrupted(b"a"), "second": b"b"}
    own = detached(Row(named=named))
    assert encode(own) == encode(Row(named={"first": b"a", "second": b"b"}))


@dataclass(eq=False, repr=False)
class Unresolved(betterproto.Message):
    other: "NotImported" = betterproto.message_field(1)  # noqa: F821, RUF009


@dataclass(eq=False, repr=False)
class Holder(betterproto.Message):
    data: bytes = betterproto.bytes_field(1)
    unused: list[Unresolved] = betterproto.message_field(2)  # noqa: RUF009


def test_an_unused_field_may_have_a_class_that_cannot_be_sent():
    buffer = bytearray(b"a")
    own = detached(Holder(data=buffer))
    overwrite([buffer])
    assert encode(own) == encode(Holder(data=b"a"))


def circle():
    row = Row(rows=[])
    row.rows += [row, row]
    return row


def many_circles():
    row = Row(rows=[])
    row.inner = Row(inner=row)
    row.rows += [row] * 100
    return row


@pytest.mark.parametrize(
    "make",
    [circle, many_circles, lambda: Row(data="text"), lambda: Row(numbers=1), lambda: Row(rows=[None, {}, Row()])],
    ids=["circle", "many circles", "text", "no list", "no messages"],
)
def test_a_value_that_cannot_be_sent_is_left_to_the_encoder(make):
    with pytest.raises(EncodeError) as wanted:
        encode(make())
    own = detached(make())
    with pytest.raises(EncodeError) as raised:
        encode(own)
    assert str(raised.value) == str(wanted.value)

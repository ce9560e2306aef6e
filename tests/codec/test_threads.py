"""A message can be shown while another thread only reads it, although the first read of a list stores that list."""

import dataclasses
import sys

import betterproto
import pytest

from orbit_lite.codec import Message
from orbit_lite.codec.json import to_json
from orbit_lite.codec.plan import has_content

pytestmark = pytest.mark.pypy

LISTS = [f"list_{number}" for number in range(1, 201)]
FIELDS = [(name, list[str], betterproto.string_field(number)) for number, name in enumerate(LISTS, 1)]
Wide = dataclasses.make_dataclass("Wide", FIELDS, bases=(Message,), eq=False, repr=False)


@pytest.mark.parametrize("show", [repr, to_json, bool, has_content])
def test_a_read_between_any_two_lines_is_harmless(show):
    message, unread = Wide.FromString(b""), iter(LISTS[2:])
    assert message.list_1 == message.list_2 == []
    show(message)  # makes the class's writers

    def read_a_list(*_):
        getattr(message, next(unread, LISTS[0]))
        return read_a_list

    before = sys.gettrace()
    sys.settrace(read_a_list)
    try:
        shown = show(message)
    finally:
        sys.settrace(before)

    assert not shown or shown == "{}" or shown.startswith("Wide(list_1=[], list_2=[]")

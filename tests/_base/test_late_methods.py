"""A class of `frozen_dataclass` behaves like one of `dataclass`, whatever its first use is."""

import copy
import dataclasses
import pprint
from collections.abc import Hashable

import pytest

from orbit_lite._base.late_methods import frozen_dataclass

pytestmark = pytest.mark.pypy


def new_class(decorator):
    @decorator
    class Limit:
        name: str
        size: int = 1
        secret: str = dataclasses.field(default="", repr=False)
        note: str = dataclasses.field(default="", compare=False)

    return Limit


def child_of(cls):
    return dataclasses.make_dataclass("Child", [("more", int, 0)], bases=(cls,), frozen=True)


def assign(cls):
    with pytest.raises(dataclasses.FrozenInstanceError) as raised:
        cls("a").size = 2
    return str(raised.value)


USES = {
    "==": lambda cls: [cls("a") == other for other in (cls("a"), cls("a", note="x"), cls("a", secret="x"), "a")],
    "!=": lambda cls: [cls("a") != cls("a"), cls("a") != cls("b")],
    "hash": lambda cls: [hash(cls("a", note="x")), isinstance(cls("a"), Hashable)],
    "repr": lambda cls: repr(cls("a", secret="x")),
    "a method of the class": lambda cls: cls.__repr__(cls("a")),
    "pprint": lambda cls: pprint.pformat(cls("a" * 100)),
    "copy": lambda cls: copy.deepcopy(cls("a")) == dataclasses.replace(cls("b"), name="a"),
    "options": lambda cls: repr(cls.__dataclass_params__),
    "a plain subclass": lambda cls: repr(type("Child", (cls,), {})("a")),
    "a subclass with a field": lambda cls: repr(child_of(cls)("a", more=2)),
    "an assignment": assign,
}


@pytest.mark.parametrize("first", USES)
def test_each_use_gives_what_a_dataclass_gives(first):
    late = new_class(frozen_dataclass())
    plain = new_class(dataclasses.dataclass(frozen=True, slots=True))
    for use in USES[first], *USES.values():
        assert use(late) == use(plain)


def test_a_method_of_the_class_stays():
    @frozen_dataclass()
    class Token:
        text: str

        def __repr__(self):
            return "<token>"

    assert Token("a") == Token("a")
    assert repr(Token("a")) == "<token>"

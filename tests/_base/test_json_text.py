"""The fast path for JSON text has the results and errors of `json`."""

from __future__ import annotations

import enum
import json
import sys
from collections import OrderedDict, namedtuple
from decimal import Decimal

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from orbit_lite._base.json_text import compact_writer
from tests import needs

pytestmark = [pytest.mark.pypy, pytest.mark.quick, pytest.mark.repeated(by="network"), pytest.mark.repeated(by="plain")]


class Text(str):
    __slots__ = ()

    def __str__(self):
        return "not its text"


class Whole(int):
    def __repr__(self):
        return "not its digits"


class Real(float):
    def __repr__(self):
        return "not its digits"


class Reversed(list):
    def __iter__(self):
        return reversed(self)


class Hiding(dict):
    def items(self):
        return [*super().items()][1:]


class Level(enum.IntEnum):
    HIGH = 3


Point = namedtuple("Point", "x y")

TEXTS = st.text(st.characters(exclude_categories=()) | st.sampled_from('"\\\n\0\x1f\x7f\u2028\ud800\udc00'), max_size=8)
PLAIN_LEAVES = st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | TEXTS
ODD_KEYS = [Text("a"), Whole(7), Real(0.5), Level.HIGH, 1, 1.5, float("nan"), True, None, (1,), b"a"]
ODD_LEAVES = [*ODD_KEYS, float("inf"), -float("inf"), Decimal(1), {1}, Point(1, 2), Reversed([1, 2])]
ODD_LEAVES += [Hiding(a=1, b=2), OrderedDict(b=1, a=2)]
OPTIONS = st.fixed_dictionaries({"allow_nan": st.booleans(), "check_circular": st.booleans()})


def trees(leaves, keys):
    def containers(items):
        lists = st.lists(items, max_size=4)
        return lists | lists.map(tuple) | st.dictionaries(keys, items, max_size=4)

    return st.recursive(leaves, containers, max_leaves=20)


def outcome(write, value):
    try:
        return write(value)
    except RecursionError:  # its text names the place at which the stack has ended
        return RecursionError
    except (TypeError, ValueError) as error:
        return type(error), str(error), error.__context__


def assert_same_as_json(value, **options):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(json.encoder, "c_make_encoder", None)  # as on PyPy
        expected = outcome(json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), **options).encode, value)
        assert outcome(compact_writer(**options), value) == expected
    return expected


def nested(depth, wrap):
    value = "core"
    for _ in range(depth):
        value = wrap(value)
    return value


@needs.fast_paths
@given(trees(PLAIN_LEAVES, TEXTS))
@example([{}, [], (), "", -0.0, 1e22, 5e-324, 2**64, {"": {"": [[], {}]}}])
@example(nested(120, lambda value: {"a": value}))
def test_exact_types_get_the_text_of_json_without_its_encoder(value):
    expected = json.dumps(value, ensure_ascii=False, separators=(",", ":"))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(json.encoder, "c_make_encoder", None)
        patch.delattr(json.JSONEncoder, "iterencode")
        assert compact_writer()(value) == expected


@given(trees(PLAIN_LEAVES | st.sampled_from(ODD_LEAVES), TEXTS | st.sampled_from(ODD_KEYS)), OPTIONS)
def test_any_value_has_the_text_or_the_error_of_json(value, options):
    assert_same_as_json(value, **options)


@pytest.mark.parametrize("allow_nan", [False, True])
def test_each_odd_value_and_key_is_left_to_json(allow_nan):
    for odd in ODD_LEAVES:
        assert_same_as_json(odd, allow_nan=allow_nan)
        assert_same_as_json({"before": 1, "odd": [odd], "after": 2}, allow_nan=allow_nan)
    for odd in ODD_KEYS:
        assert_same_as_json([{"before": 1, odd: 2}], allow_nan=allow_nan)


def test_an_integer_with_too_many_digits_is_the_error_of_json():
    error, *_ = assert_same_as_json([10 ** sys.get_int_max_str_digits()])
    assert error is ValueError


@pytest.mark.parametrize("wrap", [lambda value: [value], lambda value: {"a": value}], ids=["lists", "dicts"])
def test_a_deep_value_has_the_text_or_the_error_of_json(wrap):
    for depth in (127, 128, 129, 300):
        assert "core" in assert_same_as_json(nested(depth, wrap))


def test_a_value_within_itself_is_the_error_of_json():
    value = {"items": []}
    value["items"] += [value, value]
    assert assert_same_as_json(value, check_circular=True) == (ValueError, "Circular reference detected", None)


@pytest.mark.skipif(sys.implementation.name == "pypy", reason="PyPy's `json` can crash at the end of the stack")
def test_a_value_that_is_too_deep_for_json_is_refused():
    endless = []
    endless += [endless, endless]
    assert assert_same_as_json(endless, check_circular=False) is RecursionError
    assert assert_same_as_json(nested(sys.getrecursionlimit(), lambda value: {"a": value})) is RecursionError


def test_a_value_may_occur_twice():
    shared = [1]
    assert assert_same_as_json([shared, shared]) == "[[1],[1]]"

"""A condition means what its author meant, or is refused."""

import json

import click
import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.actors.queries.query import Condition
from orbit_lite.cli.data.conditions import parse_conditions


@pytest.mark.parametrize("value", ["Ann O'Neil", '"Ann O\'Neil"', "'Ann O''Neil'", "\u201cAnn O'Neil\u201d"])
@pytest.mark.parametrize(("sign", "meaning"), [("=", "eq"), ("==", "eq"), ("<>", "ne"), ("!=", "ne"), (">=", "gte")])
def test_blanks_and_quotes_are_no_part_of_the_value(sign, meaning, value):
    words = [f"buyer{sign}{value}", f" buyer {sign}\xa0{value}\r\n", "AND", "buyer", sign, value]
    assert parse_conditions(words) == [Condition("buyer", meaning, text="Ann O'Neil")] * 3


@given(st.text())
def test_any_text_can_be_written(text):
    words = [f"a={json.dumps(text)}", "a='{}'".format(text.replace("'", "'" * 2))]
    assert parse_conditions(words) == [Condition("a", text=text)] * 2


@pytest.mark.parametrize("text", ["a=>1", "a=<1", "a===1", 'a="x', "a=x AND b>1", "a='x' or a='y'", r'a="C:\x"', "and"])
def test_a_slip_is_not_taken_for_text(text):
    with pytest.raises(click.UsageError):
        parse_conditions([text])

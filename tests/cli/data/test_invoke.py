"""invoke: actors from the shell."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.cli.data.invoke import argument
from tests.cli.program import Orbit

_JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
    max_leaves=5,
)


@given(_JSON)
def test_an_argument_that_is_json_is_its_value(value: Any) -> None:
    assert argument(json.dumps(value)) == value


@given(st.text())
def test_every_other_argument_is_text(text: str) -> None:
    value = argument(text)
    assert value == text or value == json.loads(text)  # only what is no text has to be JSON


@pytest.mark.parametrize("text", ["NaN", "Infinity", "1e999", "[1,", "'x'", "", " ", "tru", '"\\ud800"'])
def test_almost_valid_json_is_text(text: str) -> None:
    assert argument(text) == text


def test_arguments_go_as_json_and_come_back(orbit: Orbit, node: dict[str, Any]) -> None:
    arguments = ["12", "true", "null", '"12"', '{"a": [1.5]}', "plain", "Žofie 🦊", ""]
    told = orbit("invoke", "-e", node["url"], "Echo", "x", "echo", *arguments, "--json")
    assert told.document == [12, True, None, "12", {"a": [1.5]}, "plain", "Žofie 🦊", ""]


def test_string_takes_every_argument_as_text(orbit: Orbit, node: dict[str, Any]) -> None:
    assert orbit("invoke", "-e", node["url"], "--string", "Echo", "x", "echo", "12", "null").document == ["12", "null"]


def test_negative_numbers_are_no_options(orbit: Orbit, node: dict[str, Any]) -> None:
    told = orbit(
        "invoke", "-e", node["url"], "--key-kind=int64", "Echo", "-7", "echo", -5, "-1e3", "--timeout", "5s", "--", "-6"
    )
    assert told.document == [-5, -1000.0, -6]


def test_text_is_no_call_for_help(orbit: Orbit, node: dict[str, Any]) -> None:
    assert orbit("invoke", "-e", node["url"], "Echo", "x", "echo", "-hello").document == ["-hello"]


def test_other_text_with_a_dash_is_told_what_it_needs(orbit: Orbit) -> None:
    told = orbit("invoke", "Echo", "x", "echo", "--loud")
    assert (told.status, told.out) == (2, "")
    assert "--loud" in told.err
    assert "Put -- before text that begins with a dash" in told.err


def test_a_type_and_a_key_in_one_word_are_refused(orbit: Orbit) -> None:
    told = orbit("invoke", "Echo:x", "echo", "1")
    assert (told.status, told.out) == (2, "")
    assert "'Echo:x' is no type: write TYPE and KEY apart" in told.err


def test_text_that_looks_like_json_is_passed_with_a_warning(orbit: Orbit, node: dict[str, Any]) -> None:
    told = orbit("invoke", "-e", node["url"], "Echo", "x", "echo", '{"a": 1')
    assert told.document == ['{"a": 1']
    assert told.err == "warning: '{\"a\": 1' is not JSON, so it is passed as text\n"


def test_behind_two_dashes_arguments_may_begin_with_a_dash(orbit: Orbit, node: dict[str, Any]) -> None:
    assert orbit("invoke", "-e", node["url"], "--", "Echo", "x", "echo", "-5", "--json").document == [-5, "--json"]


@pytest.mark.parametrize(
    ("kind", "key", "expected"),
    [
        ("string", "7", ["STRING", "7"]),
        ("int32", "7", ["INT32", 7]),
        ("int64", "9223372036854775807", ["INT64", 9223372036854775807]),
        ("none", "-", ["NONE", None]),
        ("none", "no-key", ["NONE", None]),
    ],
)
def test_key_kind_sets_the_type_of_the_key(
    orbit: Orbit, node: dict[str, Any], kind: str, key: str, expected: list[object]
) -> None:
    assert orbit("invoke", "-e", node["url"], "--key-kind", kind, "Echo", key, "key").document == expected


def test_a_key_that_does_not_fit_its_kind_is_an_error(orbit: Orbit) -> None:
    told = orbit("invoke", "--key-kind", "int32", "Echo", "seven", "key")
    assert told.status == 1
    assert "expected a decimal integer" in told.err


@pytest.mark.parametrize(
    ("call", "message", "code"),
    [
        (("Echo", "x", "refuse"), "not today 🙅", "ORB-1400"),
        (("Echo", "x", "nope"), "no such method", "ORB-1400"),
        (("Nothing", "x", "echo"), "Addressable not found: Nothing:x", "ORB-1302"),
    ],
)
def test_errors_of_the_cluster_are_shown(
    orbit: Orbit, node: dict[str, Any], call: tuple[str, ...], message: str, code: str
) -> None:
    told = orbit("invoke", "-e", node["url"], *call)
    assert (told.status, told.out) == (1, "")
    assert message in told.err
    assert f"({code})" in told.err


def test_a_call_that_takes_too_long_may_have_been_executed(orbit: Orbit, node: dict[str, Any]) -> None:
    for seconds in (0.2, 1, 5):  # on a busy machine, the time can end before the call is sent
        told = orbit(
            "invoke", "-e", node["url"], "--timeout", f"{seconds}s", "Echo", "slow", "wait", seconds + 2, "--json"
        )
        error = json.loads(told.err)["error"]
        if error["executed"] != "no":
            break
    assert (told.status, error["code"], error["executed"]) == (1, "DEADLINE_EXCEEDED", "maybe")


def test_values_of_a_stream_are_a_line_each(orbit: Orbit, node: dict[str, Any]) -> None:
    told = orbit("invoke", "-e", node["url"], "--stream", "Echo", "x", "count", "3")
    assert (told.status, told.out) == (0, "0\n1\n2\n")
    refused = orbit("invoke", "-e", node["url"], "Echo", "x", "count", "3")
    assert refused.status == 1
    assert "returns a stream" in refused.err

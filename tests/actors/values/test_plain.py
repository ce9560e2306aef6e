"""Plain JSON values are checked without a conversion."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterable, Mapping, Sequence
from decimal import Decimal
from typing import Any, NewType, get_type_hints

import pytest

from orbit_lite.actors.values.plain import ANYTHING, plain_of, shown
from orbit_lite.model import Json

pytestmark = pytest.mark.quick

Cents = NewType("Cents", int)


async def uses_json(one: Json, many: list[Json]) -> None:
    """Has annotations as `typing` reads them."""


@pytest.mark.parametrize(
    ("annotation", "fitting", "others"),
    [
        (int, [5, 1 << 70], [True, 5.0, "5", None]),
        (float, [5.5, 5], [True, "5"]),
        (bool, [True], [1, "true"]),
        (str, ["x"], [5, None]),
        (None, [None], [0, ""]),
        (Cents, [5], ["5"]),
        (int | None, [5, None], ["5"]),
        (list, [[1, "x"]], [{}, "x"]),
        (list[int], [[], [1, 2]], [[1, "x"], [True], "x", {}]),
        (Sequence[str], [["x"]], ["x", [1]]),
        (Iterable[int], [[1]], [1]),
        (dict[str, list[int]], [{}, {"a": [1]}], [{"a": ["x"]}, {"a": 1}, []]),
        (Mapping[str, Any], [{"a": None}], [[]]),
        (list[int] | str, [[1], "x"], [["x"], 1]),
    ],
)
def test_only_values_of_the_annotation_fit(annotation: Any, fitting: list[Any], others: list[Any]) -> None:
    plain = plain_of(annotation)
    assert plain is not None
    assert [value for value in fitting if not plain.fits(value)] == []
    assert [value for value in others if plain.fits(value)] == []


def test_json_is_anything() -> None:
    hints = get_type_hints(uses_json)
    assert plain_of(hints["one"]) is ANYTHING
    assert plain_of(Any) is ANYTHING
    many = plain_of(hints["many"])
    assert many is not None
    assert many.fits([{"a": [None]}])


@pytest.mark.parametrize("annotation", [Decimal, list[Decimal], int | Decimal, dict[int, str], list[int] | list[str]])
def test_all_other_annotations_need_a_conversion(annotation: Any) -> None:
    assert plain_of(annotation) is None


def test_errors_show_values_in_one_short_line() -> None:
    values = ["x\n" * 99, 5, 1.5, None, 10**5000, [1], {}, Decimal(5)]
    assert [shown(value) for value in values[1:]] == [
        "5",
        "1.5",
        "None",
        "a large integer",
        "a list",
        "an object",
        "a Decimal",
    ]
    assert "\n" not in shown(values[0])
    assert len(shown(values[0])) < 80


def test_actors_start_without_the_libraries_whose_classes_they_accept() -> None:
    program = """
import sys
from dataclasses import dataclass
from orbit_lite.actors import ActorRegistry, actor

@dataclass
class Balance:
    cents: int = 0

@actor("Account")
class Account:
    state: Balance
    async def credit(self, cents: int, notes: list[str]) -> dict[str, int]: ...

ActorRegistry().register(Account)
sys.exit("attr" in sys.modules or "pydantic" in sys.modules)
"""
    assert subprocess.run([sys.executable, "-c", program]).returncode == 0

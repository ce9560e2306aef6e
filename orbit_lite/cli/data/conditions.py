"""Parses the conditions of `actors find`. It accepts the ways in which SQL, Python and shells write comparisons."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence

import click

from orbit_lite._base.text import trim
from orbit_lite.actors.queries.query import Condition
from orbit_lite.cli.output import json_text
from orbit_lite.errors import quote

_SIGNS = {"<>": "ne", "!=": "ne", "<=": "lte", ">=": "gte", "^=": "startswith", "==": "eq", ":=": "eq"}
_SIGNS |= {"=": "eq", "<": "lt", ">": "gt"}
_SIGN = "|".join(map(re.escape, _SIGNS))
_CONDITION = re.compile(rf"(\w+)\s*({_SIGN})(.*)", re.DOTALL)
#: A value in quotes: those of JSON, those of SQL, or the curly quotes that a word processor makes of them.
_QUOTED = re.compile(r""""(?:[^"\\]|\\.)*"|'(?:[^']|'')*'|\u201c[^\u201d]*\u201d|\u2018[^\u2019]*\u2019""")
#: A value without quotes that looks like a mistake: another sign, an open quote, a further condition.
_UNCLEAR = re.compile(rf"""^[=<>"'\u201c\u2018]|(\s(and|or)\s|&&|\|\|)\s*\w+\s*({_SIGN})""", re.IGNORECASE)


def parse_conditions(words: Sequence[str]) -> list[Condition]:
    """Parse command-line arguments into query conditions. Raises UsageError.

    A condition is one argument, or three if the shell has split it into field, operator and value.
    """
    conditions, rest = list[Condition](), list(words)
    while rest:
        text = rest.pop(0)
        if len(rest) >= 2 and rest[0] in _SIGNS and text.isidentifier():
            text += f" {rest.pop(0)} {rest.pop(0)}"
        if not (conditions and rest and text.lower() == "and"):
            conditions.append(_condition(text))
    return conditions


def _condition(text: str) -> Condition:
    if (parts := _CONDITION.fullmatch(trim(text))) is None:
        problem = f"{quote(text)!r} is no condition: write a field, one of = <> < <= > >= ^= :=, and a value"
        raise click.UsageError(problem)
    field, sign, value = parts[1], parts[2], trim(parts[3])
    if sign == ":=":
        return Condition(field, json=value)
    if _QUOTED.fullmatch(value):
        value = _unquoted(value)
    elif _UNCLEAR.search(value):
        raise click.UsageError(
            f"{quote(text)!r} is unclear: give each condition as an argument of its own, with one sign. If all of it "
            f"is the value, write {field}{sign}{quote(json_text(value))}"
        )
    return Condition(field, _SIGNS[sign], text=value)


def _unquoted(value: str) -> str:
    if value[0] != '"':
        return value[1:-1].replace("''", "'") if value[0] == "'" else value[1:-1]
    try:
        return str(json.loads(value, strict=False))
    except ValueError:
        raise click.UsageError(f"{quote(value)} is no text of JSON: write each backslash twice") from None

"""Fields of configuration classes: how their values are written, and what is refused."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite import config
from orbit_lite.config import Config, Kind, choice, flag, optional, seconds, section, size, suggestion, whole
from orbit_lite.errors import ConfigurationError, Status

pytestmark = pytest.mark.quick

OFF = optional(config.DURATION)
LEVEL = choice({"info": "info", "warning": "warning", "warn": "warning"})


@pytest.mark.parametrize(
    ("kind", "written", "value"),
    [
        (config.TEXT, "a b", "a b"),
        (config.PATH, "/var/lib", Path("/var/lib")),
        (config.WHOLE, 5, 5),
        (config.WHOLE, "-5", -5),
        (config.NUMBER, 1, 1.0),
        (config.NUMBER, "0.5", 0.5),
        (config.NUMBER, "1e-3", 0.001),
        (config.FLAG, True, True),
        (config.FLAG, "YES", True),
        (config.FLAG, "0", False),
        (config.DURATION, 30, 30.0),
        (config.DURATION, 0.25, 0.25),
        (config.DURATION, "30", 30.0),
        (config.DURATION, "250ms", 0.25),
        (config.DURATION, "1.5s", 1.5),
        (config.DURATION, "5m", 300.0),
        (config.DURATION, "2 h", 7200.0),
        (config.DURATION, "1d", 86_400.0),
        (OFF, "off", None),
        (OFF, "1s", 1.0),
        (config.SIZE, 5, 5),
        (config.SIZE, "5", 5),
        (config.SIZE, "16MiB", 16 << 20),
        (config.SIZE, "64 KiB", 64 << 10),
        (config.SIZE, "1GiB", 1 << 30),
        (config.SIZE, "7B", 7),
        (config.NAMES, ["a", "b", "a"], ("a", "b")),
        (config.NAMES, " a, b ,,", ("a", "b")),
        (config.NAMES, "", ()),
        (config.NAME_SET, ["b", "a"], frozenset("ab")),
        (config.STATUSES, "unavailable,ABORTED", frozenset({Status.UNAVAILABLE, Status.ABORTED})),
        (LEVEL, "WARN", "warning"),
    ],
)
def test_values_are_read_from_text_and_from_toml(kind: Kind, written: object, value: object) -> None:
    assert kind.read(written) == value


@pytest.mark.parametrize(
    ("kind", "written", "expected"),
    [
        (config.TEXT, "", "text that is not empty"),
        (config.PATH, "a\0b", "a path"),
        (config.TEXT, 5, "text"),
        (config.WHOLE, 1.0, "a whole number"),
        (config.WHOLE, True, "a whole number"),
        (config.WHOLE, "1_000", "a whole number"),
        (config.WHOLE, "٣", "a whole number"),
        (config.WHOLE, "9" * 5000, "a whole number"),
        (config.NUMBER, "nan", "a number"),
        (config.NUMBER, False, "a number"),
        (config.FLAG, 1, "true or false"),
        (config.FLAG, "maybe", "true or false"),
        (config.DURATION, "5 weeks", "seconds, or a duration"),
        (config.DURATION, "-1s", "seconds, or a duration"),
        (config.DURATION, "", "seconds, or a duration"),
        (config.DURATION, True, "seconds, or a duration"),
        (config.DURATION, "off", "seconds, or a duration"),
        (OFF, "never", r'"1m30s", or "off"'),
        (config.SIZE, "16 megs", "bytes, or a size"),
        (config.SIZE, 1.5, "bytes, or a size"),
        (config.NAMES, 5, "a list of names"),
        (config.NAMES, ["a", 5], "a list of names"),
        (config.STATUSES, ["UNAVAILBLE"], r"'UNAVAILBLE' \(did you mean UNAVAILABLE\?\)"),
        (LEVEL, "wraning", r"one of info, warning \(did you mean warning\?\)"),
        (LEVEL, 5, "one of info, warning"),
    ],
    ids=lambda value: str(value)[:20] if isinstance(value, str) else None,
)
def test_an_unreadable_value_gets_an_error_that_says_what_is_expected(
    kind: Kind, written: object, expected: str
) -> None:
    with pytest.raises(ValueError, match=expected):
        kind.read(written)


@pytest.mark.parametrize(
    ("kind", "value", "shown"),
    [
        (config.DURATION, 0.0, "0s"),
        (config.DURATION, 0.1, "100ms"),
        (config.DURATION, 0.0005, "0.0005s"),
        (config.DURATION, 1.5, "1.5s"),
        (config.DURATION, 90.0, "90s"),
        (config.DURATION, 300.0, "5m"),
        (config.DURATION, 172_800.0, "2d"),
        (config.SIZE, 16 << 20, "16MiB"),
        (config.SIZE, (1 << 20) + 1, (1 << 20) + 1),
        (config.SIZE, 0, 0),
    ],
)
def test_values_are_shown_as_people_write_them(kind: Kind, value: object, shown: object) -> None:
    assert kind.show(value) == shown


@given(
    st.one_of(
        st.tuples(st.just(config.DURATION), st.floats(0, 1e6, allow_nan=False).map(lambda value: round(value, 3))),
        st.tuples(st.just(config.SIZE), st.integers(0, 1 << 40)),
        st.tuples(st.just(config.WHOLE), st.integers(-(10**17), 10**17)),
        st.tuples(st.just(config.NAMES), st.lists(st.text("ab.", min_size=1), unique=True).map(tuple)),
        st.tuples(st.just(config.STATUSES), st.frozensets(st.sampled_from(Status))),
    )
)
def test_a_shown_value_reads_back_as_it_was(case: tuple[Kind, object]) -> None:
    kind, value = case
    assert kind.read(kind.show(value)) == value
    assert kind.read(value) == value


def test_suggestions_are_made_only_where_something_is_close() -> None:
    assert suggestion("prot", ["port", "bind"]) == " (did you mean port?)"
    assert suggestion("nonsense", ["port", "bind"]) == ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Oven(Config):
    door: bool = flag(False)
    time: float | None = seconds(60.0, 1.0, 3600.0, none="off")
    trays: int = whole(2, 1, 4)
    memory: int = size(1024, 1, 1 << 20)

    def _check_together(self) -> None:
        if self.door and self.trays > 3:
            raise ConfigurationError(f"trays={self.trays}: must be 3 at most with a door")


@dataclass(frozen=True, slots=True, kw_only=True)
class Kitchen(Config):
    oven: Oven = section(Oven)


def test_a_field_takes_its_value_as_it_is_written_anywhere() -> None:
    assert Oven(door="yes", time="5m", trays="3", memory="1KiB") == Oven(door=True, time=300.0, trays=3)  # type: ignore[arg-type]
    assert Oven(time="off") == Oven(time=None)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("field", "value", "problem"),
    [
        ("door", 1, "door=1: must be true or false"),
        ("time", 0.5, 'time=0.5: must be from 1 to 3600 seconds, or "off"'),
        ("time", float("nan"), "time=nan: must be from 1 "),
        ("time", "2h", "time='2h': must be from 1 to 3600 seconds"),
        ("trays", 5, "trays=5: must be a whole number from 1 to 4"),
        ("trays", None, "trays=None: must be a whole number"),
        ("memory", 0, "memory=0: must be from 1 to 1048576 bytes"),
    ],
)
def test_a_wrong_value_is_told_with_its_field_and_what_it_must_be(field: str, value: object, problem: str) -> None:
    with pytest.raises(ConfigurationError) as refused:
        Oven(**{field: value})  # type: ignore[arg-type]
    assert refused.value.message.startswith(problem)


def test_fields_that_contradict_each_other_are_refused() -> None:
    with pytest.raises(ConfigurationError, match=r"^trays=4: must be 3 at most"):
        Oven(door=True, trays=4)


def test_a_section_holds_its_own_class() -> None:
    assert Kitchen().oven == Oven()
    with pytest.raises(ConfigurationError, match=r"^oven=5: must be a Oven"):
        Kitchen(oven=5)  # type: ignore[arg-type]


def test_optional_kinds_say_how_none_is_written() -> None:
    assert (OFF.none, config.DURATION.none) == ("off", None)
    assert OFF.read("off") is None


def test_a_copy_without_secrets_has_none_in_its_sections_either() -> None:
    secret = optional(Kind("password", str, str, is_secret=True))

    @dataclass(frozen=True, slots=True, kw_only=True)
    class Inner(Config):
        password: str | None = config.setting(None, secret)
        tries: int = whole(1, 1, 9)

    @dataclass(frozen=True, slots=True, kw_only=True)
    class Outer(Config):
        inner: Inner = section(Inner)  # it returns a field

    assert Outer(inner=Inner(password="open sesame", tries=3)).without_secrets() == Outer(inner=Inner(tries=3))

"""Generated enums in Hypothesis, and times with nanoseconds in database drivers."""

import sqlite3
from collections import namedtuple
from contextlib import closing
from dataclasses import make_dataclass
from datetime import UTC, datetime, timedelta, timezone
from urllib.parse import urlsplit

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.codec.well_known import NanoDatetime, NanoTimedelta, plain_times

pytestmark = [pytest.mark.pypy]

SCHEMA = """syntax = "proto3";
package beside;
import "google/protobuf/duration.proto";
import "google/protobuf/timestamp.proto";
enum Color { option allow_alias = true; RED = 0; GREEN = 5; LIME = 5; BLACK = -1; }
message Event {
  oneof when { google.protobuf.Timestamp at = 1; string never = 2; }
  map<string, google.protobuf.Duration> spans = 3;
  repeated Event causes = 4;
  google.protobuf.Timestamp unset = 5;
}
"""
PRECISE = NanoDatetime.from_nanoseconds(1_700_000_000_123_456_789), NanoTimedelta.from_nanoseconds(1_500_000_789)
PLAIN = datetime(2023, 11, 14, 22, 13, 20, 123_456, UTC), timedelta(seconds=1.5)


@pytest.fixture(scope="module")
def ours(make, nullable):
    return make(SCHEMA, nullable=nullable).module("beside")


def as_field(cls):
    return st.builds(make_dataclass("Paint", [("color", cls)])).map(lambda paint: paint.color)


@pytest.mark.parametrize("strategy", [st.sampled_from, st.from_type, st.builds, as_field])
def test_hypothesis_draws_exactly_the_members_of_an_enum(ours, strategy):
    drawn = set()

    @given(strategy(ours.Color))
    def draw(color):
        drawn.add(repr(color))

    draw()
    assert drawn == {"Color.RED", "Color.GREEN", "Color.BLACK"}


def test_plain_times_reaches_every_time_and_changes_nothing_else(ours):
    def event(at, span):
        unknown_field = b"\x78\x01"
        return bytes(ours.Event(never="", spans={"a": span}, causes=[ours.Event(at=at)])) + unknown_field

    received = ours.Event.FromString(event(*PRECISE))
    plain = plain_times(received)
    assert (type(plain.causes[0].at), type(plain.spans["a"])) == (datetime, timedelta)
    assert (bytes(plain), bytes(received)) == (event(*PLAIN), event(*PRECISE))
    assert repr(plain_times([PRECISE, None])) == repr([PLAIN, None])
    row = namedtuple("row", "at span")
    assert repr(plain_times(row(*PRECISE))) == repr(row(*PLAIN))


def test_sqlite_stores_a_time_by_the_adapter_of_its_plain_class(monkeypatch):
    with closing(sqlite3.connect(":memory:")) as database:
        with pytest.raises(sqlite3.Error):  # as for a plain timedelta
            database.execute("select ?", PRECISE[1:])
        for plain_class in (datetime, timedelta):
            monkeypatch.setitem(sqlite3.adapters, (plain_class, sqlite3.PrepareProtocol), repr)
        assert database.execute("select ?, ?", PRECISE).fetchall() == [tuple(map(repr, PLAIN))]


@pytest.mark.parametrize("name", ["pg8000", "psycopg", "psycopg2"])
def test_drivers_of_postgresql_treat_a_time_as_its_plain_class(postgres, name):
    driver = pytest.importorskip(name, exc_type=ImportError)
    url = urlsplit(postgres.url)
    login = {"host": url.hostname, "port": url.port, "user": url.username, "password": url.password}
    login["dbname" if name == "psycopg" else "database"] = url.path[1:]
    with closing(driver.connect(**login)) as connection:

        def stored(at, span):
            cursor = connection.cursor()
            query = "select %s::timestamptz, %s::interval, %s::timestamptz[], %s::timestamp"
            cursor.execute(query, (at, span, [at], at))
            return tuple(cursor.fetchone())

        assert stored(*PRECISE) == stored(*PLAIN)


def test_pg8000_with_an_adapter_converts_a_time_of_another_zone_to_utc(postgres):
    pg8000 = pytest.importorskip("pg8000")
    url = urlsplit(postgres.url)
    there = PRECISE[0].astimezone(timezone(timedelta(hours=2)))
    with closing(pg8000.connect(url.username, url.hostname, url.path[1:], url.port, url.password)) as connection:
        connection.register_out_adapter(NanoDatetime, pg8000.converters.datetime_out)
        ((stored,),) = connection.run("select cast(:at as timestamp)", at=there)
    assert stored == PLAIN[0].replace(tzinfo=None)


async def test_asyncpg_treats_a_time_as_its_plain_class(postgres):
    connection = await pytest.importorskip("asyncpg").connect(postgres.url)
    try:
        assert tuple(await connection.fetchrow("select $1::timestamptz, $2::interval", *PRECISE)) == PLAIN
    finally:
        await connection.close()

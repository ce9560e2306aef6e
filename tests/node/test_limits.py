"""Each row of docs/reference/limits.md, at its limit and just past it, on each way to an actor."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from orbit_lite import ActorContext, DurableDict, OrbitClient, OrbitNode, TransportConfig, actor
from orbit_lite.actors import ActorAccess
from orbit_lite.actors.model import limits
from orbit_lite.actors.store.machine import RecordsMachine
from orbit_lite.errors import Executed, OrbitError, TransactionAborted
from orbit_lite.rpc import Channel, ServerConfig
from orbit_lite.rpc.wire.errors import CODE_METADATA, rpc_error
from orbit_proto.orbit import lite

ROOT = Path(__file__).parents[2]
#: What → limit, class of the error, `executed`.
TABLE = {
    what: (int(most.replace(",", "")), error, Executed[executed])
    for what, most, error, executed in re.findall(
        r"^\| ([^|]+) \| ([\d,]+) \|[^|]+\| `(\w+)` \| `(\w+)` \|$",
        (ROOT / "docs/reference/limits.md").read_text(encoding="utf-8"),
        re.MULTILINE,
    )
}
MB = 1_000_000

pytestmark = pytest.mark.asyncio(loop_scope="module")


@dataclass
class Sheet:
    text: str = ""
    changes: int = 0


@actor("Page")
class Page:
    state: Sheet
    context: ActorContext
    notes: DurableDict[int, str]
    tags: DurableDict[str, int]

    def _change(self) -> None:
        self.state = Sheet(changes=self.state.changes + 1)

    async def changes(self) -> int:
        return self.state.changes

    async def take(self, value: Any = None) -> None:
        self._change()

    async def fill(self, size: int) -> None:
        """Make the state this many bytes of JSON."""
        self._change()
        self.state.text = "x" * (size - len(f'{{"text":"","changes":{self.state.changes}}}'))

    async def give(self, size: int) -> str:
        self._change()
        return "x" * size

    async def give_many(self, size: int) -> AsyncIterator[str]:
        yield "x" * size

    async def give_nested(self, depth: int) -> Any:
        self._change()
        return nested(depth)

    async def schedule(self, count: int, size: int = 4) -> None:
        """size: bytes of each call's arguments."""
        self._change()
        for _ in range(count):
            self.context.later("take", "x" * (size - len('[""]')), after=3600)

    async def note(self, count: int, size: int = 2) -> None:
        """size: bytes of each value."""
        self._change()
        self.notes.update(dict.fromkeys(range(count), "x" * (size - len('""'))))

    async def tag(self, key: str) -> None:
        self._change()
        self.tags[key] = 1

    async def chain(self, depth: int) -> int:
        return depth and 1 + await self.context.actor(Page, depth).chain(depth - 1)


@actor("T" * 255)
class LongName:
    async def take(self) -> None:
        pass


def nested(depth: int) -> Any:
    return [nested(depth - 1)] if depth else 0


@pytest.fixture(autouse=True)
def _importable(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shards import this module by its name."""
    monkeypatch.syspath_prepend(ROOT)


def member(folder: Path, name: str, **settings: Any) -> OrbitNode:
    return OrbitNode(node_id=name, port=0, data_dir=folder / name, lease_duration=60, **settings)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def ways(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[list[Any]]:
    """The actors' node, another node, and a client of the other one."""
    tmp_path = tmp_path_factory.mktemp("limits")
    async with (
        member(tmp_path, "home", actors=[Page, LongName]) as home,
        member(tmp_path, "other", join=[home.url]) as other,
        OrbitClient(other.url) as client,
    ):
        await home.wait_for_members(2)
        yield [home, other, client]


async def in_transaction(way: ActorAccess, *calls: tuple[Any, ...], result: Any = None, id: str | None = None) -> Any:
    """Make each call, as method and arguments, on the next page from 0 on."""

    async def work() -> Any:
        await asyncio.gather(*(way.actor("Page", key).invoke(*call) for key, call in enumerate(calls)))
        return result

    return await way.transact(work, id=id)


async def raw(node: OrbitNode, method: str, arguments: str, **more: Any) -> str:
    """Call page 0 as a program in another language does."""
    async with Channel("127.0.0.1", int(node.url.rpartition(":")[2])) as channel:
        request = lite.InvokeRequest(type="Page", number=0, method=method, arguments=arguments, **more)
        return (await lite.ActorsStub(channel).invoke(request)).value


def call(way: ActorAccess, *method_and_arguments: Any) -> Awaitable[Any]:
    return way.actor("Page", 0).invoke(*method_and_arguments)


def fills(size: int) -> list[tuple[str, int]]:
    """Return the calls of a transaction without an id that saves this many bytes."""
    whole, rest = divmod(size - len("null"), MB)
    return [("fill", MB)] * whole + [("fill", rest)]


def unique(way: ActorAccess, size: int) -> str:
    return f"{id(way)}é".encode().ljust(size, b"x").decode()


#: What → a call with this amount of it.
PROBES: dict[str, Callable[[Any, int], Awaitable[Any]]] = {
    "state": lambda way, size: call(way, "fill", size),
    "depth of an argument": lambda way, depth: call(way, "take", nested(depth)),
    "depth of a result": lambda way, depth: call(way, "give_nested", depth),
    "integer in an argument": lambda way, bits: call(way, "take", (1 << bits) - 1),
    "key": lambda way, size: way.actor("Page", "😀" * size).invoke("take"),
    "name of a type or method": lambda way, size: way.actor("T" * size, 0).invoke("take"),
    "id of a transaction": lambda way, size: in_transaction(way, ("take",), id=unique(way, size)),
    "result of a transaction with an id": lambda way, size: in_transaction(
        way, ("take",), result="x" * (size - 2), id=f"{id(way)}/{size}"
    ),
    "actors in a transaction": lambda way, count: in_transaction(way, *[("take",)] * count),
    "bytes in a transaction": lambda way, size: in_transaction(way, *fills(size)),
    "calls that a method schedules": lambda way, count: call(way, "schedule", count),
    "arguments that a method schedules": lambda way, size: call(way, "schedule", 1, size),
    "calls that a transaction schedules": lambda way, count: in_transaction(
        way, ("schedule", count - 1), ("schedule", 1)
    ),
    "rows that a method changes": lambda way, count: call(way, "note", count),
    "rows that a transaction changes": lambda way, count: in_transaction(way, ("note", count - 1), ("note", 1)),
}
#: These take too long to reach, so their constants are compared with the table and then lowered.
LOWERED = {
    "actors in a transaction": "MOST_ACTORS",
    "bytes in a transaction": "LARGEST_TRANSACTION",
    "arguments that a method schedules": "LARGEST_SCHEDULED",
    "calls that a method schedules": "MOST_SCHEDULED",
    "calls that a transaction schedules": "MOST_SCHEDULED",
    "rows that a method changes": "MOST_ROWS",
    "rows that a transaction changes": "MOST_ROWS",
}
#: These count a few bytes of encoding, so their probes stay 1 % away from the limit.
OF_ROWS: dict[str, Callable[[Any, int], Awaitable[Any]]] = {
    "value in a collection": lambda way, size: call(way, "note", 1, size),
    "key in a collection": lambda way, size: call(way, "tag", "x" * size),
    "bytes of rows that a method changes": lambda way, size: call(way, "note", 10, size // 10),
}


async def check_refused(what: str, work: Awaitable[Any], way: ActorAccess, limit: int | None = None) -> None:
    """Check that the work fails as the table says, names the limit, and changes nothing."""
    most, kind, executed = TABLE[what]
    before = await call(way, "changes")
    with pytest.raises(OrbitError) as raised:
        await work
    error = raised.value
    assert (type(error).__name__, error.executed, error.retryable) == (kind, executed, False), error
    assert str(limit or most) in error.message.replace(",", ""), error
    assert await call(way, "changes") == before


async def test_each_row_has_a_test() -> None:
    assert TABLE.keys() == {*PROBES, "arguments that are sent", "result that is kept", "id of a call", *OF_ROWS}, (
        "give each row of docs/reference/limits.md a probe in PROBES, and each probe a row"
    )


@pytest.mark.parametrize("what", PROBES)
async def test_a_limit_is_as_the_table_says(ways: list[Any], what: str, monkeypatch: pytest.MonkeyPatch) -> None:
    limit = TABLE[what][0]
    if what in LOWERED:
        assert getattr(limits, LOWERED[what]) == limit, f"give the new limit on {what} in docs/reference/limits.md"
        monkeypatch.setattr(limits, LOWERED[what], limit := 2_500_000 if limit > MB else 5)
    for way in ways:
        await PROBES[what](way, limit)
        await check_refused(what, PROBES[what](way, limit + 1), way, limit)


@pytest.mark.parametrize("what", OF_ROWS)
async def test_a_limit_of_rows_is_as_the_table_says(ways: list[Any], what: str) -> None:
    limit = TABLE[what][0]
    await OF_ROWS[what](ways[2], limit * 99 // 100)
    await check_refused(what, OF_ROWS[what](ways[2], limit * 101 // 100), ways[2])


async def test_a_call_past_a_limit_changes_nothing_in_a_transaction_that_goes_on(ways: list[Any]) -> None:
    async def work(way: ActorAccess) -> None:
        await check_refused("depth of a result", call(way, "give_nested", 121), way)

    for way in ways:
        await way.transact(work, way)


async def test_an_abort_never_counts_as_executed_even_if_its_node_does_not_say() -> None:
    error = rpc_error(TransactionAborted.code, "too large", metadata={CODE_METADATA: TransactionAborted.orb_code})
    assert isinstance(error, TransactionAborted)
    assert error.executed is Executed.MAYBE


@pytest.mark.slow
async def test_arguments_are_limited_where_they_are_sent(ways: list[Any]) -> None:
    limit = TABLE[what := "arguments that are sent"][0]
    home, other, client = ways
    await call(home, "take", "x" * limit)
    await call(client, "take", "x" * (limit - 100))
    async with OrbitClient(home.url, config=TransportConfig(max_message_size=2 * limit)) as generous:
        for way in (other, client, generous):
            await check_refused(what, call(way, "take", "x" * limit), way)


async def test_a_retry_gets_a_result_that_is_kept_and_never_runs_again(ways: list[Any]) -> None:
    limit, kind, executed = TABLE["result that is kept"]
    assert limit == limits.LARGEST_ENTRY
    before = await call(ways[0], "changes")
    for size in (limit - 200, limit):
        assert len(await raw(ways[0], "give", f"[{size}]", call_id=str(size))) == size + 2
    assert len(await raw(ways[0], "give", "[1]", call_id=str(limit - 200), attempt=1)) == limit - 200 + 2
    with pytest.raises(OrbitError, match=r"has taken effect.*max_entry_bytes") as raised:
        await raw(ways[0], "give", "[1]", call_id=str(limit), attempt=1)
    assert (type(raised.value).__name__, raised.value.executed) == (kind, executed)
    assert await call(ways[0], "changes") == before + 2


async def test_the_id_of_a_call_is_limited_but_not_the_calls_that_it_causes(ways: list[Any]) -> None:
    limit = TABLE["id of a call"][0]
    await raw(ways[0], "take", "[]", call_id="x" * limit)
    await check_refused("id of a call", raw(ways[0], "take", "[]", call_id="x" * (limit + 1)), ways[0])
    async with OrbitNode(port=0, actors=[Page], shards=2, shard_carrier="thread", lease_duration=60) as node:
        assert await raw(node, "chain", "[10]", call_id="x" * limit) == "10"


@pytest.mark.slow
@pytest.mark.parametrize("shards", [1, 2])
async def test_a_result_larger_than_an_entry_and_a_message_arrives_on_every_way(tmp_path: Path, shards: int) -> None:
    size, transport = 2 * MB, TransportConfig(max_message_size=1_800_000)
    small: dict[str, Any] = {"transport": transport, "server": ServerConfig(max_message_size=1_800_000)}
    async with (
        member(tmp_path, "home", actors=[Page], shards=shards, shard_carrier="thread", **small) as home,
        member(tmp_path, "other", join=[home.url], **small) as other,
        OrbitClient(other.url, config=transport) as client,
    ):
        await home.wait_for_members(2)
        for way in (home, other, client):
            for key in range(2 * shards - 1):
                page = way.actor("Page", key)
                assert len(await page.invoke("give", size)) == size
                assert len(await way.transact(page.invoke, "give", size)) == size
                assert [len(value) async for value in page.stream("give_many", size)] == [size]
        assert await call(home, "changes") == 6


@pytest.mark.slow
async def test_calls_with_large_results_that_arrive_together_all_commit(ways: list[Any]) -> None:
    before = await call(ways[0], "changes")
    results = await asyncio.gather(*(call(ways[2], "give", 40_000) for _ in range(200)))
    assert set(results) == {"x" * 40_000}
    assert await call(ways[0], "changes") == before + 200


@pytest.fixture(params=["raft", "shards", "postgres"])
def store(request: pytest.FixtureRequest) -> dict[str, Any]:
    if request.param == "postgres":
        return {"state": request.getfixturevalue("database_url")}
    return {"shards": 2, "shard_carrier": "thread"} if request.param == "shards" else {}


@pytest.mark.slow
async def test_the_largest_transaction_commits(tmp_path: Path, store: dict[str, Any]) -> None:
    calls = fills(TABLE["bytes in a transaction"][0])
    async with (
        member(tmp_path, "home", actors=[Page], **store) as home,
        member(tmp_path, "other", join=[home.url], **store) as other,
        OrbitClient(other.url) as client,
    ):
        await home.wait_for_members(2)
        await in_transaction(client, *calls)
        assert [await client.actor(Page, key).changes() for key in range(len(calls))] == [1] * len(calls)


async def test_a_member_of_an_older_release_refuses_only_the_large_transaction(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with member(tmp_path, "new", actors=[Page]) as new:
        monkeypatch.setattr(RecordsMachine, "command_version", 1)
        async with member(tmp_path, "old", join=[new.url]):
            await new.wait_for_members(2)
            with pytest.raises(TransactionAborted, match=r"max_entry_bytes, needs a newer release.*old") as raised:
                await in_transaction(new, *[("fill", 100_000)] * 20)
            assert not raised.value.retryable
            await in_transaction(new, *[("fill", 100_000)] * 10)
            assert await call(new, "changes") == 1

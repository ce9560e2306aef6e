"""Unique fields hold, and indexes that are added to saved actors fill without an incomplete answer."""

import asyncio
import logging
from dataclasses import dataclass, field, make_dataclass
from functools import partial
from typing import Annotated
from uuid import UUID, uuid4

import pytest

from orbit_lite import (
    AddressableReference,
    Executed,
    Indexed,
    IndexNotReady,
    OrbitClient,
    OrbitError,
    OrbitNode,
    SerializationError,
    Unique,
    UniqueViolation,
    actor,
)
from orbit_lite.actors import ActorRegistry
from orbit_lite.actors.indexes import filler as _filler
from orbit_lite.actors.indexes.fields import Indexes
from orbit_lite.actors.queries import search as _search
from orbit_lite.actors.store.prepared import PREPARED
from orbit_lite.model import TransactionOperation
from orbit_lite.model.rows import ScanIndex
from orbit_lite.testing import MemoryCluster, virtual_time

pytestmark = [pytest.mark.real_loop, pytest.mark.quick]

RUNS = []


def chat(slug=Annotated[str | None, Unique], posts=int, default=None, **options):
    """Return a version of the class Chat."""
    slug_type, posts_type = slug, posts

    @dataclass
    class Room:  # its source shows that the defaults are literals, so a new actor saves nothing
        slug: slug_type = None
        posts: posts_type = 0

    class Chat:
        state: Room if default is None else make_dataclass("Room", [("slug", slug, default), ("posts", posts, 0)])

        async def open(self, slug):
            RUNS.append(slug)
            self.state.slug = slug
            self.state.posts += 1

        async def say(self):
            self.state.posts += 1
            return self.state.posts

        async def set(self, posts):
            self.state.posts = posts

        async def close(self):
            del self.state

        async def open_other(self, key, slug):
            self.state.posts += 1
            await self.context.actor("Chat", key).invoke("open", slug)

        async def open_both(self, key, slug):
            await self.context.transact(self.open_other, key, slug)

    return actor("Chat", **options)(Chat)


Chat, Plain = chat(), chat(str | None)


async def deploy(node, cls):
    """Restart the node with another class."""
    node._registry = ActorRegistry()
    node.register(cls)
    await node.restart()


async def slugs(node):
    return {key: state["slug"] async for key, state in node.find("Chat")}


async def until_ready(node):
    while not all(index.is_ready for index in await node.indexes("Chat")):  # noqa: ASYNC110
        await asyncio.sleep(0.1)


# ---------------------------------------------------------------- unique fields


@pytest.fixture(params=["node", "client"])
async def access(request):
    async with OrbitNode(port=0, actors=[Chat]) as node, OrbitClient(node.url) as client:
        await node.actor(Chat, "first").open("taken")
        yield node if request.param == "node" else client


async def test_a_call_that_takes_a_used_value_fails_alone_and_changes_nothing(access):
    room = access.actor(Chat, "second")
    before, error, behind = await asyncio.gather(room.say(), room.open("taken"), room.say(), return_exceptions=True)
    assert {before, behind} == {1, 2}
    assert isinstance(error, UniqueViolation)
    assert (error.field, error.holder, error.retryable) == ("slug", "Chat:s:first", False)
    assert "Chat:second would have the same slug as Chat:first" in str(error)
    assert error.executed is Executed.YES
    assert await slugs(access) == {"first": "taken", "second": None}


async def test_a_violation_keeps_its_class_through_transactions_and_other_actors(access):
    room = access.actor(Chat, "second")

    async def work():
        await access.actor(Chat, "third").say()
        await room.open("taken")

    for attempt in (
        lambda: access.transact(work),
        lambda: access.transact(work, id="named"),
        lambda: room.open_other("third", "taken"),
        lambda: room.open_both("third", "taken"),
    ):
        with pytest.raises(UniqueViolation) as caught:
            await attempt()
        assert caught.value.holder == "Chat:s:first"
    assert await slugs(access) == {"first": "taken"}
    assert await room.say() == 1


@virtual_time
async def test_a_value_is_free_after_a_change_or_a_deletion_and_a_transaction_can_swap(orbit_node):
    one, two, three = (orbit_node.actor(orbit_node.register(Chat), key) for key in "123")
    long = "x" * 5000
    await asyncio.gather(one.open(long + "a"), two.open(long + "b"), three.open(None))
    with pytest.raises(UniqueViolation):
        await three.open(long + "a")
    await orbit_node.transact(lambda: asyncio.gather(one.open(long + "b"), two.open(long + "a")))
    await asyncio.gather(one.close(), two.open(None))
    await asyncio.gather(three.open(long + "a"), two.open(long + "b"))
    assert await slugs(orbit_node) == {"2": long + "b", "3": long + "a"}


class Gate:
    """A participant of transactions that votes when the test lets it."""

    def __init__(self):
        self.is_open = asyncio.Event()

    async def prepare(self, transaction, operations):
        await self.is_open.wait()

    async def commit(self, transaction):
        pass

    abort = commit


async def test_a_prepared_actor_reserves_its_value_and_queries_wait_for_its_outcome(tmp_path):
    async with OrbitNode(port=0, data_dir=tmp_path, actors=[Chat]) as node:
        node.two_phase.add("gate", gate := Gate())
        await asyncio.gather(node.actor(Chat, "a").open("old"), node.actor(Chat, "b").open("other"))
        steps = [
            (AddressableReference.of("Chat", "a"), "open", ["new"]),
            (AddressableReference.of("gate"), "wait", None),
        ]
        outside = asyncio.create_task(node.two_phase.commit([TransactionOperation(step[1], *step) for step in steps]))
        while not (await node._wiring.records.read([ScanIndex("Chat", PREPARED)]))[0].actors:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        for slug in ("old", "new"):
            with pytest.raises(UniqueViolation):
                await node.actor(Chat, "c").open(slug)
            with pytest.raises(TimeoutError):
                await node.find(Chat, slug=slug).timeout(0.05)
        assert await node.find(Chat, slug="other").count() == 1
        gate.is_open.set()
        await outside
        assert [key for key, _ in await node.find(Chat, slug="new")] == ["a"]
        await node.actor(Chat, "c").open("old")

        async def with_outside():
            await node.actor(Chat, "c").open("new")
            node.enlist(AddressableReference.of("gate"), "wait")

        with pytest.raises(UniqueViolation):
            await node.transact(with_outside)


def test_one_of_many_claims_wins_while_a_simulated_node_dies():
    cluster = MemoryCluster(actors=[Chat])

    async def scene():
        await asyncio.gather(*(cluster.actor(Chat, key).say() for key in range(20)))
        claims = asyncio.gather(*(cluster.actor(Chat, key).open("one") for key in range(20)), return_exceptions=True)
        await asyncio.sleep(0.005)
        cluster.kill("n2")
        outcomes = await claims
        [(winner, _)] = await cluster.find(Chat, slug="one")
        assert outcomes.pop(winner) is None
        assert all(isinstance(outcome, UniqueViolation) for outcome in outcomes)

    cluster.play(scene())


# ---------------------------------------------------------------- indexes on existing data


@pytest.fixture
def small_pieces(monkeypatch):
    monkeypatch.setattr(_search, "_MOST_LACKING", 2)
    monkeypatch.setattr(_filler, "_PIECE", 3)


async def save_plain(node, values):
    node.register(Plain)
    for key, slug in enumerate(values):
        await node.actor(Plain, key).open(slug)


@virtual_time
async def test_a_new_index_fills_by_itself_and_says_so(orbit_node, small_pieces, caplog):
    await save_plain(orbit_node, "abcdefghij")
    with caplog.at_level(logging.INFO, "orbit_lite.actors"):
        await deploy(orbit_node, Chat)
        assert [(index.field, index.is_ready) for index in await orbit_node.indexes(Chat)] == [("slug", False)]
        await asyncio.sleep(5)
    assert caplog.messages == ["the index of Chat on slug is being filled", "the index of Chat on slug is ready"]
    assert [sample.value for sample in orbit_node.system.samples() if sample.name == "orbit_index_ready"] == [1]
    assert await orbit_node.find(Chat, slug__gt="c").count() == 7
    assert orbit_node.system.count() == 0


@virtual_time
async def test_queries_and_claims_wait_for_an_index_that_is_being_filled(orbit_node, small_pieces):
    await save_plain(orbit_node, "abcdefghij")
    await deploy(orbit_node, Chat)
    RUNS.clear()
    count, free, taken = await asyncio.gather(
        orbit_node.find(Chat, slug__lt="k").count(),
        orbit_node.actor(Chat, "new").open("z"),
        orbit_node.actor(Chat, "late").open("j"),
        return_exceptions=True,
    )
    assert (count, free, type(taken), sorted(RUNS)) == (10, None, UniqueViolation, ["j", "z"])


@virtual_time
async def test_old_duplicates_stay_usable_and_are_reported(orbit_node, caplog):
    await save_plain(orbit_node, ["a", "b", "a", None, None])
    await deploy(orbit_node, Chat)
    assert [await orbit_node.actor(Chat, key).say() for key in (0, 2)] == [2, 2]
    await asyncio.sleep(5)
    assert "older actors share values, such as Chat:0 and Chat:2" in caplog.text
    [index] = await orbit_node.indexes(Chat, duplicates=True)
    assert [(str(one), str(other)) for one, other in index.duplicates] == [("Chat:0", "Chat:2")]
    assert await orbit_node.find(Chat, slug="a").count() == 2
    with pytest.raises(UniqueViolation):
        await orbit_node.actor(Chat, 1).open("a")


def shout(fields):
    fields["slug"] = fields["slug"].upper()


@virtual_time
async def test_an_index_follows_a_new_type_an_upgrade_and_a_return_to_older_code(orbit_node, small_pieces):
    ids = [UUID(int=0xA0 + number) for number in range(5)]
    await save_plain(orbit_node, map(str, ids))
    for cls, value in [
        (Chat, str(ids[3])),
        (chat(Annotated[UUID | None, Indexed]), ids[3]),
        (chat(upgrades=[shout]), str(ids[3]).upper()),
    ]:
        await deploy(orbit_node, cls)
        assert [key for key, _ in await orbit_node.find(cls, slug=value)] == [3]
    await deploy(orbit_node, Plain)
    await orbit_node.actor(Plain, 3).open("new")
    await deploy(orbit_node, Chat)
    assert [key for key, _ in await orbit_node.find(Chat, slug="new")] == [3]
    assert await orbit_node.find(Chat, slug=str(ids[3])) == []


@dataclass
class Nothing:
    pass


@virtual_time
async def test_records_older_than_a_field_are_found_by_its_present_default(orbit_node):
    @orbit_node.register
    @actor("Chat")
    class Empty:
        state: Nothing

        async def save(self):
            self.context.later("save", after=1e6)

    await orbit_node.actor(Empty, "a").save()
    for default in "xy":
        await deploy(orbit_node, cls := chat(Annotated[str, Indexed], default=default))
        await until_ready(orbit_node)
        assert await orbit_node.find(cls, slug=default).count() == 1


@virtual_time
async def test_a_state_that_no_longer_loads_fails_only_the_queries_that_it_matches(orbit_node):
    orbit_node.register(loose := chat(str | None, posts=int | str))
    for key in "ab":
        await orbit_node.actor(loose, key).open(key)
    await orbit_node.actor(loose, "b").set("many")
    await deploy(orbit_node, Chat)
    await until_ready(orbit_node)
    assert await orbit_node.find(Chat, slug="a").count() == 1
    with pytest.raises(SerializationError, match=r"Chat:b matches, but the state\.posts must be int"):
        await orbit_node.find(Chat, slug="b")
    assert await orbit_node.find("Chat", slug="b") == [("b", {"slug": "b", "posts": "many"})]


@pytest.mark.parametrize(("count", "kind"), [(1, SerializationError), (3, IndexNotReady)])
@virtual_time
async def test_an_index_that_cannot_be_filled_says_why(orbit_node, small_pieces, count, kind):
    await save_plain(orbit_node, "abc"[:count])
    await deploy(orbit_node, cls := chat(Annotated[int | None, Unique]))
    with pytest.raises(kind, match=r"Chat:\d.*slug must be int"):
        await orbit_node.find(cls, slug=1)
    with pytest.raises(IndexNotReady):
        await orbit_node.actor(cls, "new").open(1)
    [index] = await orbit_node.indexes(cls)
    assert (index.is_ready, "slug must be int" in index.problem) == (False, True)


async def test_a_class_that_is_registered_late_gets_its_index_filled(tmp_path):
    async with OrbitNode(port=0, data_dir=tmp_path, actors=[Plain]) as node:
        await node.actor(Plain, "a").open("a")
    async with OrbitNode(port=0, data_dir=tmp_path) as node:
        node.register(Chat)
        await until_ready(node)
        with pytest.raises(UniqueViolation):
            await node.actor(Chat, "b").open("a")


# ---------------------------------------------------------------- keys that come from code


@pytest.mark.parametrize("count", [2, 9])
@virtual_time
async def test_an_index_follows_a_corrected_upgrade_from_the_first_moment(orbit_node, small_pieces, count):
    async def claim(key):
        await orbit_node.actor(cls, key).open(last.upper())

    await save_plain(orbit_node, names := "abcdefghi"[:count])
    await deploy(orbit_node, chat(upgrades=[lambda fields: fields.update(slug=fields["slug"] + "?")]))
    await until_ready(orbit_node)
    last, fill, go_on = names[-1], _filler.Filler._fill, asyncio.Event()

    async def slow_fill(*arguments):
        await go_on.wait()
        return await fill(*arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(_filler.Filler, "_fill", slow_fill)
        await deploy(orbit_node, cls := chat(upgrades=[shout]))
        assert not (await orbit_node.indexes(cls))[0].is_ready
        asyncio.get_running_loop().call_later(2, go_on.set)
        *found, call, transaction = await asyncio.gather(
            *(orbit_node.find(cls, slug=slug).count() for slug in (last.upper(), last + "?")),
            orbit_node.actor(cls, "free").open("z"),
            claim("call"),
            orbit_node.transact(claim, "transaction"),
            return_exceptions=True,
        )
    assert (found, type(call), type(transaction)) == ([1, 0, None], UniqueViolation, UniqueViolation)


def with_id(default, **options):
    state = make_dataclass(
        "Room", [("slug", str | None, None), ("posts", int, 0), ("id", Annotated[str | float, Unique], default)]
    )

    async def id_of(self):
        return self.state.id

    return actor("Chat", **options)(type("Chat", (), {"__annotations__": {"state": state}, "id_of": id_of}))


def random_id(**options):
    return with_id(field(default_factory=lambda: uuid4().hex), **options)


@pytest.mark.parametrize("is_old_fill", [False, True])
@pytest.mark.parametrize(
    "make",
    [
        lambda _: random_id(),
        lambda _: random_id(upgrades=[shout]),
        lambda _: with_id("", upgrades=[lambda fields: fields.update(id=uuid4().hex)]),
        lambda number: with_id(field(default_factory=lambda: str(number))),
        lambda number: with_id(number + 0.5),
    ],
)
@virtual_time
async def test_a_ready_index_has_the_value_that_the_actor_shows(orbit_node, small_pieces, make, is_old_fill):
    await save_plain(orbit_node, "abcd")
    with pytest.MonkeyPatch.context() as patch:
        if is_old_fill:  # 0.2.0 saved no value and no mark
            patch.setattr(Indexes, "lasting", lambda _, record: record)
            patch.setattr(Indexes, "is_upgraded", lambda *_: False)
            patch.setattr(_filler, "fingerprint", lambda *_: None)
        await deploy(orbit_node, make(0))
        await until_ready(orbit_node)
    await deploy(orbit_node, cls := make(1))
    early = await orbit_node.actor(cls, 3).id_of()
    await until_ready(orbit_node)
    ids = {key: state.id for key, state in await orbit_node.find(cls)}
    assert ids[3] == early
    for key, value in ids.items():
        assert key in dict(await orbit_node.find(cls, id=value))
        assert await orbit_node.actor(cls, key).id_of() == value


@virtual_time
async def test_saving_a_default_for_an_index_leaves_the_way_back_from_an_upgrade(orbit_node):
    await save_plain(orbit_node, "a")
    await deploy(orbit_node, random_id(upgrades=[shout]))
    await until_ready(orbit_node)
    await deploy(orbit_node, Plain)
    assert [state.slug for _, state in await orbit_node.find(Plain)] == ["a"]


@pytest.mark.parametrize("timeout", [0.5, 3])
@virtual_time
async def test_whatever_waits_for_an_index_names_it(orbit_node, timeout):
    await save_plain(orbit_node, "a")
    await deploy(orbit_node, cls := chat(Annotated[int | None, Unique]))
    room = orbit_node.actor(cls, "new", timeout=timeout)
    RUNS.clear()
    with pytest.raises(IndexNotReady, match=r"index 'slug.*Chat:0.*must be int"):
        await room.open(1)
    assert RUNS == [1]
    for attempt in (
        lambda: orbit_node.transact(room.open, 1, timeout=timeout),
        lambda: room.open_other("other", 1),
        lambda: room.open_both("other", 1),
    ):
        with pytest.raises(OrbitError, match="index 'slug"):
            await attempt()
    await deploy(orbit_node, cls := chat(Annotated[int, Unique], default=field(default_factory=lambda: uuid4().int)))
    with pytest.raises(OrbitError, match="index 'slug"):
        await orbit_node.actor(cls, "new", timeout=timeout).say()


@virtual_time
async def test_a_new_actor_with_a_generated_unique_value_waits_for_the_index(orbit_node, small_pieces):
    await save_plain(orbit_node, "abcdefghij")
    await deploy(orbit_node, cls := random_id())
    assert dict(await orbit_node.find(cls, id=await orbit_node.actor(cls, "new").id_of())).keys() == {"new"}


SUFFIX = {}


def suffix():
    return SUFFIX["slug"]


@pytest.mark.parametrize("is_plain", [True, False])
@virtual_time
async def test_a_start_checks_no_actor_if_the_upgrades_are_surely_the_same(orbit_node, monkeypatch, is_plain):
    source, fill = suffix if is_plain else partial(suffix), _filler.Filler._fill
    cls, checked = chat(upgrades=[lambda fields: fields.update(slug=fields["slug"] + source())]), []
    monkeypatch.setattr(_filler.Filler, "_fill", lambda *arguments: checked.append(1) or fill(*arguments))
    await save_plain(orbit_node, "ab")
    for number, (text, is_same) in enumerate([("!", False), ("!", True), ("?", False), ("!", False), ("!", True)]):
        monkeypatch.setitem(SUFFIX, "slug", text)
        checked.clear()
        await deploy(orbit_node, cls)
        with pytest.raises(UniqueViolation):
            await orbit_node.actor(cls, "new").open("a" + text)
        await orbit_node.actor(cls, "new").open(str(number))
        assert await orbit_node.find(cls, slug="b" + text).count() == 1
        assert bool(checked) != (is_same and is_plain)

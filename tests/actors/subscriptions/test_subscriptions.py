"""Subscribers of one node get what its actors commit: all of it, in order, and nothing else."""

import asyncio
import gc
from dataclasses import dataclass
from typing import Annotated

import pytest

from orbit_lite import (
    ActorContext,
    ConfigurationError,
    CursorExpired,
    DurableList,
    InvocationFailed,
    OrbitClient,
    OrbitNode,
    ParseError,
    SubscriberTooSlow,
    Unique,
    UniqueViolation,
    actor,
    blocking,
    read_only,
    workflow,
)
from orbit_lite.errors import CommitRefused
from orbit_lite.model import AddressableReference
from orbit_lite.testing import MemoryCluster, MemoryNode, virtual_time

pytestmark = [pytest.mark.real_loop, pytest.mark.quick]


@dataclass
class Board:
    count: int = 0
    name: Annotated[str | None, Unique] = None


@dataclass
class Said:
    text: str


@actor("Room", errors=[KeyError], keep_events=2_000)
class Room:
    state: Board
    lines: DurableList[str]
    context: ActorContext

    def __init__(self):
        self.runs = 0

    async def say(self, *events) -> None:
        for event in events:
            self.state.count += 1
            self.context.publish(event)

    async def flood(self, count: int, size: int = 0) -> None:
        await self.say(*(f"{self.state.count + number} {'x' * size}" for number in range(count)))

    async def fail(self) -> None:
        await self.say("never")
        raise KeyError("no")

    async def rename(self, name: str) -> None:
        self.state.name = name
        await self.say(name)

    async def write(self, line: str) -> None:
        self.lines.append(line)

    async def think(self, seconds: float) -> None:
        self.context.draft("hm")
        await asyncio.sleep(seconds)
        self.context.draft("ah")
        await self.say("done")

    @workflow
    async def answer(self) -> None:
        await self.context.step("think", self._tokens)
        await self.context.step("first", self.say, "first")
        await self.context.sleep("1h")
        await self.context.step("second", self.say, "second")

    async def _tokens(self) -> None:
        self.context.draft("token")

    @blocking
    def grind(self) -> None:
        self.context.draft("grinding")
        self.context.publish("ground")

    async def close(self, *last) -> None:
        await self.say(*last)
        del self.state

    async def reset(self) -> None:
        await self.close("bye")
        self.state = Board()
        await self.say("hello")

    async def reopen(self, name: str) -> None:
        await self.close("bye")
        self.state = Board(name=name)

    async def close_and_say(self) -> None:
        del self.state
        self.context.publish("late")

    async def rest(self) -> None:
        self.context.deactivate()

    async def untyped(self) -> None:
        self.context.publish(Said("hi"))

    @read_only
    async def count(self, per: int = 1) -> int:
        self.runs += 1
        return self.state.count // per

    @read_only
    async def counted(self) -> int:
        return self.runs

    @read_only
    async def last(self, many: int) -> list[Said]:
        return [Said(line) for line in await self.lines[-many:]]

    @read_only
    async def below(self, limit: int) -> int:
        if self.state.count >= limit:
            raise KeyError(limit)
        return self.state.count

    @read_only
    async def sneak(self) -> None:
        self.context.publish("read")


@actor("Plain")
class Plain:
    context: ActorContext

    async def say(self) -> None:
        self.context.publish("lost")

    @read_only
    async def count(self) -> int:
        return 0


@pytest.fixture
def node():
    return MemoryNode(actors=[Room, Plain])


@pytest.fixture
def room(node):
    return node.actor(Room, "lobby")


async def take(subscription, count):
    return [(await anext(subscription))[1] for _ in range(count)]


async def is_silent(subscription):
    try:
        await asyncio.wait_for(anext(subscription), 5)
    except TimeoutError:
        return True
    return False


def subscribers(node):
    return next(sample.value for sample in node.system.samples() if sample.name == "orbit_actor_subscribers")


# ---------------------------------------------------------------- events


@virtual_time
async def test_events_come_from_the_oldest_from_a_cursor_or_from_now(node, room):
    await room.say("a", {"b": [1]}, None)
    async with node.events(room) as oldest, node.events(room, after="now") as now:
        cursor, _ = await anext(oldest)
        await room.say("d")
        assert await take(oldest, 3) == [{"b": [1]}, None, "d"]
        assert await take(now, 1) == ["d"]
        assert now.cursor == oldest.cursor
    await node.restart()
    assert await take(node.events(room, after=cursor), 3) == [{"b": [1]}, None, "d"]


@virtual_time
async def test_a_subscriber_alone_ends_an_activation_that_a_late_claim_has_outdated(node, room):
    await room.say("a")
    await node.records.claim(AddressableReference.of("Room", "lobby"))
    assert await asyncio.wait_for(take(node.events(room), 1), 5) == ["a"]


@virtual_time
async def test_a_turn_or_a_transaction_that_fails_shows_nothing(node, room):
    async def both(event, must_fail):
        await room.say(event)
        await node.actor(Room, "hall").say(event)
        assert await asyncio.wait([reading], timeout=1) == (set(), {reading})
        if must_fail:
            raise KeyError(event)

    await node.actor(Room, "hall").rename("taken")
    async with node.events(room) as events, node.watch(room.count) as counts:
        assert await anext(counts) == 0
        reading = asyncio.ensure_future(anext(events))
        with pytest.raises(KeyError):
            await room.fail()
        with pytest.raises(UniqueViolation):
            await room.rename("taken")
        with pytest.raises(KeyError):
            await node.transact(both, "rolled back", True)
        assert await is_silent(counts)
        await node.transact(both, "committed", False)
        assert (await reading)[1] == "committed"
        await room.rename("free")
        assert await take(events, 1) == ["free"]
        assert await anext(counts) in (1, 2)


@virtual_time
async def test_subscribers_outlast_an_hour_a_deactivation_and_a_restart(node, room):
    async with node.events(room) as events, node.watch(room.count) as counts:
        assert await anext(counts) == 0
        for number, interrupt in enumerate([lambda: asyncio.sleep(3_600), room.rest, node.restart], 1):
            await interrupt()
            assert await is_silent(events)
            assert await is_silent(counts)
            await room.say(number)
            assert await take(events, 1) == [number]
            assert await anext(counts) == number


@virtual_time
async def test_a_subscription_keeps_its_actor_active_until_the_loop_is_left(node, room):
    await room.say("a")
    async for _ in node.events(room):
        runs = await room.count() and await room.counted()
        await asyncio.sleep(3_600)
        assert (await room.counted(), subscribers(node)) == (runs, 1)
        break
    async for _ in node.watch(room.count):
        break
    assert await is_silent(node.events(room, after="now"))
    gc.collect()
    await asyncio.sleep(3_600)
    assert (subscribers(node), node.system.count()) == (0, 0)


@virtual_time
async def test_a_subscriber_behind_its_inbox_reads_from_the_store(node, room):
    async with node.events(room) as events:
        for _ in range(3):
            await room.flood(500, 1_000)
        assert [int(text.split()[0]) for text in await take(events, 1_500)] == [*range(1_500)]
        assert await is_silent(events)


@virtual_time
async def test_a_subscriber_behind_the_retention_is_dropped_and_its_cursor_is_too_old(node, room):
    slow, numbers = node.events(room), []
    await room.flood(1)
    cursor, _ = await anext(slow)
    for _ in range(4):
        await room.flood(1_000, 1_000)

    async def read():
        async for _, text in slow:
            numbers.append(int(text.split()[0]))  # it raises

    with pytest.raises(SubscriberTooSlow, match="too slow"):
        await read()
    assert numbers == [*range(1, len(numbers) + 1)]
    with pytest.raises(CursorExpired, match="too old"):
        await anext(node.events(room, after=cursor))
    assert await take(node.events(room), 1) == [f"2000 {'x' * 1_000}"]


@virtual_time
async def test_a_turn_with_more_events_than_are_kept_leaves_no_silent_gap(node, room):
    async with node.events(room) as events:
        await room.flood(2_200)
        with pytest.raises(SubscriberTooSlow):
            await anext(events)


@virtual_time
@pytest.mark.parametrize("later", [0, 1, 2, 3])
async def test_a_cursor_is_worth_nothing_in_another_history(node, room, later):
    await room.say("a", "b")
    async with node.events(room) as events:
        await take(events, 2)
        await room.close("bye")
        cursor = events.cursor
        assert await take(events, 1) == ["bye"]
        with pytest.raises(CursorExpired, match="deleted"):
            await anext(events)
    await room.say(*range(later))
    with pytest.raises(CursorExpired, match="deleted"):
        await anext(node.events(room, after=cursor))


@virtual_time
async def test_a_new_state_in_the_same_turn_begins_a_new_history(node, room):
    async with node.events(room) as events:
        await room.reset()
        assert await take(events, 1) == ["bye"]
        with pytest.raises(CursorExpired):
            await anext(events)
    assert await take(node.events(room), 1) == ["hello"]


@virtual_time
async def test_the_last_events_of_a_deletion_that_is_refused_stay_unseen(node, room):
    await node.actor(Room, "hall").rename("taken")
    async with node.events(room) as events:
        with pytest.raises(UniqueViolation):
            await node.actor(Room, "lobby", idempotency_key="once").reopen("taken")
        assert await is_silent(events)


@virtual_time
async def test_the_last_events_of_a_deletion_whose_commit_is_lost_stay_unseen(node, room):
    await room.say("a")
    async with node.events(room) as events:
        assert await take(events, 1) == ["a"]
        await node.records.claim(AddressableReference.of("Room", "lobby"))  # as a late message does
        with pytest.raises(CommitRefused):
            await room.close("bye")
        await room.say("b")
        assert await take(events, 1) == ["b"]


@virtual_time
async def test_drafts_go_out_during_the_turn_to_those_who_ask_and_are_not_saved(node, room):
    thinking = asyncio.create_task(room.think(20))
    await asyncio.sleep(1)
    async with node.events(room, drafts=True) as all_, node.events(room) as events:
        assert not thinking.done()  # subscribing needs no turn
        await thinking
        await room.grind()
        items = [await anext(all_) for _ in range(4)]
        assert [(cursor is None, value) for cursor, value in items] == [
            (True, "ah"),
            (False, "done"),
            (True, "grinding"),
            (False, "ground"),
        ]
        assert await take(events, 2) == await take(node.events(room, drafts=True), 2) == ["done", "ground"]


@virtual_time
async def test_the_steps_of_a_workflow_send_drafts_and_publish_once(node, room):
    async with node.events(room, drafts=True) as events:
        run = await node.launch(room.answer)
        assert await take(events, 2) == ["token", "first"]
        await node.restart()
        assert await take(events, 1) == ["second"]
        await run.result()
        assert await is_silent(events)


# ---------------------------------------------------------------- values


@virtual_time
async def test_a_watch_has_arguments_and_types_and_follows_collections(node, room):
    async with node.watch(room.last, 2) as last, node.watch(node.actor("Room", "lobby"), "count", 2) as pairs:
        assert (await anext(last), await anext(pairs)) == ([], 0)
        for line in "abc":
            await room.write(line)
        await room.say(1)
        assert await is_silent(pairs)
        assert await anext(last) == [Said("b"), Said("c")]
        await room.say(2)
        assert await anext(pairs) == 1
        await room.close()
        assert (await anext(last), await anext(pairs)) == ([], 0)


@virtual_time
async def test_a_value_and_its_cursor_are_of_one_moment(node, room):
    saying = asyncio.gather(*(room.say(number) for number in range(50)))
    async for count in (counts := node.watch(room.count)):
        if count == 50:
            break
        assert await take(node.events(room, after=counts.cursor), 1) == [count]
    await saying
    assert await is_silent(node.events(room, after=counts.cursor))


@virtual_time
async def test_watchers_share_each_run_of_the_method(node, room):
    watches = [node.watch(room.count) for _ in range(20)]
    assert await asyncio.gather(*map(anext, watches)) == [0] * 20
    await asyncio.sleep(1)
    before = await room.counted()
    await room.say("a")
    assert await asyncio.gather(*map(anext, watches)) == [1] * 20
    assert await room.counted() == before + 1


@virtual_time
async def test_a_watch_raises_what_its_method_raises(node, room):
    async with node.watch(room.below, 1) as values:
        assert await anext(values) == 0
        await room.say("a")
        with pytest.raises(KeyError):
            await anext(values)


# ---------------------------------------------------------------- mistakes


@virtual_time
async def test_each_mistake_is_named_and_changes_nothing(node, room):
    plain = node.actor(Plain, "p")
    for work, text in [
        (lambda: anext(node.watch(room.rest)), "only a method that is `@read_only`"),
        (lambda: anext(node.watch(plain.count)), "only an actor with a `state`"),
        (lambda: anext(node.events(plain)), "only an actor with a `state`"),
        (lambda: anext(node.watch(node.actor("Room", "lobby"), "cuont")), "did you mean count"),
        (lambda: node.watch(room.count, "two"), "must be int"),
        (lambda: node.transact(lambda: anext(node.events(room))), "transactions do not support"),
        (room.sneak, "a read-only method cannot publish"),
        (room.untyped, r"@actor\(…, events=Said\)"),
        (room.close_and_say, "after `del self.state`"),
        (lambda: room.flood(1, 900_000), "past the limit of 900,000"),
        (plain.say, "only an actor with a `state`"),
    ]:
        with pytest.raises(InvocationFailed, match=text):
            await work()
    with pytest.raises(TypeError, match=r"watch\(order.total"):
        node.watch(room)
    with pytest.raises(ParseError, match="must be a cursor"):
        node.events(room, after=3)
    with pytest.raises(ConfigurationError, match="keep_events"):
        actor("Room", keep_events=0)
    assert await is_silent(node.events(room))


def test_subscribers_follow_their_actor_when_its_nodes_die():
    cluster = MemoryCluster(actors=[Room])

    async def scene():
        room = cluster.actor(Room, "lobby")
        async with cluster.events(room) as events, cluster.watch(room.count) as counts:
            for number, name in enumerate(["n1", "n2", "n3"]):
                assert await anext(counts) == number
                cluster.kill(name)
                await room.say(name)
                assert await take(events, 1) == [name]
                await asyncio.sleep(10)
                cluster.restart(name)

    cluster.play(scene())


@virtual_time
async def test_watchers_leave_the_mailbox_to_callers():
    @actor("Game", mailbox_size=8)
    class Game:
        state: Board

        async def award(self) -> None:
            await asyncio.sleep(1)
            self.state.count += 1

        @read_only
        async def score(self, player: int) -> int:
            return self.state.count * player

    async def play():
        for _ in range(3):
            await game.award()

    async with MemoryNode(actors=[Game]) as node:
        game = node.actor(Game, "final")
        watches = [node.watch(game.score, player) for player in range(1, 30)]
        assert {await anext(watch) for watch in watches} == {0}
        await asyncio.gather(*(play() for _ in range(4)))
        await asyncio.sleep(1)
        assert [await anext(watch) for watch in watches] == [12 * player for player in range(1, 30)]


@virtual_time
async def test_server_sent_events_have_ids_drafts_and_keep_alives():
    async with MemoryNode(actors=[Room]) as node:
        room = node.actor(Room, "lobby")
        body = node.events(room, after="now", drafts=True).sse()
        assert [await anext(body), await anext(body)] == [b": connected\nid: 0\n\n", b": keep-alive\n\n"]
        await room.think(0)
        for word in b"hm", b"ah":
            assert await anext(body) == b'event: draft\ndata: "%s"\n\n' % word
        id, data = (await anext(body)).decode().removeprefix("id: ").split("\n", 1)
        assert data == 'data: "done"\n\n'
        await body.aclose()
        assert node.system._subscribers.attached == 0

        await room.say("two\n\nlines")
        body = node.events(room, after="now").sse(id)
        assert await anext(body) == b": connected\n\n"
        assert (await anext(body)).splitlines()[1:] == [rb'data: "two\n\nlines"', b""]
        await body.aclose()

        for id in "7-gone", "no\ncursor", "9" * 5000:
            [last] = [piece async for piece in node.events(room).sse(id)]
            assert last.startswith(b"event: expired\nid:\ndata: ")
        with pytest.raises(ConfigurationError, match="keep_alive"):
            node.events(room).sse(keep_alive=0)


async def test_a_wsgi_server_ends_a_subscription_by_closing_its_body():
    def serve(orbit):
        body = orbit.events(orbit.actor(Room, "lobby")).sse("0", keep_alive=0.001)
        assert [next(body), next(body)] == [b": connected\n\n", b": keep-alive\n\n"]
        assert node.system._subscribers.attached == 1
        body.close()
        assert node.system._subscribers.attached == 0

    async with MemoryNode(actors=[Room]) as node:
        await asyncio.to_thread(serve, node.blocking())


@pytest.mark.real_loop
async def test_a_body_ends_without_an_error_only_if_a_browser_should_try_again():
    async with OrbitNode(port=0, actors=[Room]) as node:
        url = node.url
        with pytest.raises(InvocationFailed):
            await anext(node.watch(node.actor("Room", "lobby"), "misspelt").sse())
    async with OrbitClient(url, request_timeout=0.05) as client:
        assert [piece async for piece in client.events(client.actor(Room, "lobby")).sse()] == [b": try again\n\n"]

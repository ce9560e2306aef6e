"""The verbs `actors largest | check | set | delete | rename`, against real nodes on every store."""

from __future__ import annotations

import asyncio
import shlex
import sys
from dataclasses import dataclass, field
from types import ModuleType, SimpleNamespace
from typing import Annotated

import pytest

from orbit_lite import ActorContext, DurableDict, DurableList, OrbitNode, Unique, actor, workflow
from orbit_lite.actors.admin import renaming as _renaming
from orbit_lite.actors.admin.editor import Session
from orbit_lite.errors import ClusterError, OrbitError
from orbit_lite.model import Role
from orbit_lite.security.permissions import METHODS
from tests.helpers.nodes import store_settings
from tests.helpers.waiting import until


@dataclass
class Address:
    city: str = ""


@dataclass
class Money:
    cents: int = 0
    mail: Annotated[str | None, Unique] = None
    address: Address = field(default_factory=Address)


class Methods:
    state: Money
    context: ActorContext
    log: DurableList[str]
    tags: DurableDict[str, int]

    async def add(self, cents: int) -> int:
        self.state.cents += cents
        return self.state.cents

    async def fill(self, rows: int, size: int = 1) -> None:
        self.state.mail, self.tags["rows"] = self.context.key.value, rows
        for number in range(rows):
            self.log.append(str(number) * size)

    async def look(self) -> list:
        return [self.state.cents, self.state.mail, await self.log.length(), await self.tags.get("rows")]

    async def plan(self, kind: str, key: str, name: str, after: str = "30d") -> None:
        self.context.later("add", 7, to=self.context.actor(kind, key), after=after, name=name)

    async def forget(self) -> None:
        del self.state

    @workflow
    async def order(self, count: int) -> str:
        await self.context.step("pay", self.add, count)
        return await self.context.step("ship", self.context.actor(Helper, "h").ship)


@actor("Purse")
class Purse(Methods):
    pass


@actor("Wallet")
class Wallet(Methods):
    pass


@actor("Helper")
class Helper(Methods):
    @workflow
    async def ship(self) -> str:
        return await self.context.wait("shipped")

    async def signal(self) -> None:
        self.context.signal("shipped", "done")


STORES = ["raft", pytest.param("postgres", marks=pytest.mark.slow)]


@pytest.fixture(params=STORES)
def store(request, tmp_path):
    return {} if request.param == "memory" else store_settings(request, request.param, tmp_path)


def asker(orbit, node):
    return lambda *words: asyncio.to_thread(orbit, "actors", *words, "-e", node.url, "--timeout", 50)


async def start_order(node, cls, key):
    """Start a run, and wait until its child waits."""
    run = await node.launch(node.actor(cls, key).order, 3, id="o1")

    async def both_wait():
        page = await node._visibility._runs.list("", None, ["waiting"], 0, "")
        return len(page.runs) == 2

    await until(both_wait)
    return run


def test_only_operators_may_repair():
    assert {roles for path, roles in METHODS.items() if "lite.Repair/" in path} == {frozenset({Role.OPERATOR})}


async def test_set_changes_the_named_fields_of_a_busy_actor_and_loses_no_call(orbit, store):
    async with OrbitNode(port=0, actors=[Purse], **store) as node:
        ask, ann, added = asker(orbit, node), node.actor(Purse, "ann"), []
        await ann.fill(2)

        async def add():
            while not setting.done():
                try:
                    added.append(await ann.add(1))
                except OrbitError:  # it was under way
                    continue

        setting = asyncio.ensure_future(ask("set", "Purse", "ann", '{"mail": "new"}', "--json"))
        await add()
        told = (await setting).document
        assert (told["before"]["mail"], told["after"]) == ("ann", told["before"] | {"mail": "new"})
        assert added == sorted(set(added))
        cents, *rest = await ann.look()
        assert (cents >= max(added, default=0), rest) == (True, ["new", 2, 2])
        assert [key async for key, _ in node.find(Purse, mail="new")] == ["ann"]
        assert "set Purse:ann: mail" in (await ask("audit")).out


async def test_set_refuses_mistakes_and_changes_nothing(orbit):
    async with OrbitNode(port=0, actors=[Purse]) as node:
        ask = asker(orbit, node)
        for key in ("ann", "bob"):
            await node.actor(Purse, key).fill(0)
        for words, problem in {
            ("Purse", "ann", '{"cnets": 1}'): "did you mean cents",
            ("Purse", "ann", '{"address": {"town": "x"}}'): "check the names",
            ("Purse", "ann", '{"cents": "1"}'): "must be int",
            ("Purse", "ann", '{"mail": "bob"}'): "Purse:bob",
            ("Purse", "ann", "[1]"): "JSON object",
            ("Purse", "ann", '{"cents": 1}', "--if-version", 9): "has version 1, not 9",
            ("Purse", "amn", '{"cents": 1}'): "--replace",
            ("Purze", "ann", '{"cents": 1}'): "no class",
        }.items():
            told = await ask("set", *words)
            assert (told.status, problem in told.err) == (1, True), told.err
            assert "--cluster-id" not in told.err
        assert '"cents": 5' in (await ask("set", "Purse", "ann", '{"cents": 5}', "--dry-run")).out
        assert await node.actor(Purse, "ann").look() == [0, "ann", 0, 0]
        for key in ("ann", "new"):
            assert (await ask("set", "Purse", key, '{"cents": 5}', "--replace")).status == 0
            assert (await node.actor(Purse, key).look())[:2] == [5, None]


async def test_set_repairs_a_state_that_does_not_load_and_keeps_what_the_class_lacks(orbit, tmp_path):
    @actor("Purse", upgrades=[lambda fields: fields.update(mail="upgraded")])
    class Stricter:
        state: Cents

        async def read(self) -> str:
            return self.state.cents

    async with OrbitNode(port=0, actors=[Purse], data_dir=tmp_path) as node:
        await node.actor(Purse, "ann").add(1)
    async with OrbitNode(port=0, actors=[Stricter], data_dir=tmp_path) as node:
        with pytest.raises(OrbitError, match="must be str"):
            await node.actor(Stricter, "ann").read()
        after = (await asker(orbit, node)("set", "Purse", "ann", '{"cents": "1"}', "--json")).document["after"]
        assert after == {"cents": "1", "mail": "upgraded", "address": {"city": ""}, "$upgrades": 1}
        assert await node.actor(Stricter, "ann").read() == "1"


@pytest.mark.slow
@pytest.mark.parametrize("store", ["memory", *STORES], indirect=True)
async def test_the_largest_come_first_and_delete_takes_all_that_an_actor_has(orbit, store):
    async with OrbitNode(port=0, actors=[Purse, Helper], **store) as node:
        ask = asker(orbit, node)
        for key, rows in {"a": 1, "b": 3, "c": 2}.items():
            await node.actor(Purse, key).fill(rows, 600_000)
            await node.actor(Purse, key).plan("Helper", "h", "gift")
        told = (await ask("largest", "--limit", 2, "--json")).document
        assert [(one["key"], one["rows"], one["bytes"] // 600_000) for one in told["actors"]] == [
            ("b", 4, 3),
            ("c", 3, 2),
        ]
        asked = {"do": "rows", "actor": "Purse:s:b", "collection": "tags", "after": ""}
        assert await node._visibility._browsing.serve(None, asked) == {
            "items": [{"key": "'rows'", "value": "3"}],
            "cursor": "",
        }
        assert "… 1 more" in (await ask("largest", "--limit", 2)).out

        told = await ask("delete", "Purse", "b")
        assert (told.status, told.out) == (
            1,
            "This would delete Purse:b: 1 actor, 4 rows, 1 scheduled call, 0 open runs.\n",
        )
        assert (await ask("delete", "Purse", "b", "--yes")).status == 0
        assert "nothing is saved" in (await ask("delete", "Purse", "b", "--yes")).err
        assert await node.actor(Purse, "b").look() == [0, None, 0, None]

        await start_order(node, Purse, "a")
        await node.actor(Purse, "c").forget()
        assert (await ask("delete", "Purse", "--yes")).status == 2
        assert "is no type" in (await ask("delete", "Purse:s", "--all", "--yes")).err
        assert (await ask("delete", "Purse", "--all", "--yes", "--json")).document["open_runs"] == 1
        assert [one["type"] for one in (await ask("largest", "--json")).document["actors"]] == ["Helper"]


@pytest.mark.slow
async def test_rename_moves_states_rows_calls_and_runs(orbit, store):
    async with OrbitNode(port=0, actors=[Purse, Helper], **store) as node:
        await node.actor(Purse, "ann").fill(3)
        await node.actor(Purse, "bob").fill(1)
        for cls, key, kind, target in [
            (Purse, "ann", "Purse", "bob"),
            (Purse, "ann", "Helper", "x"),
            (Helper, "y", "Purse", "bob"),
        ]:
            await node.actor(cls, key).plan(kind, target, kind)
        await start_order(node, Purse, "ann")
        assert "still hosted" in (await asker(orbit, node)("rename", "Purse", "Wallet", "--yes")).err

    async with OrbitNode(port=0, actors=[Wallet, Helper], **store) as node:
        ask = asker(orbit, node)
        await node.actor(Wallet, "bob").add(1)
        assert "both types have saved data for Wallet:bob" in (await ask("rename", "Purse", "Wallet", "--yes")).err
        await ask("delete", "Wallet", "bob", "--yes")
        assert "2 actors, 6 rows, 4 scheduled calls, 1 open run" in (await ask("rename", "Purse", "Wallet")).out
        told = await ask("rename", "Purse", "Wallet", "--yes")
        assert told.out == "renamed Purse to Wallet: 2 actors, 6 rows, 4 scheduled calls, 1 open run\n", told.err
        assert "nothing is saved" in (await ask("rename", "Purse", "Wallet", "--yes")).err

        assert await node.actor(Wallet, "ann").look() == [3, "ann", 3, 3]
        assert [key async for key, _ in node.find(Wallet, mail="bob")] == ["bob"]
        for words in ["Wallet ann Purse", "Helper y Purse", "Wallet ann Helper"]:
            assert (await ask("retry", *words.split())).status == 0

        async def have_arrived():
            return [await node.actor(Wallet, "bob").add(0), await node.actor(Helper, "x").add(0)] == [14, 7]

        await until(have_arrived)
        await node.actor(Helper, "h").signal()
        assert await node.get_run(node.actor(Wallet, "ann").order, "o1").result() == "done"


async def test_a_saved_launch_follows_the_renamed_type(orbit, tmp_path):
    def classes(name):
        @actor(name)
        class Letter:
            @workflow
            async def send(self) -> None: ...

        @actor("Desk")
        class Desk:
            @workflow
            async def work(self) -> None:
                await self.context.launch(self.context.actor(Letter, "a").send)
                await self.context.wait("done")

            async def finish(self) -> None:
                self.context.signal("done")

        return Desk, Letter

    async def is_waiting():
        return await run.status() == "waiting"

    desk, letter = classes("Mail")
    async with OrbitNode(port=0, actors=[desk, letter], data_dir=tmp_path) as node:
        run = await node.launch(node.actor(desk, 1).work)
        await until(is_waiting)
    desk, letter = classes("Post")
    async with OrbitNode(port=0, actors=[desk, letter], data_dir=tmp_path) as node:
        assert (await asker(orbit, node)("rename", "Mail", "Post", "--yes")).status == 0
        await node.actor(desk, 1).finish()
        await node.get_run(node.actor(desk, 1).work, run.id).result(30)
        assert len([run async for run in node.runs(letter.send)]) == 1


@pytest.mark.slow
async def test_a_rename_that_stops_within_a_large_actor_serves_no_half_and_continues(orbit, tmp_path, monkeypatch):
    async with OrbitNode(port=0, actors=[Purse], data_dir=tmp_path) as node:
        await node.actor(Purse, "big").fill(5, 600_000)
        await node.actor(Purse, "small").fill(1)
    monkeypatch.setattr(_renaming, "_BYTES", 1)
    commit, commits = Session.commit, []

    async def failing(self, *edits, **options):
        commits.append(edits)
        if len(commits) == 2:
            raise ClusterError("the disk is full")
        return await commit(self, *edits, **options)

    monkeypatch.setattr(Session, "commit", failing)
    async with OrbitNode(port=0, actors=[Wallet], data_dir=tmp_path) as node:
        ask = asker(orbit, node)
        assert "run it again" in (await ask("rename", "Purse", "Wallet", "--yes")).err
        with pytest.raises(OrbitError):
            await node.actor(Wallet, "big").look()
        assert (await ask("rename", "Purse", "Wallet", "--yes")).status == 0
        assert [await node.actor(Wallet, key).look() for key in ("big", "small")] == [
            [0, "big", 5, 5],
            [0, "small", 1, 1],
        ]
        assert (await ask("largest", "--json")).document["actors"][0]["rows"] == 6


@pytest.mark.slow
async def test_calls_that_are_under_way_during_a_rename_take_effect_once(orbit, tmp_path):
    begun, may_end = asyncio.Event(), asyncio.Event()

    @actor("Slow")
    class Slow(Methods):
        async def add(self, cents: int) -> int:
            begun.set()
            await may_end.wait()
            return await super().add(cents)

    async with OrbitNode(port=0, actors=[Purse], data_dir=tmp_path) as node:
        for name in "ab":
            await node.actor(Purse, "ann").plan("Slow", "s", name)
    async with OrbitNode(port=0, actors=[Wallet, Slow], data_dir=tmp_path) as node:
        ask = asker(orbit, node)
        for name in "ab":
            await ask("retry", "Purse", "ann", name)
        await begun.wait()
        assert (await ask("rename", "Purse", "Wallet", "--yes")).status == 0
        may_end.set()
        for name in "ab":
            await ask("retry", "Wallet", "ann", name)

        async def are_done():
            return not node._wiring.kept.count_recorded()[0]

        await until(are_done)
        assert await node.actor(Slow, "s").add(0) == 14


async def test_a_listing_of_transactions_says_that_more_follow(orbit):
    async with OrbitNode(port=0, actors=[Purse]) as node:
        begun, may_end = asyncio.Queue(), asyncio.Event()

        async def hold(key):
            begun.put_nowait(await node.actor(Purse, key).add(1))
            await may_end.wait()

        both = asyncio.gather(*(node.transact(hold, key, timeout=50) for key in "ab"))
        for _ in "ab":
            await begun.get()
        told = [await asyncio.to_thread(orbit, "tx", "list", "--limit", n, "-e", node.url) for n in (1, 2)]
        may_end.set()
        await both
        assert ["more follow" in one.out for one in told] == [True, False]


@dataclass
class Cents:
    cents: str = ""


@actor("Purse")
class Broken:
    state: Cents
    context: ActorContext
    log: DurableList[int]

    async def add(self, cents: int, reason: str) -> None:
        pass

    @workflow
    async def order(self, count: int) -> None:
        await self.context.step("charge", self.add, count, "")


@actor("Purse")
class Extended(Methods):
    def __init__(self, database):
        self.database = database

    @workflow
    async def order(self, count: int) -> str:
        await self.context.step("new", pytest.fail, "a step has run")
        return await super().order(count)


@pytest.mark.slow
async def test_check_names_what_new_code_would_not_load(orbit, store, monkeypatch):
    monkeypatch.setattr(sys, "path", [*sys.path])

    def check(*classes, options=()):
        monkeypatch.setitem(sys.modules, "new_code", module := ModuleType("new_code"))
        vars(module).update({cls.__name__: cls for cls in classes})
        return ask("check", "--actors", "new_code", *options)

    async with OrbitNode(port=0, actors=[Purse, Helper], **store) as node:
        ask = asker(orbit, node)
        await node.actor(Purse, "ann").fill(2)
        await node.actor(Helper, "h").plan("Purse", "ann", "gift")
        await start_order(node, Purse, "ann")
        told = await check(Purse, Helper)
        assert (told.status, told.out) == (0, "checked 2 states, 3 rows, 2 scheduled calls, 2 open runs: no problem\n")
        told = await check(Extended, Helper)
        assert told.status == 1
        assert "the step 'new' is new" in told.out

        told = await check(Broken, Helper, options=["--json"])
        found = {one["subject"]: one["problem"] for one in told.document["findings"]}
        assert (told.status, told.document["problems"], told.document["warnings"]) == (1, 4, 1)
        for subject, problem in {
            "state": "cents must be str",
            "collection log": "self.log[0]",
            "collection tags": "saved_as",
            "scheduled call 'gift'": "takes 2 arguments",
            "run 'o1'": "has saved the step 'pay'",
        }.items():
            assert problem in found[subject]
        assert "… 4 more" in (await check(Broken, Helper, options=["--limit", 1])).out
        told = await check(Purse)
        assert "no class has the type Helper" in told.out
        assert "`orbit-lite actors delete`" in told.out
        assert (await check(Purse, options=["--type", "Purse"])).status == 0
        assert await node.actor(Purse, "ann").look() == [3, "ann", 2, 2]


async def test_check_foretells_a_refused_deploy_and_its_advice_lets_it_go_on(orbit, store, monkeypatch):
    @actor("Purse")
    class Changed:
        state: Money
        log: DurableList[str]
        labels: DurableDict[str, int]

        async def cents(self) -> int:
            return self.state.cents

    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setitem(sys.modules, "new_code", module := ModuleType("new_code"))
    module.Changed = Changed
    async with OrbitNode(port=0, actors=[Purse], **store) as node:
        await node.actor(Purse, "ann").add(5)
        told = await asker(orbit, node)("check", "--actors", "new_code")
        assert (told.status, "removes `tags` and adds `labels`" in told.out) == (1, True)
        assert "layouts" not in (await asker(orbit, node)("export")).out
    async with OrbitNode(port=0, actors=[Changed], **store) as node:
        with pytest.raises(ClusterError) as refusal:
            await node.actor(Changed, "ann").cents()
        command = shlex.split(refusal.value.message.rpartition("`orbit-lite actors ")[2].removesuffix("`"))
        told = await asker(orbit, node)(*command, "--yes")
        assert told.status == 0, told.err
        assert await node.actor(Changed, "ann").cents() == 5
    for cls, method in (Purse, "look"), (Changed, "cents"):  # a rollback, and the deploy again
        async with OrbitNode(port=0, actors=[cls], **store) as node:
            assert await node.actor("Purse", "ann").invoke(method)


async def test_an_import_skips_the_layouts_that_release_0_14_exports(orbit, tmp_path):
    file = tmp_path / "export.jsonl"
    async with OrbitNode(port=0, actors=[Purse], data_dir=tmp_path / "from") as node:
        await node.actor(Purse, "ann").add(5)
        start, *rest = (await asker(orbit, node)("export")).out.splitlines()
    layouts = r'{"type":"$layouts","key":"Purse","version":1,"state_text":"{\"layouts\": []}"}'
    file.write_text("\n".join([start, layouts, *rest, ""]))
    async with OrbitNode(port=0, actors=[Purse], data_dir=tmp_path / "to") as node:
        told = await asker(orbit, node)("import", str(file))
        assert told.status == 0, told.err
        assert (await node.actor(Purse, "ann").look())[0] == 5


async def test_check_runs_a_setup_function_and_replays_with_what_it_registers(orbit, monkeypatch):
    events = []

    @actor("Purse")
    class Configured(Methods):
        def __init__(self, settings):
            self.settings = settings

        @workflow
        async def order(self, count: int) -> str:
            events.append(self.settings.currency)
            return await super().order(count)

    async def setup(registry):
        registry.register(Configured, settings=SimpleNamespace(currency="EUR"))
        yield
        events.append("closed")

    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setitem(sys.modules, "new_code", module := ModuleType("new_code"))
    vars(module).update(setup=setup, broken=lambda registry: registry.register(Broken), Helper=Helper)
    async with OrbitNode(port=0, actors=[Purse, Helper]) as node:
        ask = asker(orbit, node)
        await start_order(node, Purse, "ann")
        fitting = await ask("check", "--actors", "new_code:setup", "--actors", "new_code")
        broken = await ask("check", "--actors", "new_code:broken", "--type", "Purse")
        missing = await ask("check", "--actors", "new_code:set_up")
    assert fitting.out.endswith("2 open runs: no problem\n")
    assert (events[0], events[-1]) == ("EUR", "closed")
    assert broken.status == 1
    assert "Purse:ann, run 'o1'" in broken.out
    assert "has no function 'set_up'" in missing.err


@actor("Purse")
class Typed(Methods):
    async def fill(self, count: int) -> Address: ...


async def test_check_names_a_kept_answer_that_a_retry_could_not_read(orbit, store, monkeypatch):
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setitem(sys.modules, "new_code", module := ModuleType("new_code"))
    module.Typed = Typed
    async with OrbitNode(port=0, actors=[Purse], **store) as node:
        await node.actor(Purse, "ann lee", idempotency_key="once").fill(1)
        told = await asker(orbit, node)("check", "--actors", "new_code")
    assert "Purse:ann lee, kept answer of `fill`: the result must be Address" in told.out

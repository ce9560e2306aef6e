"""Text without a UTF-8 form fails at most its own call, wherever a method puts it. `os.listdir` returns such text."""

import asyncio
import logging
from dataclasses import dataclass, field

import pytest

from orbit_lite import InvocationFailed, OrbitClient, OrbitError, OrbitNode, actor, workflow
from orbit_lite.errors import CommitRefused
from tests.helpers.waiting import until

NAME = b"caf\xe9.csv".decode("utf-8", "surrogateescape")


class BadFile(Exception):
    pass


class Unprintable(Exception):
    def __str__(self):
        raise RuntimeError


@dataclass
class Files:
    count: int = 0
    names: dict[str, str] = field(default_factory=dict)


def misuse(self, way):
    match way:
        case "listed error":
            raise BadFile(f"{NAME} has no header")
        case "unlisted error":
            raise ValueError(NAME)
        case "unprintable error":
            raise Unprintable
        case "reason":
            raise InvocationFailed.because(NAME)
        case "state":
            self.state.names["a"] = NAME
        case "key in the state":
            self.state.names[NAME] = "a"
        case "argument of later":
            self.context.later("bad", NAME)
        case "name of later":
            self.context.later("count", name=NAME)
        case "cancelled name":
            self.context.cancel(NAME)
        case "event":
            self.context.publish(NAME)
    return NAME if way == "result" else ""


@actor("Importer", errors=[BadFile, Unprintable])
class Importer:
    state: Files

    async def count(self) -> int:
        self.state.count += 1
        return self.state.count

    async def bad(self, way: str) -> str:
        return misuse(self, way)

    async def schedule(self, way: str) -> None:
        self.context.later("bad", way, name="bad")

    async def problem(self) -> str:
        [call] = await self.context.recorded()
        return call.problem

    @workflow
    async def flow(self, way: str) -> str:
        if way == "name of a step":
            return await self.context.step(NAME, str)
        return misuse(self, way)

    @workflow
    async def stepping(self, way: str) -> str:
        return await self.context.step("read", lambda: misuse(self, way))


ERRORS = ["listed error", "unlisted error", "unprintable error", "reason"]
OTHERS = ["result", "state", "key in the state", "argument of later", "name of later", "cancelled name", "event"]
CELLS = [
    *(("bad", way) for way in ERRORS + OTHERS),
    *(("flow", way) for way in [*ERRORS, "result", "name of a step"]),
    *(("stepping", way) for way in [*ERRORS, "result"]),
]


@pytest.fixture
async def node(tmp_path, caplog):
    caplog.set_level(logging.CRITICAL, "orbit_lite")  # pytest-xdist cannot report a traceback with such text
    async with OrbitNode(port=0, data_dir=tmp_path, actors=[Importer]) as node:
        yield node


@pytest.mark.parametrize("is_remote", [False, True])
async def test_only_its_own_call_fails(node, is_remote):
    async with OrbitClient(node.info.url) as client:
        caller = client if is_remote else node
        for method, way in CELLS:
            key = f"{method} {way}"
            importer = caller.actor(Importer, key)
            await importer.count()
            bad = getattr(caller.actor(Importer, key, idempotency_key="upload-7"), method)
            own, *others = await asyncio.gather(bad(way), *(importer.count() for _ in range(3)), return_exceptions=True)
            assert set(others) == {2, 3, 4}, key
            assert isinstance(own, Exception), key
            assert not isinstance(own, CommitRefused), key
            if way == "listed error":
                assert isinstance(own, BadFile), key
                assert method == "stepping" or str(own) == r"caf\udce9.csv has no header", key
                with pytest.raises(BadFile):
                    await bad(way)  # the saved answer


@pytest.mark.parametrize("way", ["listed error", "reason"])
async def test_a_scheduled_call_saves_such_an_error(node, way):
    importer = node.actor(Importer, "shop")
    await importer.schedule(way)
    problem = await until(importer.problem, every=0.01)
    assert r"caf\udce9.csv" in problem


def test_the_text_of_an_error_always_has_a_utf8_form():
    assert OrbitError(f"é {NAME}").message == r"é caf\udce9.csv"

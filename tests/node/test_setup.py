"""`--actors module:function`: the function registers classes with what they need, in each shard, and cleans up."""

import sys
from uuid import uuid4

import pytest

from orbit_lite import ConfigurationError, OrbitNode
from tests import needs

pytestmark = pytest.mark.quick

SHOP = """
import asyncio, contextlib, pathlib
from orbit_lite import actor

def note(text):
    with pathlib.Path(__file__).with_suffix(".txt").open("a") as file:
        print(text, file=file)

@actor("Till")
class Till:
    def __init__(self, pool=None):
        self.pool = pool
    async def ask(self):
        return [self.context.shard, self.pool is asyncio.get_running_loop() or self.pool]
    async def on_deactivate(self):
        note("deactivated")

def plain(registry):
    registry.register(Till, pool=True)

async def coroutine(registry):
    registry.register(Till, pool=asyncio.get_running_loop())

def generator(registry):
    registry.register(Till, pool=True)
    yield
    note("closed")

async def async_generator(registry):
    await coroutine(registry)
    yield
    await asyncio.sleep(0)
    note("closed")

manager = contextlib.asynccontextmanager(async_generator)

def idle(registry):
    pass

def broken(registry):
    {}["SMTP_HOST"]
"""


@pytest.fixture
def shop(tmp_path, monkeypatch):
    name = f"shop_{uuid4().hex}"
    (tmp_path / f"{name}.py").write_text(SHOP, encoding="utf-8")
    (tmp_path / f"{name}.txt").touch()
    monkeypatch.syspath_prepend(tmp_path)
    yield name
    sys.modules.pop(name, None)


@pytest.mark.parametrize("form", ["plain", "coroutine", "generator", "async_generator", "manager"])
async def test_a_function_gives_a_class_what_it_needs_and_cleans_up_after_the_actors(shop, tmp_path, form):
    async with OrbitNode(port=0, actor_modules=(shop, f"{shop}:{form}")) as node:
        assert await node.actor("Till", "a").invoke("ask") == [0, True]
        await node.drain()
    closed = [] if form in ("plain", "coroutine") else ["closed"]
    assert (tmp_path / f"{shop}.txt").read_text(encoding="utf-8").split() == ["deactivated", *closed]


@pytest.mark.parametrize("carrier", ["thread", pytest.param("process", marks=pytest.mark.slow)])
@needs.unix_sockets
async def test_each_shard_runs_it_in_its_own_event_loop(shop, tmp_path, carrier):
    async with OrbitNode(port=0, actor_modules=(f"{shop}:manager",), shards=2, shard_carrier=carrier) as node:
        answers = {tuple(await node.actor("Till", key).invoke("ask")) for key in range(24)}
    assert answers == {(0, True), (1, True)}
    assert (tmp_path / f"{shop}.txt").read_text(encoding="utf-8").count("closed") == 2


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("missing", "has no function 'missing'"),
        ("Till", "has no function 'Till'"),
        ("idle", "has registered no actor"),
        ("broken", r"KeyError: 'SMTP_HOST' \(.*, line \d+: "),
    ],
)
async def test_a_faulty_setup_stops_the_start_and_earlier_ones_clean_up(shop, tmp_path, name, message):
    with pytest.raises(ConfigurationError, match=message):
        await OrbitNode(port=0, actor_modules=(f"{shop}:generator", f"{shop}:{name}")).start()
    assert (tmp_path / f"{shop}.txt").read_text(encoding="utf-8") == "closed\n"

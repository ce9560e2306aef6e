"""A saved exception takes the same `except` clause in each replay, wherever its class lives by then."""

import asyncio
import importlib
import sys

import pytest

from orbit_lite.actors.runs.problems import RESUME_ADVICE
from orbit_lite.actors.workflows.replay import failures
from orbit_lite.testing import virtual_time
from tests.actors.workflows.scripted import findings_for

pytestmark = pytest.mark.real_loop

SOURCE = "class CardRefused(Exception):\n    pass\n"


class Modules:
    """Real modules in a folder."""

    def __init__(self, folder):
        self.folder = folder

    def write(self, name, source):
        self.remove(name)
        (self.folder / f"{name}.py").write_text(source)
        importlib.invalidate_caches()
        return importlib.import_module(name)

    def unload(self, name):
        """Leave no trace of a module's class, as a new process has none."""
        if hasattr(module := sys.modules.pop(name, None), "CardRefused"):
            module.CardRefused.__qualname__ = "Unloaded"

    def remove(self, name):
        self.unload(name)
        (self.folder / f"{name}.py").unlink(missing_ok=True)


@pytest.fixture(params=["now", "0.3.0"])
def modules(request, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    if request.param != "now":
        monkeypatch.setattr(failures, "importable_names", lambda _: None)
    modules = Modules(tmp_path)
    yield modules
    modules.remove("old_cards")
    modules.remove("new_cards")


async def start(node, modules, error):
    async def charge():
        raise error

    async def flow(me):
        try:
            await me.context.step("charge", charge)
        except* modules.caught:
            action = "remind"
        except* Exception:  # noqa: BLE001
            action = "cancel"
        await me.context.sleep(600)
        return action

    run = await node.start(flow)
    await asyncio.sleep(60)
    return run


@pytest.mark.parametrize("old_module", ["removed", "emptied", "not imported"])
@pytest.mark.parametrize("in_group", [False, True])
@virtual_time
async def test_a_moved_class_pauses_the_run_until_its_old_name_is_back(node, modules, old_module, in_group):
    modules.caught = modules.write("old_cards", SOURCE).CardRefused
    run = await start(node, modules, ExceptionGroup("", [modules.caught()]) if in_group else modules.caught())
    modules.write("old_cards", "")
    if old_module == "removed":
        modules.remove("old_cards")
    elif old_module == "not imported":
        modules.unload("old_cards")
    modules.caught = modules.write("new_cards", SOURCE).CardRefused

    [finding] = await findings_for(node)
    await node.deploy()
    await asyncio.sleep(600)
    status = await run.status()
    assert status == "paused"
    assert "`old_cards.CardRefused`" in finding
    assert finding.removesuffix(RESUME_ADVICE) in status.problem

    modules.write("old_cards", "from new_cards import CardRefused")
    await run.resume()
    assert await run.result(60) == "remind"


@pytest.mark.parametrize("origin", ["imported", "created"])
@virtual_time
async def test_a_class_that_only_the_step_knows_pauses_no_run(node, modules, origin):
    modules.caught = KeyError
    module = modules.write("old_cards", SOURCE)
    created = type("NoSuchKey", (Exception,), {"__module__": "old_cards"})
    run = await start(node, modules, module.CardRefused() if origin == "imported" else created())
    created.__qualname__ = "Unloaded"
    if origin == "imported":
        modules.unload("old_cards")
    await node.deploy()
    assert await run.result("1h") == "cancel"
    assert ("old_cards" in sys.modules) == (origin == "created")


@virtual_time
async def test_a_check_finds_the_classes_of_a_script_in_the_module_of_its_workflow(node, modules, monkeypatch):
    modules.caught = type("Declined", (Exception,), {"__module__": "__main__"})
    monkeypatch.setattr(sys.modules["__main__"], "Declined", modules.caught, raising=False)
    run = await start(node, modules, modules.caught())
    monkeypatch.delattr(sys.modules["__main__"], "Declined")
    modules.caught = node.Declined
    assert await findings_for(node) == []
    assert await run.result("1h") == "remind"

"""The pages of runs in a real browser, on real nodes."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
from importlib import resources
from urllib.parse import urlencode

import pytest

from orbit_lite import ActorContext, InvocationFailed, OrbitNode, actor, workflow
from orbit_lite._base.system.shell import cmd_word
from orbit_lite.cli.main import main
from orbit_lite.model import AddressableReference, Identity, Int32Key, NoKey, Role
from orbit_lite.model.actor_text import actor_to_text
from tests import needs
from tests.helpers.browser import CHROMIUM
from tests.helpers.waiting import until_status
from tests.node.admin.page.visitor import shell_words

pytestmark = [pytest.mark.slow, pytest.mark.skipif(CHROMIUM is None, reason="no Chromium is installed")]
needs_bash = pytest.mark.skipif(not shutil.which("bash"), reason="needs bash")

EVIL = "<img src=x onerror=alert(1)>"
ODD = f"-a/../b?c=d&e#f%2F+ 'g' \"h\" $HOME `i` \\n {EVIL} Søren 東京 🙂"
TOKENS = {role.value: Identity("default", "ann", frozenset({role})) for role in Role}
SECURE = {"new_cluster": True, "secure": True, "authenticate": TOKENS.get}
#: Stand for the world outside: whether the courier answers, and the name that a deploy gives the first step.
COURIER = "COURIER_OF_ORDERS"
FIRST_STEP = "FIRST_STEP_OF_ORDERS"


async def book_courier() -> int:
    if COURIER not in os.environ:
        raise ConnectionError(EVIL)
    return 2**63 + 1


async def echo(value: object) -> str:
    return str(value)


@actor("Order")
class Order:
    context: ActorContext

    @workflow
    async def fulfil(self, address: str) -> int:
        await self.context.step("pack", self.context.actor(Order, ODD).pack)
        await self.context.sleep(0.05)
        return await self.context.step(EVIL, book_courier, retries=1, backoff=0.05)

    @workflow
    async def pack(self) -> None:
        await self.context.step("wrap", echo, "paper")

    @workflow
    async def deliver(self) -> None:
        await self.context.step(os.environ.get(FIRST_STEP, "load"), echo, "van")
        await self.context.wait("signed", timeout="3d")
        await self.context.step("file", echo, "receipt")
        await self.context.wait("paid")

    @workflow
    async def count(self, steps: int) -> None:
        for number in range(steps):
            await self.context.step(f"step {number}", echo, number)

    async def sign(self) -> None:
        self.context.signal("signed")


async def words_of(visitor, purpose):
    """Return the words that a shell makes of a command on the page."""
    await visitor.sees("#run-commands", " -e ")
    purposes = await visitor.texts("#run-commands li > span")
    commands = await visitor.texts("#run-commands code")
    return await asyncio.to_thread(shell_words, commands[purposes.index(purpose)])


@pytest.fixture
def visitor(visitor):
    yield visitor
    assert visitor.browser.run("document.images.length") == 0


def page_of(node, address, run_id):
    return f"{node.http_url}/#/run?{urlencode({'actor': address, 'id': run_id})}"


async def fail(node, key, run_id):
    run = await node.launch(node.actor(Order, key).fulfil, "12 Secret Street", id=run_id)
    with pytest.raises(InvocationFailed):
        await run.result()


@needs_bash
async def test_the_headline_leads_to_a_failed_run_whose_command_retries_it(visitor, tmp_path, monkeypatch):
    async with OrbitNode(port=0, http_port=0, data_dir=tmp_path, actors=[Order]) as node:
        await fail(node, ODD, ODD)
        await visitor.open(node.http_url)
        await visitor.press("#trouble a")
        await visitor.press("#runs a")
        await visitor.sees("#run-title", "Order.fulfil has failed.")
        assert await visitor.run("document.activeElement.id") == "run-title"
        assert (await visitor.texts("#run-facts dd"))[:2] == [ODD, f"Order:{ODD}"]
        assert await visitor.texts("#steps .label") == ["pack child", "sleep", EVIL]
        bars = await visitor.run(
            """[...steps.querySelectorAll("i:not(.between)")].map(bar => [bar.className, bar.offsetLeft])"""
        )
        assert [look for look, _ in bars] == ["child completed", "wait completed", "work failed", "work failed"]
        assert [left for _, left in bars] == sorted(left for _, left in bars)
        assert bars[0][1] < bars[-1][1]
        everything = await visitor.run("main.textContent")
        assert "Secret" not in everything
        assert "in book_courier" not in everything
        assert await visitor.texts("#run-actions button") == []

        await visitor.press("#steps summary a")
        await visitor.sees("#run-title", "Order.pack has completed.")
        await visitor.press("#run-facts a")
        await visitor.sees("#run-title", "Order.fulfil")
        await visitor.run("history.back()")
        await visitor.sees("#run-title", "Order.pack")
        await visitor.run("history.go(-2)")
        await visitor.wait("runs.firstChild?.checkVisibility()")
        await visitor.run("history.forward()")
        await visitor.wait("run.checkVisibility()")
        await visitor.open(await visitor.run("location.href"))
        await visitor.sees("#run-title", "Order.fulfil has failed.")

        monkeypatch.setenv(COURIER, "answers")
        program, *words = await words_of(visitor, "Retry")
        assert (program, await asyncio.to_thread(main, words)) == ("orbit-lite", 0)
        await visitor.sees("#run-title", "has completed.")


async def test_a_run_is_found_by_its_id_and_followed(visitor, tmp_path):
    async def find(run_id):
        await visitor.press("#to-runs")
        await visitor.wait("location.hash === '#/runs' && runs.children.length === 3")
        await visitor.run(f"document.querySelector('#run-id').value = {json.dumps(run_id)}")
        await visitor.press("#run-search button")

    async with OrbitNode(port=0, http_port=0, data_dir=tmp_path, actors=[Order]) as node:
        for key, run_id in (("a", "twice"), ("b", "twice"), (7, ODD)):
            await until_status(await node.launch(node.actor(Order, key).deliver, id=run_id), "waiting")
        await visitor.open(node.http_url)
        await find("never")
        await visitor.sees("#runs-note", "There is no such run")
        await find("twice")
        await visitor.wait("runs.children.length === 2")
        await find(ODD)
        await visitor.sees("#run-title", "Order.deliver is waiting.")
        await visitor.press("#steps summary")
        await node.actor(Order, 7).sign()
        await visitor.sees("#steps", "paid")
        assert await visitor.texts("#steps .label") == ["load", "signed wait", "file", "paid wait"]
        assert await visitor.run("steps.firstChild.open && steps.firstChild.contains(document.activeElement)")
        await visitor.run("history.back()")
        await visitor.wait("location.hash === '#/runs'")  # the search does not lead forward again

        await visitor.open(page_of(node, "Order:s:a", "never"))
        await visitor.sees("#run-note", "has no run 'never'")
        await visitor.open(f"{node.http_url}/#/run?actor=%E0%A4&id=%")
        await visitor.sees("#run-note", "unknown kind of key")


@needs.signing
async def test_an_operator_sees_values_and_retries_resumes_and_cancels(visitor, tmp_path, monkeypatch):
    settings = {"port": 0, "http_port": 0, "data_dir": tmp_path, "actors": [Order], **SECURE}
    async with OrbitNode(**settings) as node:
        await until_status(await node.launch(node.actor(Order, "b").deliver, id="late"), "waiting")
    monkeypatch.setenv(FIRST_STEP, "unload")
    async with OrbitNode(**settings) as node:
        await node.actor(Order, "b").sign()
        await fail(node, ODD, ODD)
        await visitor.open(page_of(node, f"Order:s:{ODD}", ODD))
        await visitor.sees("#run-note", "sign in to see runs")
        assert await visitor.texts("#run-commands li > span") == [
            "Input, result, traceback",
            *("Retry", "Resume", "Cancel"),
        ]
        await visitor.sign_in()
        await visitor.sees("#run-input", "12 Secret Street")
        await visitor.sees("#run-traceback", f"ConnectionError: {EVIL}")
        await visitor.press("#steps > :last-child summary")
        await visitor.sees("#steps pre:not(h3 + pre)", "in book_courier")
        monkeypatch.setenv(COURIER, "answers")
        await visitor.press("#run-actions .retry")
        await visitor.sees("#run-result", str(2**63 + 1))
        assert await visitor.texts("#steps > :last-child li .status") == ["failed", "failed", "completed"]
        assert await visitor.texts("#steps > :last-child small") == ["3 attempts"]

        await visitor.run(f"location.href = {json.dumps(page_of(node, 'Order:s:b', 'late'))}")
        await visitor.sees("#run-title", "is paused.")
        monkeypatch.delenv(FIRST_STEP)
        await visitor.press("#run-actions .resume")
        await visitor.sees("#run-title", "is waiting.")
        await visitor.press("#run-actions .cancel")
        await visitor.press("#keep-run")
        assert await visitor.run("document.activeElement.textContent") == "Cancel"
        await visitor.press("#run-actions .cancel")
        await visitor.press("#cancel-run")
        await visitor.sees("#run-title", "was cancelled.")


async def test_a_long_run_is_folded_and_loses_no_step(visitor, monkeypatch):
    async with OrbitNode(port=0, http_port=0, actors=[Order]) as node:
        await (await node.launch(node.actor(Order, "a").count, 1_000, id="long")).result()
        await visitor.open(page_of(node, "Order:s:a", "long"))
        await visitor.sees("#step-count", "1,000 steps")
        names = [f"step {number}" for number in range(1_000)]
        assert await visitor.texts("#steps .step .label") == names
        assert await visitor.run("steps.children.length") == 15
        await visitor.press("#steps .fold summary")
        await visitor.sees("#steps .fold", "step 57")

        monkeypatch.setattr("orbit_lite.node.admin.page.runs._MAX_STEPS", 750)
        await visitor.open(page_of(node, "Order:s:a", "long"))
        await visitor.press("#earlier-steps")
        await visitor.sees("#step-count", "250 steps")
        assert await visitor.texts("#steps .step .label") == names[:250]
        await visitor.press("#last-steps")
        await visitor.sees("#step-count", "750 steps")
        assert await visitor.texts("#steps .step .label") == names[250:]


@needs_bash
def test_a_shell_reads_each_command_as_it_was_meant(browser):
    script = (resources.files("orbit_lite.node.admin.page") / "static" / "commands.js").read_text(encoding="utf-8")

    def words(key, run_id):
        arguments = json.dumps(["show", actor_to_text(AddressableReference.of("Order", key)), run_id, ""])
        return browser.run(f"(() => {{ {script} return commandWords(...{arguments})?.join(' '); }})()")

    for text in (ODD, "", "a:b", "~", "*", "!!", "a\nb\t", "\u202e1'\\!\xa0", "\x1b7"):
        assert shell_words(words(text, text))[-3:] == ["Order", text, text]
        assert words(text, text).isprintable()
    assert words("a", "b") == "orbit-lite workflows show Order a b"
    assert words("7", "b") == "orbit-lite workflows show --key-kind string Order 7 b"
    assert words(-7, "b") == "orbit-lite workflows show --key-kind int64 -- Order -7 b"
    assert words(Int32Key(7), "b") == "orbit-lite workflows show --key-kind int32 Order 7 b"
    assert words(NoKey(), "b") == "orbit-lite workflows show --key-kind none Order - b"
    assert words("a\0", "b") is None


def test_a_browser_on_windows_writes_commands_for_cmd(browser):
    script = (resources.files("orbit_lite.node.admin.page") / "static" / "commands.js").read_text(encoding="utf-8")

    def last_word(run_id):
        arguments = json.dumps(["show", "Order:s:a", run_id, "", True])
        return browser.run(f"(() => {{ {script} return commandWords(...{arguments})?.at(-1); }})()")

    for text in ("plain", "", "a b\\", '\\"&', "%PATH%", "@a", "é"):
        assert last_word(text) == cmd_word(text)
    assert last_word("a\nb") is None

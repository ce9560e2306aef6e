"""The admin page in a real browser, on a real node."""

from __future__ import annotations

import json
import time
from asyncio import to_thread
from dataclasses import dataclass
from importlib import resources
from pathlib import Path
from typing import Any

import pytest

from orbit_lite import ActorContext, DurableDict, DurableList, InvocationFailed, OrbitClient, OrbitNode, actor, workflow
from orbit_lite.rpc import current_call
from tests import needs
from tests.helpers import browser
from tests.helpers.waiting import until_status
from tests.node.admin.page.visitor import EVIL

pytestmark = [pytest.mark.slow, pytest.mark.skipif(browser.CHROMIUM is None, reason="no Chromium is installed")]


@actor(EVIL)
class Evil:
    async def refuse(self) -> None:
        raise InvocationFailed.because("no")

    async def block(self) -> None:
        time.sleep(1.5)  # noqa: ASYNC251


async def test_a_visitor_sees_the_cluster_live_and_as_text_only(tmp_path: Path) -> None:
    async with OrbitNode(port=0, http_port=0, data_dir=tmp_path, node_id="one", actors=[Evil]) as node:
        async with OrbitClient(node.url) as client:
            with pytest.raises(InvocationFailed):
                await client.actor(Evil, EVIL).refuse()
            await client.actor(Evil, EVIL).block()
        found = await to_thread(_visit, node.http_url)
    assert found["headline"] == "The node works."
    assert f"{EVIL}.block ({EVIL}:{EVIL}) blocked the event loop of one" in found["events"]
    assert found["methods"].startswith(f"{EVIL}.refuse")
    assert found["images"] == 0
    assert found["overflow"] <= 0, "a phone has to scroll to the side"
    assert found["problems"] == []


def _visit(url: str) -> dict[str, Any]:
    with browser.Browser(390, 800) as visitor:
        visitor.open(url)
        visitor.wait("document.querySelector('#methods tr') && document.querySelector('#nodes tr')")
        visitor.wait("document.querySelector('#events').textContent.includes('blocked')")
        found: dict[str, Any] = visitor.run(
            """({
                headline: document.querySelector("h1").textContent.trim(),
                methods: document.querySelector("#methods").textContent,
                events: document.querySelector("#events").textContent,
                images: document.images.length,
                overflow: document.documentElement.scrollWidth - innerWidth,
            })"""
        )
        return found | {"problems": visitor.problems}


async def test_a_visitor_may_leave_many_tabs_open() -> None:
    """A browser opens six connections to a host, and a page in front needs one for itself."""
    async with OrbitNode(port=0, http_port=0) as node:
        assert await to_thread(_open_tabs, node.http_url, 7) == [1] * 7


def _open_tabs(url: str, count: int) -> list[int]:
    """Return how many nodes each tab shows."""
    shown = []
    with browser.Browser() as visitor:
        for _ in range(count):
            visitor.add_tab()
            visitor.open(url)
            visitor.wait("document.querySelector('#nodes tr')")
            shown.append(visitor.run("document.querySelectorAll('#nodes tr').length"))
    return shown


def test_a_list_shows_equal_rows_once_each_however_often_it_is_drawn() -> None:
    """Two calls to one actor may be scheduled for the same second."""
    script = (resources.files("orbit_lite.node.admin.page") / "static" / "view.js").read_text(encoding="utf-8")
    draw = 'list(rows, ["same", "same"], text => text, () => element("li"), () => {});'
    with browser.Browser() as visitor:
        assert (
            visitor.run(f'(() => {{ {script} const rows = element("ul"); {draw * 3} return rows.children.length; }})()')
            == 2
        )


@needs.signing
async def test_only_an_operator_moves_the_leadership_from_the_page(tmp_path: Path, tokens) -> None:
    def node(name: str, **settings: Any) -> OrbitNode:
        return OrbitNode(node_id=name, port=0, data_dir=tmp_path / name, authenticate=tokens.get, **settings)

    async with (
        node("a", new_cluster=True, secure=True) as first,
        node("b", join=[await first.invite()], http_port=0) as second,
        node("c", join=[await first.invite()]),
    ):
        await to_thread(_operate, second.http_url)
        assert second.consensus.is_leader()


def _operate(url: str) -> None:
    with browser.Browser() as visitor:
        visitor.open(url)
        for token, answer in (("guess", "needs the token"), ("client", "needs the token"), ("operator", "as ann")):
            visitor.run(f"token.value = '{token}'; token.form.requestSubmit()")
            visitor.wait(f"outcome.textContent.includes('{answer}')")
        visitor.wait("!actions.hidden && actions.children.length == 2")
        visitor.run("actions.firstChild.click()")
        visitor.wait("outcome.textContent.includes('b leads now')")


async def refuse() -> None:
    raise ValueError(EVIL * 5)


@actor("Errand")
class Errand:
    context: ActorContext

    @workflow
    async def run(self, secret: str) -> str:
        await self.context.step("keep", str, secret)
        await self.context.step(EVIL, refuse)
        return secret


@needs.signing
@pytest.mark.parametrize("secure", [False, True])
async def test_only_who_may_see_states_sees_runs_and_their_steps_as_text(tmp_path: Path, secure: bool, tokens) -> None:
    settings = {"new_cluster": True, "secure": True, "authenticate": tokens.get} if secure else {}
    async with OrbitNode(port=0, http_port=0, data_dir=tmp_path, actors=[Errand], **settings) as node:
        with pytest.raises(InvocationFailed):
            await (await node.launch(node.actor(Errand, EVIL).run, "secret", id=EVIL)).result()
        await to_thread(_look_at_runs, node.http_url, secure)


def _look_at_runs(url: str, secure: bool) -> None:
    show = "document.querySelector('#run-status').value = ''; document.querySelector('#run-filter').requestSubmit()"
    with browser.Browser(390, 800) as visitor:
        visitor.open(url)
        visitor.wait("document.querySelector('#nodes tr')")
        visitor.wait("trouble.textContent === '1 run has failed.'")
        for token, answer in (("client", "needs the token"), ("operator", "as ann")) if secure else ():
            visitor.run(show)
            visitor.wait("document.querySelector('#runs-note').textContent.includes('needs the token')")
            visitor.run(f"token.value = '{token}'; token.form.requestSubmit()")
            visitor.wait(f"outcome.textContent.includes('{answer}')")
        visitor.run(show)
        visitor.wait("runs.firstChild")
        visitor.run("runs.firstChild.click()")
        visitor.wait("steps.firstChild")
        assert visitor.run("[...steps.querySelectorAll('.label')].map(one => one.textContent)") == ["keep", EVIL]
        assert visitor.run("run.textContent.includes('secret')") == secure
        assert visitor.run("runs.textContent").startswith(f"Errand:{EVIL} run {EVIL}failed")
        assert visitor.run("document.images.length") == 0
        assert visitor.run("document.documentElement.scrollWidth") <= 390, "a phone has to scroll to the side"
        assert all("403" in problem for problem in visitor.problems)


@actor("Nap")
class Nap:
    context: ActorContext

    @workflow
    async def take(self, days):
        if days:
            await self.context.sleep(f"{days}d")


async def test_ended_runs_are_not_shown_as_waiting_and_hide_no_run_that_waits(tmp_path):
    async with OrbitNode(port=0, http_port=0, data_dir=tmp_path, actors=[Nap]) as node:
        for _ in range(10):
            await node.actor(Nap, "short").take(0)
        run = await node.launch(node.actor(Nap, "long").take, 30)  # it wakes after the ended ones are deleted
        await until_status(run, "waiting")
        rows = await to_thread(_read_waiting, node.http_url)
        assert [row.partition(": ")[0] for row in rows] == ["Nap:long wakes a waiting run"]


def _read_waiting(url):
    with browser.Browser() as visitor:
        visitor.open(url)
        visitor.wait("document.querySelector('#waiting li')")
        return visitor.run("[...document.querySelectorAll('#waiting li')].map(row => row.textContent)")


@dataclass
class Note:
    text: str = ""
    number: int = 2**63 + 1


@actor("Diary")
class Diary:
    state: Note
    pages: DurableList[str]
    tags: DurableDict[tuple[str, int], str]
    context: ActorContext

    async def fill(self, text: str, pages: int) -> None:
        self.state.text = self.tags[text, 100] = text
        for number in range(pages):
            self.pages.append(f"{number} {text}")
        self.context.later("fill", text, 0, after="30d", name=text)

    async def sign(self, text: str) -> str:
        self.state.text = text
        return f"{text} by {current_call().identity.name}"


@needs.signing
async def test_an_operator_finds_an_actor_sees_its_data_as_text_and_calls_it(tmp_path: Path, tokens) -> None:
    settings = {"new_cluster": True, "secure": True, "authenticate": tokens.get}
    async with OrbitNode(port=0, http_port=0, data_dir=tmp_path, actors=[Diary], **settings) as node:
        await node.actor(Diary, EVIL).fill(EVIL * 3, 25)
        for number in range(21):
            await node.actor(Diary, f"d{number}").fill("x", 0)
        await to_thread(_browse, node.http_url)


def _browse(url: str) -> None:
    with browser.Browser(390, 800) as visitor:

        def click(selector: str) -> None:
            visitor.wait(f"document.querySelector({selector!r})")
            visitor.run(f"document.querySelector({selector!r}).click()")

        def texts(selector: str, count: int) -> list[str]:
            visitor.wait(f"document.querySelectorAll({selector!r}).length == {count}")
            return visitor.run(f"[...document.querySelectorAll({selector!r})].map(one => one.textContent)")

        def call(method: str, arguments: str) -> str:
            visitor.run(f"call[0].value = {method!r}; call[1].value = {arguments!r}; call.requestSubmit()")
            visitor.wait("result.textContent != '…'")
            return visitor.run("result.textContent")

        visitor.open(url)
        visitor.wait("document.querySelector('#nodes tr')")
        assert visitor.run("document.querySelector('#browse').hidden")
        visitor.run("token.value = 'operator'; token.form.requestSubmit()")
        assert texts("#actor-type option", 1) == ["Diary"]
        click("#actor-filter button")
        assert texts("#found li", 20)[0] == f"Diary:{EVIL}"
        click("#found > div > button")
        assert len(set(texts("#found li", 22))) == 22

        click("#found li button")
        assert texts("#collections summary", 2) == ["pages25 rows", "tags1 row"]
        assert json.loads(*texts("#actor-state", 1)) == {"text": EVIL * 3, "number": 2**63 + 1}
        assert f'fill("{EVIL * 3}",0)' in texts("#scheduled li", 1)[0]
        click("#collections details:last-child summary")
        assert texts("#collections code", 2) == [f"('{EVIL * 3}', 100)", f'"{EVIL * 3}"']
        click("#collections summary")
        click("#collections details:first-child button:not([hidden])")
        assert texts("#collections details:first-child li", 25)[-1] == f'24"24 {EVIL * 3}"'
        assert visitor.run("document.documentElement.scrollWidth") <= 390, "a phone has to scroll to the side"

        assert call("sign", f'"{EVIL}"') == f'"{EVIL} by ann"'
        assert json.loads(*texts("#actor-state", 1))["text"] == EVIL
        assert call("sign", r'"\u202e001 \u05d0"') == '"\\u202e001 \u05d0 by ann"'
        assert "\u202e" not in visitor.run("document.body.textContent")
        assert json.loads(*texts("#actor-state", 1))["text"] == "\u202e001 \u05d0"
        assert visitor.problems == []
        assert "write the arguments as JSON" in call("sign", "text")
        assert "did you mean sign?" in call("sing", "")
        assert visitor.run("document.images.length") == 0

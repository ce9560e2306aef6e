"""The admin page in a real browser, on a real node."""

from __future__ import annotations

import importlib.util
import time
from asyncio import to_thread
from importlib import resources
from pathlib import Path
from typing import Any

import pytest

from orbit_lite import ActorContext, InvocationFailed, OrbitClient, OrbitNode, actor, workflow
from orbit_lite.model import Identity, Role
from orbit_lite.security.signing import can_sign

_spec = importlib.util.spec_from_file_location(
    "orbit_test_browser", Path(__file__).parents[2] / "scripts/benchmarks/browser.py"
)
assert _spec is not None
assert _spec.loader is not None
browser: Any = importlib.util.module_from_spec(_spec)
_spec.loader.exec_module(browser)

pytestmark = [pytest.mark.slow, pytest.mark.skipif(browser.CHROMIUM is None, reason="no Chromium is installed")]

EVIL = "<img src=x onerror=alert(1)>"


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
    """Two calls to one actor may be planned for the same second."""
    script = (resources.files("orbit_lite.admin._web") / "page" / "view.js").read_text(encoding="utf-8")
    draw = 'list(rows, ["same", "same"], text => text, () => element("li"), () => {});'
    with browser.Browser() as visitor:
        assert (
            visitor.run(f'(() => {{ {script} const rows = element("ul"); {draw * 3} return rows.children.length; }})()')
            == 2
        )


@pytest.mark.skipif(not can_sign(), reason="needs openssl or cryptography")
async def test_only_an_operator_moves_the_leadership_from_the_page(tmp_path: Path) -> None:
    tokens = {role.value: Identity("default", "ann", frozenset({role})) for role in Role}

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


@pytest.mark.skipif(not can_sign(), reason="needs openssl or cryptography")
@pytest.mark.parametrize("secure", [False, True])
async def test_only_who_may_see_states_sees_runs_and_their_steps_as_text(tmp_path: Path, secure: bool) -> None:
    tokens = {role.value: Identity("default", "ann", frozenset({role})) for role in Role}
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
        for token, answer in (("client", "needs the token"), ("operator", "as ann")) if secure else ():
            visitor.run(show)
            visitor.wait("document.querySelector('#runs-note').textContent.includes('needs the token')")
            visitor.run(f"token.value = '{token}'; token.form.requestSubmit()")
            visitor.wait(f"outcome.textContent.includes('{answer}')")
        visitor.run(show)
        visitor.wait("runs.firstChild")
        visitor.run("runs.querySelector('summary').click()")
        visitor.wait("runs.querySelector('li')")
        assert visitor.run("[...runs.querySelectorAll('li > span')].map(one => one.textContent)") == [
            *("keep", "completed"),
            *(EVIL, "failed"),
        ]
        assert visitor.run("runs.textContent").startswith(f"Errand:{EVIL} run {EVIL}failed")
        assert visitor.run("document.images.length") == 0
        assert visitor.run("document.documentElement.scrollWidth") <= 390, "a phone has to scroll to the side"
        assert all("403" in problem for problem in visitor.problems)

"""The admin port of a node with certificates shows keys and the texts of errors only to an operator."""

import asyncio
import json
import logging
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace

import pytest

from orbit_lite import ActorContext, OrbitNode, actor
from orbit_lite.model import AddressableReference, NodeId, NodeInfo, NodeView, TransactionView
from orbit_lite.node.admin.page.application import Application
from orbit_lite.node.admin.status.activity import NodeActivity
from orbit_lite.node.admin.status.chronicle import Event
from orbit_lite.node.admin.status.diagnosis import Stall
from orbit_lite.node.admin.status.overview import ClusterState, WatchedMember, overview
from tests import needs
from tests.helpers import browser
from tests.node.admin.page.stand_in import Node, ask

httpx = pytest.importorskip("httpx")


KEY, CARD, LOGGED = "ann@example.com", "DE02-1203", "a secret in the log"


class Declined(Exception):
    pass


@dataclass
class Plan:
    card: str = ""


@actor("User", errors=[Declined])
class User:
    state: Plan
    context: ActorContext

    async def subscribe(self, card: str) -> None:
        self.state.card = card
        self.context.later("charge")

    async def charge(self) -> None:
        raise Declined(f"the card {self.state.card} was declined")


@asynccontextmanager
async def troubled(folder, tokens, **settings):
    settings |= {"new_cluster": True, "secure": True, "authenticate": tokens.get}
    async with OrbitNode(port=0, http_port=0, data_dir=folder, actors=[User], **settings) as node:
        await node.actor(User, KEY).subscribe(CARD)
        logging.getLogger("orbit_lite.node").error(LOGGED)
        yield node


@asynccontextmanager
async def watching(node, token):
    headers = {"authorization": f"Bearer {token}"} if token else {}
    async with (
        httpx.AsyncClient(trust_env=False, timeout=60) as client,
        client.stream("GET", f"{node.http_url}/events", headers=headers) as answer,
    ):
        yield (line async for line in answer.aiter_lines() if line)


def secrets_in(text):
    return [secret for secret in (KEY, CARD, LOGGED) if secret in text]


@pytest.mark.slow
@needs.signing
@pytest.mark.parametrize("storage", ["raft", "postgresql"])
async def test_only_a_valid_token_of_an_operator_shows_them(tmp_path, tokens, request, storage):
    state = await asyncio.to_thread(request.getfixturevalue, "database_url") if storage == "postgresql" else None
    async with troubled(tmp_path, tokens, state=state) as node, watching(node, "operator") as states:
        while len(secrets_in(await anext(states))) < 3:
            pass
        for token in ("", "guess", "client"):
            async with watching(node, token) as others:
                text = await anext(others)
            assert secrets_in(text) == []
            assert '"target":"User:' in text
            assert "has logged an error" in text
        async with httpx.AsyncClient(trust_env=False) as client:
            assert secrets_in((await client.get(f"{node.http_url}/metrics")).text) == []
        del tokens["operator"]
        while secrets_in(await anext(states)):
            pass


@needs.signing
async def test_probes_give_the_cause_without_the_error(tmp_path, tokens, monkeypatch):
    async with troubled(tmp_path, tokens) as node:
        verdict = replace(node.readiness(), problems=(f"the state of actors is unavailable: {CARD}",), is_live=False)
        monkeypatch.setattr(node, "readiness", lambda: verdict)
        for path in ("/readyz?verbose", "/livez"):
            answer = await ask(Application(node._visibility), path)
            assert (answer.status, answer.body) == (503, b"the state of actors is unavailable\n")


async def test_a_token_that_has_crossed_a_network_does_not_count():
    class Echo(Node):
        async def watch(self, token):
            yield token.encode()

    for client, body in (("::1", b"data: t\n\n"), ("10.0.0.9", b"data: \n\n")):
        assert (await ask(Application(Echo()), "/events", client=client, authorization="Bearer t")).body == body


def test_no_part_of_a_redacted_overview_has_them():
    member = WatchedMember(NodeView(node=NodeInfo(NodeId("one"), "http://one:1", 1), reachable=True))
    member.activity = NodeActivity(now=9.0, problems=(f"the state of actors is unavailable: {CARD}",))
    member.errors.append(Event(1.0, f"one: {CARD}", "bad"))
    stall = Stall(node_id="(default:one)", at=3.0, seconds=2.0, method="A.b", actor=f"A:{CARD}", has_ended=True)
    state = ClusterState(
        cluster_id="default",
        now=9.0,
        members=[member],
        transactions=[
            TransactionView(id=CARD, state="", coordinator=CARD, actors=(AddressableReference.of("A", CARD),))
        ],
        queues=[{"name": "mail", "problem": CARD}],
        events=[Event(2.0, member.activity.problems[0], "bad")],
        stalls=[stall],
    )
    assert json.dumps(overview(state)).count(CARD) == 8
    assert CARD not in json.dumps(overview(state, is_redacted=True))


@pytest.mark.slow
@needs.signing
@pytest.mark.skipif(browser.CHROMIUM is None, reason="no Chromium is installed")
async def test_the_page_shows_them_from_a_sign_in_until_the_token_is_revoked(tmp_path, tokens):
    def visit(url):
        with browser.Browser() as visitor:
            visitor.open(url)
            visitor.wait("redacted.checkVisibility() && waiting.textContent.includes('User:… charge')")
            assert secrets_in(visitor.run("document.body.textContent")) == []
            visitor.run("token.value = 'operator'; token.form.requestSubmit()")
            visitor.wait(f"redacted.hidden && [{KEY!r}, {CARD!r}].every(text => main.innerText.includes(text))")
            del tokens["operator"]
            visitor.wait("outcome.textContent.includes('Sign in again') && document.forms['sign-in'].checkVisibility()")
            assert secrets_in(visitor.run("main.innerText")) == []
            assert visitor.problems == []

    async with troubled(tmp_path, tokens) as node:
        await asyncio.to_thread(visit, node.http_url)

"""What the admin port answers to each request."""

from __future__ import annotations

import json
from typing import Any

import pytest

from orbit_lite.node.admin.page.application import Application
from tests.node.admin.page.stand_in import Health, Node, ask

pytestmark = pytest.mark.quick


@pytest.fixture
def node() -> Node:
    return Node()


@pytest.fixture
def application(node: Node) -> Application:
    return Application(node)


async def test_the_page_needs_nothing_from_elsewhere_and_lets_nothing_in(application: Application) -> None:
    answer = await ask(application, "/")
    assert (answer.status, answer.headers["content-type"]) == (200, "text/html; charset=utf-8")
    assert "default-src 'none'" in answer.headers["content-security-policy"]
    assert "unsafe" not in answer.headers["content-security-policy"]
    assert answer.headers["x-content-type-options"] == "nosniff"
    assert len(answer.body) < 150_000
    assert b"src=" not in answer.body
    assert "access-control-allow-origin" not in answer.headers


async def test_probes_tell_why_a_node_is_not_ready(application: Application, node: Node) -> None:
    assert (await ask(application, "/readyz")).body == b"ok\n"
    assert (await ask(application, "/readyz?verbose")).body == (
        b"the node is ready\nwarning: the certificate expires in 7 days\n"
    )
    node.health = Health(("no node leads the cluster", "it is\x1b late"))
    answer = await ask(application, "/readyz?verbose")
    assert (answer.status, answer.body) == (503, b"no node leads the cluster\nit is\\x1b late\n")
    assert (await ask(application, "/livez")).status == 200
    node.health = Health(("the disk is full",), is_live=False)
    assert (await ask(application, "/livez")).status == 503


async def test_prometheus_gets_the_format_that_it_asks_for(application: Application) -> None:
    answer = await ask(application, "/metrics", accept="application/openmetrics-text")
    assert answer.headers["content-type"].startswith("application/openmetrics-text")
    assert answer.body.endswith(b"orbit_raft_term 3\n# EOF\n")


async def test_the_version_is_json(application: Application) -> None:
    assert json.loads((await ask(application, "/version")).body) == {"version": "1.2.3"}


async def test_events_go_on_until_the_node_ends_them(application: Application) -> None:
    answer = await ask(application, "/events")
    assert (answer.status, answer.headers["content-type"]) == (200, "text/event-stream")
    assert answer.body == b"data: 1\n\ndata: 2\n\n"


async def test_too_many_watchers_are_turned_away(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orbit_lite.node.admin.page.application._MOST_WATCHERS", 0)
    answer = await ask(Application(node), "/events")
    assert (answer.status, answer.headers["retry-after"]) == (503, "10")


@pytest.mark.parametrize(
    ("request_", "status"),
    [
        ({"path": "/", "host": "evil.example"}, 421),
        ({"path": "/metrics", "host": "evil.example:8080"}, 421),
        ({"path": "/", "host": "db-1:8080"}, 200),
        ({"path": "/nothing"}, 404),
        ({"path": "/", "method": "POST"}, 405),
        ({"path": "/readyz", "sec_fetch_site": "cross-site", "sec_fetch_dest": "document"}, 200),  # a link leads here
        ({"path": "/events", "sec_fetch_site": "same-site"}, 403),
        ({"path": "/metrics", "sec_fetch_site": "cross-site"}, 403),
        ({"path": "/metrics", "sec_fetch_site": "same-origin"}, 200),
    ],
)
async def test_other_web_pages_learn_nothing(application: Application, request_: Any, status: int) -> None:
    assert (await ask(application, **request_)).status == status


async def test_a_load_balancer_that_names_no_host_gets_its_answer(application: Application) -> None:
    """HAProxy asks by HTTP/1.0 unless told otherwise."""
    assert (await ask(application, "/readyz", host=None)).status == 200


async def test_a_head_request_asks_for_no_events(application: Application) -> None:
    assert (await ask(application, "/events", "HEAD")).body == b""


async def test_an_action_needs_a_post_from_this_machine_and_this_site(node: Node) -> None:
    application, path = Application(node), "/actions?do=retry"
    assert (await ask(application, path, "POST", authorization="Bearer t")).body == b"t retry\n"
    assert (await ask(application, path, "GET")).status == 405
    assert (await ask(application, path, "POST", "10.0.0.9")).status == 403
    assert (await ask(application, "/runs", "POST", "10.0.0.9")).status == 403
    assert (await ask(application, "/actors", "POST", "10.0.0.9")).status == 403
    assert (await ask(application, path, "POST", sec_fetch_site="cross-site")).status == 403

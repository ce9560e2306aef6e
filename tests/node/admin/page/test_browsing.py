"""Who may see and call actors through the admin port."""

from __future__ import annotations

import json
from dataclasses import dataclass

from orbit_lite import OrbitNode, actor
from orbit_lite.actors.admin.audit import audit_page
from orbit_lite.security.permissions import Rule
from orbit_lite.security.security_config import SecurityConfig
from tests import needs
from tests.node.admin.page.visitor import post


@dataclass
class Content:
    text: str = "secret"


@actor("Safe")
class Safe:
    state: Content

    async def put(self, text: str) -> None:
        self.state.text = text

    async def read(self) -> str:
        return self.state.text


SHOW = {"do": "show", "actor": "Safe:s:a"}
CALL = {"do": "call", "actor": "Safe:s:a", "method": "read", "arguments": ""}


def ask(node, token, request):
    return post(node, "/actors", request, token, in_body=True)


async def test_a_node_without_tokens_shows_nothing():
    async with OrbitNode(port=0, http_port=0, actors=[Safe]) as node:
        assert [(await ask(node, "operator", request))[0] for request in (SHOW, CALL)] == [403, 403]


@needs.signing
async def test_only_operators_see_actors_and_the_rules_limit_their_calls(tmp_path, tokens):
    settings = {"new_cluster": True, "secure": True, "authenticate": tokens.get}
    settings["security"] = SecurityConfig(allow=[Rule(actor="Safe", methods=frozenset({"read"}))])
    async with OrbitNode(port=0, http_port=0, data_dir=tmp_path, actors=[Safe], **settings) as node:
        await node.actor(Safe, "a").put("gold")
        for token in ("", "guess", "client", "node"):
            for request in (SHOW, CALL, {"do": "types"}):
                assert (await ask(node, token, request))[0] == 403
        assert "gold" in json.loads((await ask(node, "operator", SHOW))[1])["state"]
        assert json.loads((await ask(node, "operator", CALL))[1]) == {"result": '"gold"'}
        [audit] = (await audit_page(node._wiring.records, 10, "")).records
        assert (audit.operator, audit.action, audit.actors) == ("ann", "call read on the admin page", ["Safe:a"])
        assert json.loads((await ask(node, "operator", {"do": "types"}))[1]) == {"types": ["Safe"]}
        assert (await ask(node, "operator", CALL | {"method": "put", "arguments": '"lead"'}))[0] == 403
        for mistake in ({"method": "$workflow"}, {"arguments": "1], [2"}, {"actor": "Safe"}, {"do": "rows"}):
            assert (await ask(node, "operator", CALL | mistake))[0] == 400
        assert await node.actor(Safe, "a").read() == "gold"

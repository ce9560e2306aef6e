"""How a machine that knows only a token gets its certificate, over real connections."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from orbit_lite.errors import AuthenticationError, ConnectError
from orbit_lite.node import OrbitNode
from orbit_lite.node.security.enrolment import join
from orbit_lite.security.authority import Authority
from orbit_lite.security.tokens import JoinToken
from tests import needs

pytestmark = [needs.signing, pytest.mark.quick]


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[OrbitNode]:
    async with OrbitNode(port=0, new_cluster=True, secure=True, data_dir=tmp_path, node_id="node-1") as node:
        yield node


async def invited(node: OrbitNode, role: str = "client") -> JoinToken:
    return JoinToken.parse((await node.invite(role, once=True)).partition("@")[0])


async def test_a_token_gives_credentials_once(node: OrbitNode) -> None:
    token = await invited(node)
    file = await join(token, [node.url], "web")
    assert (file.identity.name, file.identity.cluster) == ("web", "default")
    with pytest.raises(AuthenticationError, match="used up"):
        await join(token, [node.url], "web")


async def test_a_machine_shows_its_secret_to_no_other_cluster(node: OrbitNode, tmp_path: Path) -> None:
    theirs = Authority.found(1_900_000_000).digest
    token = await invited(node)
    with pytest.raises(AuthenticationError, match="nothing was sent to it"):
        await join(JoinToken(theirs, token.secret), [node.url], "web")
    await join(token, [node.url], "web")  # the invitation still counts


async def test_one_contact_that_answers_is_enough(node: OrbitNode) -> None:
    token = await invited(node)
    await join(token, ["https://127.0.0.1:1", node.url], "web")
    with pytest.raises(ConnectError):
        await join(token, ["https://127.0.0.1:1"], "web")

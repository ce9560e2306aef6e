"""Keys and tokens show nowhere: in no log line, repr, metric or error. tests/conftest.py watches all tests' logs."""

from __future__ import annotations

import gc
import logging
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from orbit_lite import OrbitNode
from orbit_lite.errors import AuthenticationError
from orbit_lite.node.admin.status.activity import ActivityClient
from orbit_lite.node.admin.status.diagnosis import DiagnosisClient
from orbit_lite.node.security.clusters import credentials_of
from orbit_lite.node.security.enrolment import EnrolmentClient, join
from orbit_lite.node.settings.values import Contact
from orbit_lite.rpc import Channel, ConnectionPool
from orbit_lite.security import ClusterFile, JoinToken
from orbit_lite.security.credentials import ClusterCredentials, CredentialFiles
from orbit_lite.security.security_config import SecurityConfig

TOKEN, WRONG = "canary-in-the-file-of-tokens", "canary-that-nobody-knows"


@pytest.fixture(autouse=True)
def _no_garbage() -> None:
    """Earlier tests leave objects whose constructor has raised, and these cannot show themselves."""
    gc.collect()


def reprs() -> Iterator[str]:
    """Yield how each of the library's objects shows itself."""
    for one in gc.get_objects():
        if str(type(one).__module__).startswith("orbit_lite."):
            yield repr(one)


@pytest.mark.slow
async def test_they_show_nowhere(authority: Any, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    issued = authority.issue("orbit://default/node-1?roles=node")
    tokens = tmp_path / "tokens"
    tokens.touch(0o600)
    tokens.write_text(f"ann operator {TOKEN}")
    files = SecurityConfig(certificate=issued.certificate, key=issued.key, roots=issued.roots, tokens=tokens)
    shown = list[str]()
    async with OrbitNode(port=0, node_id="node-1", security=files) as node:
        trusting = ClusterCredentials(CredentialFiles(roots=authority.roots), "default")
        for token in (TOKEN, WRONG):
            metadata = {"authorization": f"Bearer {token}"}
            async with Channel.from_url(node.url, ssl=trusting, metadata=metadata) as channel:
                try:
                    await channel.unary_unary("/orbit.lite.NodeAdmin/GetStatus", b"", bytes)
                except AuthenticationError as error:
                    shown.append(f"{error!r} {error} {error.metadata} {error.details}")
                shown += reprs()
        shown += [f"{sample.series} {sample.value}" for sample in node.samples()]
    shown += [record.getMessage() for record in caplog.records]
    key = issued.key.read_text(encoding="utf-8").splitlines()[1]
    assert len(shown) > 100
    for secret in (key, TOKEN, WRONG):
        assert not [text[:300] for text in shown if secret in text]


@pytest.mark.slow
async def test_what_makes_certificates_shows_neither_keys_nor_invitations(
    authority: Any, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """This includes what a node tells of itself: its page, its metrics, its last events."""
    caplog.set_level(logging.DEBUG)
    file = tmp_path / "ann.pem"
    async with OrbitNode(port=0, node_id="node-1", data_dir=tmp_path / "1", new_cluster=True, secure=True) as node:
        contact = Contact.parse(await node.invite("operator"))
        assert contact.token is not None
        (await join(contact.token, [contact], "ann")).write(file)
        wrong = JoinToken(contact.token.digest, "canary" + contact.token.secret[6:])
        with pytest.raises(AuthenticationError) as refused:
            await join(wrong, [contact], "bob")
        shown = [f"{refused.value!r} {refused.value} {refused.value.metadata}", f"{contact!r} {node.config!r}"]
        async with ConnectionPool(ssl=credentials_of(file)[1]) as pool:
            client = EnrolmentClient(pool.channel(node.url))
            renewed = await client.renew()
            assert isinstance(renewed, ClusterFile)
            await client.rotate(finish=False)
            shown += [repr(await client.report(timeout=10)), repr(renewed)]
            shown += [repr(event) for event in (await DiagnosisClient(pool.channel(node.url)).events())[1]]
            shown.append((await ActivityClient(pool.channel(node.url)).look())[1])
        shown += reprs()
        shown += [f"{sample.series} {sample.value}" for sample in node.samples()]
    shown += [record.getMessage() for record in caplog.records]
    keys = [
        path.read_text(encoding="utf-8").split("PRIVATE KEY-----")[1].strip()
        for path in (file, *(tmp_path / "1").glob("*.pem"))
    ]
    assert len(keys) == 3
    for secret in (contact.token.secret, wrong.secret, renewed.key.splitlines()[1], *(key[:60] for key in keys)):
        assert not [text[:300] for text in shown if secret in text]

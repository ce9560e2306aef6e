"""Certificates change on both sides while calls run, and no call is lost.

`ROTATIONS=1000 pytest -s tests/security/test_rotation.py` makes more changes, and prints how many calls ran.
"""

from __future__ import annotations

import asyncio
import logging
import os
import shutil
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from betterproto.lib.google.protobuf import StringValue

from orbit_lite.rpc import ConnectionPool, PoolConfig, Server, ServerConfig
from orbit_lite.security.credentials import ClusterCredentials, CredentialFiles
from tests.helpers.echo import PATH, Service
from tests.helpers.loopback import listening

pytestmark = pytest.mark.repeated(by="soak")

ROTATIONS = int(os.environ.get("ROTATIONS", "100"))


@dataclass
class Mounted:
    """Files behind a link to a folder, as Kubernetes has them. spare: folders with further certificates."""

    folder: Path
    spare: list[Path]

    def point_to(self, target: Path) -> None:
        link = self.folder / "next"
        link.symlink_to(target)
        os.replace(link, self.folder / "now")

    def spoiled(self, number: int) -> Path:
        """Return a folder that nobody can use: a half certificate, another one's key, or a missing file."""
        bad = self.folder / "bad"
        shutil.rmtree(bad, ignore_errors=True)
        shutil.copytree(self.spare[0], bad)
        if number % 3 == 0:
            (bad / "certificate.pem").write_text("-----BEGIN CERTIFICATE-----\nMIIB")
        elif number % 3 == 1:
            shutil.copy(self.spare[1] / "key.pem", bad / "key.pem")
        else:
            (bad / "key.pem").unlink()
        return bad


def mount(authority: Any, folder: Path, uri: str) -> tuple[Mounted, ClusterCredentials]:
    folder.mkdir()
    spare = [authority.issue(uri, into=folder / str(number)).key.parent for number in range(4)]
    mounted = Mounted(folder, spare)
    mounted.point_to(spare[0])
    now = folder / "now"
    files = CredentialFiles(certificate=now / "certificate.pem", key=now / "key.pem", roots=authority.roots)
    credentials = ClusterCredentials(files, "default")
    credentials.load()  # else a late first dial reads the first new files, and `refresh` finds no change
    return mounted, credentials


async def rotate(mounted: Mounted, credentials: ClusterCredentials, number: int) -> None:
    """Replace the files, by bad ones in every other turn."""
    if number % 2:
        mounted.point_to(mounted.spoiled(number // 2))
        assert not await asyncio.to_thread(credentials.refresh)
    else:
        mounted.point_to(mounted.spare[1 + number // 2 % 3])
        assert await asyncio.to_thread(credentials.refresh)


@pytest.mark.slow
@pytest.mark.timeout(300 + ROTATIONS)
async def test_no_call_is_lost_while_certificates_change(
    authority: Any, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.CRITICAL)
    of_server = mount(authority, tmp_path / "server", "orbit://default/node-1?roles=node")
    of_client = mount(authority, tmp_path / "client", "orbit://default/shop?roles=client")
    config = ServerConfig(max_connection_age=0.2)
    is_over, calls = False, 0

    async def load(call: Callable[[StringValue], Awaitable[StringValue]]) -> None:
        nonlocal calls
        while not is_over:
            calls += 1
            assert (await call(StringValue(str(calls)))).value

    async with (
        listening(Server([Service()], config=config), ssl=of_server[1]) as server,
        ConnectionPool(ssl=of_client[1], pool=PoolConfig()) as pool,
    ):
        channel = pool.channel(f"127.0.0.1:{server.port}", retry=False)
        async with asyncio.TaskGroup() as group:
            for _ in range(8):
                group.create_task(load(lambda message: channel.unary_unary(PATH, message, StringValue, timeout=20)))
            number = 0
            while number < ROTATIONS // 2 or sum(one.dials for one in pool.stats.endpoints) <= 3:
                await rotate(*of_server, number)
                await rotate(*of_client, number)
                number += 1
            is_over = True
        (stats,) = pool.stats.endpoints
    assert stats.errors == 0
    assert stats.dials > 3, "connections were replaced"
    assert calls > ROTATIONS
    print(f"{2 * number} rotations, {calls} calls, {stats.dials} connections, none lost")

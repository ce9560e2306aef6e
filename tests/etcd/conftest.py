"""A real etcd that the tests share, and clusters of their own for those that break one."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from orbit_lite.etcd import Etcd
from orbit_lite.testing.etcd import LocalEtcd, find_etcd


@pytest.fixture(scope="session")
def program() -> str:
    return find_etcd() or pytest.skip("etcd is not installed")


@pytest.fixture(scope="package")
def server(program: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalEtcd]:
    server = LocalEtcd(tmp_path_factory.mktemp("etcd"), program=program, election_timeout=0.1)
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        yield runner.run(server.__aenter__())
        runner.run(server.close())


@pytest.fixture
async def etcd(server: LocalEtcd) -> AsyncIterator[Etcd]:
    """A client of the shared etcd, which has no keys."""
    async with Etcd(server.url, timeout=30) as etcd:
        await etcd.delete("", prefix=True)
        yield etcd


@pytest.fixture
async def cluster(program: str, tmp_path: Path) -> AsyncIterator[LocalEtcd]:
    async with LocalEtcd(tmp_path, 3, program=program, election_timeout=0.3) as cluster:
        yield cluster

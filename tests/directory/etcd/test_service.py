"""The time limits of a report."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator

import pytest

from orbit_lite.directory.etcd.keys import Owner
from orbit_lite.directory.etcd.service import DirectoryPeerClient
from orbit_lite.rpc import ConnectionPool, DeadlineExceeded
from orbit_lite.testing.clock import virtual_time
from orbit_proto.orbit import lite


@virtual_time
async def test_a_report_may_take_as_long_as_its_pages_keep_coming(monkeypatch: pytest.MonkeyPatch) -> None:
    async def list_placed(stub: lite.DirectoryPeerStub, _: object) -> AsyncGenerator[lite.ListPlacedResponse, None]:
        assert stub.timeout is None
        for seconds in 2, 2, 2, 4:
            await asyncio.sleep(seconds)
            yield lite.ListPlacedResponse()

    monkeypatch.setattr(lite.DirectoryPeerStub, "list_placed", list_placed)
    async with ConnectionPool() as pool:
        pages = DirectoryPeerClient(pool, 3.0, "http://host:1").report(Owner(1, 1), [0], 2)
        for _ in range(3):
            await anext(pages)
        with pytest.raises(DeadlineExceeded):
            await anext(pages)

"""Watches and mirrors on a real etcd."""

from __future__ import annotations

import asyncio
import shutil
from pathlib import Path

import pytest

from orbit_lite.errors import NetworkError, OrbitError
from orbit_lite.etcd import Compacted, Delete, Etcd, Put
from orbit_lite.testing.etcd import LocalEtcd

pytestmark = pytest.mark.server


async def test_a_watch_reports_the_changes_of_its_keys_after_it_was_entered(etcd: Etcd) -> None:
    await etcd.put("a/1", "old")
    old = await etcd.get("a/1")
    async with etcd.watch("a/", prefix=True, previous=True) as watch:
        await etcd.put("b", "")
        revision = (await etcd.txn(then=[Put("a/2", "new"), Delete("a/1")])).revision
        assert await anext(watch) == ("a/2", await etcd.get("a/2"), revision, None)
        assert watch.revision == revision - 1
        assert await anext(watch) == ("a/1", None, revision, old)
        assert watch.revision == revision
    with pytest.raises(RuntimeError, match="async with"):
        await anext(watch)


async def test_a_watch_starts_in_the_past_or_the_future_but_not_in_compacted_history(etcd: Etcd) -> None:
    old, new = await etcd.put("a", "1"), await etcd.put("a", "2")
    await etcd.compact(new)
    async with (
        etcd.watch("a", start_revision=old) as compacted,
        etcd.watch("a", start_revision=new) as past,
        etcd.watch("a", start_revision=new + 2) as future,
    ):
        await etcd.put("a", "3")
        await etcd.put("a", "4")
        assert [(await anext(past)).value, (await anext(future)).value] == [b"2", b"4"]
        with pytest.raises(Compacted):
            await anext(compacted)


async def test_a_cancelled_read_loses_no_event(etcd: Etcd) -> None:
    async with etcd.watch("a") as watch:
        writes = asyncio.gather(*(etcd.put("a", "") for _ in range(50)))
        seen: list[int] = []
        while len(seen) < 50:
            try:
                async with asyncio.timeout(0.0001):
                    seen.append((await anext(watch)).revision)
            except TimeoutError:
                continue
        assert seen == sorted(await writes)


@pytest.mark.slow
async def test_a_watch_outlives_a_task_that_has_read_it_and_failed(server: LocalEtcd, etcd: Etcd) -> None:
    """Since etcd 3.5.18, the reader of a silent watch sends requests for progress."""

    async def poll() -> None:
        async with asyncio.timeout(4):
            await watch.next_batch()

    async with Etcd(server.url, timeout=4) as impatient, impatient.watch("a") as watch:
        with pytest.raises(TimeoutError):
            await asyncio.create_task(poll())
        await etcd.put("a", "new")
        assert (await anext(watch)).value == b"new"


async def test_more_data_than_a_message_holds_arrives_whole_and_an_unread_watch_blocks_nothing(etcd: Etcd) -> None:
    async with etcd.watch("", prefix=True, previous=True) as watch:
        for number in range(17):
            await etcd.put(f"{number}", bytes(1 << 20))
        assert len(await etcd.get_prefix("")) == 17
        await etcd.delete("", prefix=True)
        assert [(await anext(watch)).key for _ in range(17)] == [f"{number}" for number in range(17)]
        assert [event.value for event in await watch.next_batch()] == [None] * 17


@pytest.mark.slow
async def test_a_watch_catches_up_where_etcd_cuts_larger_fragments_than_a_message_holds(
    program: str, tmp_path: Path
) -> None:
    options = [f"--max-request-bytes={32 << 20}"]
    server = LocalEtcd(tmp_path, program=program, election_timeout=0.1, options=options)
    async with server, Etcd(server.url, timeout=30) as etcd:
        revisions = [await etcd.put("model", bytes(9 << 20)) for _ in range(2)]
        async with etcd.watch("model", previous=True, start_revision=revisions[0]) as watch:
            assert [(await anext(watch)).revision for _ in revisions] == revisions  # the second alone has 18 MiB
            revision = await etcd.put("model", "")
            assert (await anext(watch)).revision == revision


async def test_closing_the_client_ends_a_watch_that_waits(etcd: Etcd) -> None:
    async with etcd.watch("a") as watch:
        reading = asyncio.create_task(watch.next_batch())
        await etcd.close()
        with pytest.raises(OrbitError, match="closed"):
            await reading


async def test_a_mirror_follows_its_prefix(etcd: Etcd) -> None:
    await etcd.put("a/1", "1")
    async with etcd.mirror("a/") as mirror:
        old = mirror["a/1"]
        revision = (await etcd.txn(then=[Delete("a/1"), Put("a/2", "2"), Put("b", "")])).revision
        assert await anext(mirror) == [("a/1", None, revision, old), ("a/2", mirror["a/2"], revision, None)]
        assert (mirror, mirror.revision) == (await etcd.get_prefix("a/"), revision)


@pytest.mark.slow
async def test_a_mirror_catches_up_after_a_compaction_and_after_the_loss_of_all_data(
    program: str, tmp_path: Path
) -> None:
    async with LocalEtcd(tmp_path, program=program, election_timeout=0.1) as server, Etcd(server.url) as etcd:
        await etcd.txn(then=[Put("a", ""), Put("b", "")])
        async with etcd.mirror("") as mirror, etcd.watch("a", resume=False) as watch:
            await server.kill(0)
            with pytest.raises(NetworkError):
                await anext(watch)
            await server.start(0)
            # Old versions skip this deletion for a watch that resumes exactly there.
            await etcd.compact((await etcd.txn(then=[Delete("a")])).revision)
            assert [(event.key, event.kv) for event in await anext(mirror)] == [("a", None)]

            await server.kill(0)
            shutil.rmtree(tmp_path / "etcd-0")
            await server.start(0)
            await etcd.put("c", "")
            assert [(event.key, event.value) for event in await anext(mirror)] == [("c", b""), ("b", None)]
            assert list(mirror) == ["c"]

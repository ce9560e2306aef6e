"""Keys, transactions, leases and locks on a real etcd."""

from __future__ import annotations

import asyncio
import shutil
from contextlib import ExitStack, suppress
from typing import Any

import pytest

from orbit_lite.errors import ConfigurationError, ConnectError, Executed, OrbitError
from orbit_lite.etcd import Compacted, Delete, Etcd, Get, Key, KeyValue, LeaseExpired, Put, mirror
from orbit_lite.rpc.context import deadline_scope
from orbit_lite.rpc.deadline import Deadline

pytestmark = pytest.mark.server


@pytest.mark.quick
@pytest.mark.gate
async def test_a_key_is_put_read_and_deleted(etcd: Etcd) -> None:
    first = await etcd.put("größe", "1")
    second = await etcd.put("größe", b"\xff")
    assert await etcd.get("größe") == KeyValue("größe", b"\xff", first, second, version=2, lease=0)
    assert await etcd.get("größe", revision=first) == KeyValue("größe", b"1", first, first, version=1, lease=0)
    assert [await etcd.delete("größe"), await etcd.delete("größe")] == [1, 0]
    assert await etcd.get("größe") is None


async def test_a_key_that_is_no_text_can_be_passed_back(etcd: Etcd) -> None:
    await etcd.txn(then=[Put(b"a\xff\xff", ""), Put("b", "")])
    [key] = await etcd.get_prefix(b"a\xff")
    assert await etcd.delete(key) == 1


async def test_a_prefix_is_read_in_pages_of_one_revision(etcd: Etcd, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mirror, "PAGE", 2)
    keys = [f"a/{number:02}" for number in range(41)]
    await etcd.txn(then=[Put(key, "old") for key in [*keys, "a", "a0"]])
    found, _ = await asyncio.gather(etcd.get_prefix("a/"), etcd.txn(then=[Put(key, "new") for key in keys]))
    assert list(found) == keys
    assert {kv.mod_revision for kv in found.values()} == {found.revision}
    assert list(await etcd.get_prefix("a/", after="a/07", limit=3)) == keys[8:11]
    assert await etcd.count("a/") == 41
    changed = await etcd.get_prefix("a/", changed_since=await etcd.put("a/30", "x"), keys_only=True)
    assert [(kv.key, kv.text) for kv in changed.values()] == [("a/30", "")]


async def test_compacted_history_cannot_be_read(etcd: Etcd) -> None:
    old, new = await etcd.put("a", "1"), await etcd.put("a", "2")
    await etcd.compact(new)
    await etcd.compact(old)
    with pytest.raises(Compacted):
        await etcd.get_prefix("a", revision=old)


async def test_a_request_that_etcd_refuses_says_that_it_had_no_effect(etcd: Etcd) -> None:
    for key, value in ("", ""), ("a", "x" * 1_800_000):
        with pytest.raises(OrbitError) as caught:
            await etcd.put(key, value)
        assert (caught.value.executed, caught.value.attempt) == (Executed.NO, 1)


@pytest.mark.parametrize("value", [None, 0, 5, {}])
async def test_a_value_that_is_neither_text_nor_bytes_is_refused(etcd: Etcd, value: Any) -> None:
    with pytest.raises(TypeError, match="str or bytes"):
        await etcd.update("a", lambda _: value)


async def test_a_closed_client_fails_at_once(etcd: Etcd) -> None:
    await etcd.close()
    with pytest.raises(ConnectError, match="closed"):
        await etcd.get("a")


# ---------------------------------------------------------------- transactions


async def test_a_transaction_runs_one_branch_and_returns_its_results(etcd: Etcd) -> None:
    await etcd.put("a", "1")
    then = Put("b", "2"), Delete("a"), Get("a"), Get("", prefix=True)
    done = await etcd.txn(Key("a").value == "1", Key("b").version == 0, then=then, otherwise=[Get("b")])
    assert done
    assert done.results == (done.revision, 1, None, {"b": await etcd.get("b")})
    again = await etcd.txn(Key("a").value == "1", then=then, otherwise=[Get("b")])
    assert not again
    assert again.results == (await etcd.get("b"),)


async def test_operations_may_come_from_a_generator(etcd: Etcd) -> None:
    await etcd.txn(then=(Put(key, "") for key in "ab"))
    assert await etcd.count("") == 2


async def test_each_attribute_of_a_key_can_be_compared(etcd: Etcd) -> None:
    lease, key = await etcd.grant(600), Key("ab")
    created, changed = await etcd.put("ab", "1"), await etcd.put("ab", "2", lease=lease)
    assert await etcd.txn(key.create_revision == created, key.mod_revision == changed, key.lease == lease)
    assert await etcd.txn(key.version > 1, key.version < 3, key.value != "", Key("a").version == 0)
    assert not await etcd.txn(Key("a", prefix=True).version == 0)


def test_conditions_cannot_be_joined_by_and_which_would_drop_one() -> None:
    with pytest.raises(TypeError, match="argument of its own"):
        _ = Key("a").version == 1 and Key("b").version == 1


async def test_one_of_many_creates_a_key(etcd: Etcd) -> None:
    assert (await asyncio.gather(*(etcd.create("a", "") for _ in range(5)))).count(None) == 4


async def test_concurrent_updates_all_count(etcd: Etcd) -> None:
    results = await asyncio.gather(*(etcd.update("a", lambda old: str(int(old or 0) + 1)) for _ in range(5)))
    assert sorted(kv.text for kv in results) == list("12345")


# ---------------------------------------------------------------- leases and locks


async def test_the_keys_of_a_lease_end_with_its_block(etcd: Etcd) -> None:
    async with etcd.lease(600) as lease:
        await etcd.put("a", "", lease=lease)
        assert (await etcd.update("a", lambda _: "new")).lease == lease.id
        before = lease.expires_at
        await lease.renew()
        assert lease.expires_at > before
    assert await etcd.get("a") is None
    await lease.revoke()
    with pytest.raises(LeaseExpired):
        await lease.renew()
    with pytest.raises(LeaseExpired):
        await etcd.put("a", "", lease=lease)


async def test_a_block_that_stalls_beyond_its_lease_is_told(etcd: Etcd) -> None:
    with pytest.raises(LeaseExpired, match="during the block"):
        async with etcd.lease(600) as lease:
            lease.expires_at -= 600


async def test_a_block_that_swallows_its_cancellation_is_still_told_of_its_lost_lease(etcd: Etcd) -> None:
    with pytest.raises(LeaseExpired, match="revoked"):  # noqa: PT012
        async with etcd.lease(600) as lease:
            with suppress(asyncio.CancelledError):
                await lease.revoke()
                await asyncio.Event().wait()


async def test_a_lock_is_released_although_the_deadline_of_its_holder_has_passed(etcd: Etcd) -> None:
    with ExitStack() as handler:
        async with etcd.lock("job", ttl=600):
            handler.enter_context(deadline_scope(Deadline.after(0)))
    assert not await etcd.count("job/")


async def test_a_lock_does_not_wait_for_ever_behind_an_ordinary_key(etcd: Etcd) -> None:
    await etcd.put("jobs/1", "resize")
    with pytest.raises(ConfigurationError, match="jobs/1"):
        await etcd.lock("jobs", ttl=600).__aenter__()


async def test_a_lock_has_one_holder_at_a_time_and_fences_the_earlier_ones(etcd: Etcd) -> None:
    tokens = []

    async def work() -> None:
        async with etcd.lock("job", ttl=600) as lock:
            assert await etcd.txn(lock.is_held, Key("busy").version == 0, then=[Put("busy", "", lease=lock.lease)])
            tokens.append(lock.revision)
        assert not await etcd.txn(lock.is_held)

    await asyncio.gather(*(work() for _ in range(5)))
    assert tokens == sorted(set(tokens))


async def test_a_cancelled_contender_leaves_the_queue(etcd: Etcd) -> None:
    async with etcd.lock("job", ttl=600) as lock, etcd.watch("job/", prefix=True) as queue:
        contender = asyncio.create_task(etcd.lock("job", ttl=600).__aenter__())
        await anext(queue)
        contender.cancel()
        await asyncio.wait([contender])
        assert list(await etcd.get_prefix("job/")) == [lock.key]


@pytest.mark.skipif(not shutil.which("etcdctl"), reason="etcdctl is not installed")
async def test_etcdctl_waits_for_our_lock(etcd: Etcd) -> None:
    etcdctl = ["etcdctl", f"--endpoints={etcd.endpoint}", "--dial-timeout=30s", "--command-timeout=30s"]
    async with etcd.lock("job", ttl=600), etcd.watch("job/", prefix=True) as queue:
        other = await asyncio.create_subprocess_exec(*etcdctl, "lock", "job", "--", *etcdctl, "put", "a", "theirs")
        await anext(queue)
        await etcd.put("a", "ours")
    assert await other.wait() == 0
    assert await etcd.txn(Key("a").value == "theirs")

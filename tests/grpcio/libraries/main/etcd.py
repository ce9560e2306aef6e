"""etcd3 with a real etcd."""

import asyncio

import pytest

from orbit_lite.testing.etcd import LocalEtcd, find_etcd


@pytest.mark.skipif(find_etcd() is None, reason="needs etcd")
async def test_etcd3(tmp_path, monkeypatch):
    monkeypatch.setenv("PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION", "python")  # its generated files are that old
    import etcd3

    def use(client):
        events, cancel = client.watch("key")
        lease = client.lease(60)
        client.put("key", "value", lease=lease)
        assert client.get("key")[0] == next(events).value == b"value"
        assert lease.refresh()[0].TTL == 60
        cancel()

    async with LocalEtcd(tmp_path) as etcd:
        client = etcd3.client("127.0.0.1", int(etcd.url.rpartition(":")[2]), timeout=20)
        await asyncio.to_thread(use, client)
    with client, pytest.raises(etcd3.exceptions.ConnectionFailedError):
        client.get("key")

"""Consensus with one state machine, and stores and transports of one's own, as f0ac31c had them."""

import io
from contextlib import AsyncExitStack, asynccontextmanager
from hashlib import blake2b
from types import SimpleNamespace

import pytest

import orbit_lite.raft
import orbit_lite.storage
from orbit_lite import GrpcRaftTransport, NodeId, OrbitNode, RaftConfig, RaftConsensus, start_raft_server
from orbit_lite.errors import ConfigurationError
from orbit_lite.model import LiteKind
from orbit_lite.raft import Configuration, Member, RaftMetrics, SnapshotMeta
from orbit_lite.storage import MemoryLogStore, SqliteLogStore, export_snapshot
from orbit_lite.telemetry import Histogram, Sample
from orbit_lite.testing.simulation import KeyValueMachine, SimulationConfig, Summary, explain, run_seed

ME, OTHER = NodeId("me"), NodeId("other")
QUICK = RaftConfig.orbit_rs()


class Counter:
    total = 0

    def apply(self, index, data):
        self.total += int(data)
        return b"%d" % self.total

    def snapshot(self):
        total = self.total
        return lambda: b"%d" % total

    def restore(self, data):
        self.total = int(data)


@asynccontextmanager
async def running(consensus, wrap=lambda transport: transport, addresses=None):
    async with AsyncExitStack() as stack:
        transport = GrpcRaftTransport(consensus.node_id, addresses or {})
        stack.push_async_callback(transport.close)
        stack.push_async_callback(consensus.stop)
        await consensus.start(wrap(transport))
        yield consensus


async def test_propose_takes_only_data_for_the_one_state_machine(deprecated):
    store = MemoryLogStore()
    with deprecated('machines={"data"', 'propose("data", data)', 'propose("directory", data)', "an iterator of bytes"):
        async with running(RaftConsensus(ME, [], store=store, state_machine=Counter(), directory=Counter())) as old:
            assert [await old.propose(b"20", client="c", seq=1) for _ in range(2)] == [b"20", b"20"]
            assert await old.propose(data=b"1") == b"21"
            assert await old.propose(b"5", kind=LiteKind.DIRECTORY) == b"5"
            assert (await old.take_snapshot()).index == old.applied_index
    machines = {"data": Counter(), "directory": Counter()}
    async with running(RaftConsensus(ME, [], store=store, machines=machines)) as new:
        assert await new.propose("data", b"1") == b"22"
        for wrong in ((), ("data",), (b"1", b"2")):
            with pytest.raises(TypeError, match="propose"):
                await new.propose(*wrong)


async def test_a_node_with_raft_alone_founds_a_cluster_for_its_state_machine(tmp_path, deprecated):
    settings = {"port": 0, "raft": True, "node_id": ME, "data_dir": tmp_path}
    with deprecated("OrbitNode(state_machine=)", "--new-cluster"):
        async with OrbitNode(state_machine=Counter(), **settings) as node:
            assert await node.consensus.propose(b"3") == b"3"
    async with OrbitNode(machines={"data": Counter()}, **settings) as node:
        assert await node.consensus.propose("data", b"3") == b"6"


async def test_a_member_that_has_lost_its_log_founds_no_cluster(tmp_path):
    (tmp_path / "identity.json").write_text('{"node_id": "default:me", "is_member": true}')
    with pytest.raises(ConfigurationError, match="--join"):
        await OrbitNode(port=0, raft=True, node_id=ME, data_dir=tmp_path).start()


async def test_consensus_counts_its_writes_and_takes_a_store_id(deprecated):
    async with running(RaftConsensus(ME, [ME], store=MemoryLogStore(), machines={"data": Counter()})) as consensus:
        await consensus.propose("data", b"1")
        await consensus.add_node(OTHER, learner=True)
        with deprecated("metrics.entries_written", "write store=", "is_sending_snapshot"):
            assert consensus.entries_written == 3  # the leader's first entry, the command, the new member
            assert (consensus.writes >= 2, consensus.write_seconds > 0) == (True, True)
            assert consensus.core.is_sending_snapshot is False
            await consensus.remember_peer(OTHER, store_id="abc")
        assert consensus.store.peers()[OTHER] == "abc"


class OldStore:
    def __init__(self):
        self.inner = inner = MemoryLogStore()
        for name in ("store_id", "load", "save", "settle", "read_snapshot", "peers", "remember_peer", "close"):
            setattr(self, name, getattr(inner, name))

    def write_snapshot(self, meta, data, *, first_index):
        self.inner.write_snapshot(meta, data, first_index=first_index)


async def test_a_store_may_take_a_snapshot_in_one_call(deprecated):
    store = OldStore()
    with deprecated("give it draft_snapshot and life"):
        for total in (b"4", b"8"):
            async with running(RaftConsensus(ME, [ME], store=store, state_machine=Counter())) as consensus:
                assert await consensus.propose(b"4") == total
                assert await consensus.take_snapshot() == store.load().snapshot


async def test_a_transport_without_fetch_state_still_forwards_proposals(deprecated):
    def without(transport):
        return SimpleNamespace(**{name: getattr(transport, name) for name in dir(transport) if name != "fetch_state"})

    async with AsyncExitStack() as stack:
        nodes = [
            RaftConsensus(name, [ME, OTHER], QUICK, store=MemoryLogStore(), machines={"data": Counter()})
            for name in (ME, OTHER)
        ]
        addresses = {}
        for node in nodes:
            server = await start_raft_server(node, "127.0.0.1:0")
            stack.push_async_callback(server.close)
            addresses[node.node_id] = server.address
        with deprecated("without fetch_state"):
            for node in nodes:
                await stack.enter_async_context(running(node, without, addresses))
        assert [await node.propose("data", b"1", client="c", seq=seq) for seq, node in enumerate(nodes, 1)] == [
            b"1",
            b"2",
        ]


@pytest.mark.parametrize("kind", [MemoryLogStore, SqliteLogStore])
def test_our_stores_take_a_snapshot_in_one_call_and_write_backups(kind, tmp_path, deprecated):
    store = MemoryLogStore() if kind is MemoryLogStore else SqliteLogStore.open(tmp_path / "raft")
    data, out = b"ORBS\x01" + bytes(9), io.BytesIO()
    configuration = Configuration("default", (Member(ME),))
    meta = SnapshotMeta(3, 1, configuration, len(data), blake2b(data, digest_size=32).hexdigest())
    with deprecated("draft_snapshot", "begin_backup"):
        store.write_snapshot(meta, [data[:2], data[2:]], first_index=4)
        report = orbit_lite.storage.write_backup(store, out)
    assert store.read_snapshot(meta, 0, 99) == data
    assert (report, out.getvalue()) == (export_snapshot(store, tmp_path / "file"), (tmp_path / "file").read_bytes())
    store.close()


def test_metrics_and_summaries_take_their_fields_in_the_old_order(deprecated):
    fsync, save = Histogram(), Histogram()
    with deprecated("RaftMetrics", "Summary"):
        assert RaftMetrics(1, 2, 3, 4, fsync, save) == RaftMetrics(1, 2, 3, 4, wal_fsync=fsync, snapshot_save=save)
        assert Summary(1, 2, 3.0) == Summary(seeds=1, steps=2, time=3.0)
        assert orbit_lite.raft.Sample is Sample


def test_explain_takes_a_function_of_plan_and_trace(deprecated):
    report, traced = run_seed(0, 3, config=SimulationConfig(steps=100)), []

    def run(plan, is_traced):
        traced.append(is_traced)
        return report

    with deprecated("the options of run_seed"):
        assert explain(report, run, attempts=1) is report
    assert traced[-1] is True


def test_the_simulator_takes_a_snapshot_that_is_a_function(deprecated):
    class Later(KeyValueMachine):
        def snapshot(self):
            data = super().snapshot()
            return lambda: data if isinstance(data, bytes) else b"".join(data)

    with deprecated("an iterator of bytes"):
        report = run_seed(0, 3, state_machine=Later, config=SimulationConfig(steps=500))
    assert report.ok, report.problem

"""Files of earlier versions can be read: `earlier` has a store and a backup from before machines had names.

The machines `data` and `directory` were given one command each before a snapshot, and `data` another two behind it.
"""

from __future__ import annotations

import tarfile
from pathlib import Path

from orbit_lite.model import NodeId
from orbit_lite.raft import Configuration, Member, RaftConsensus, StateMachines
from orbit_lite.storage import SqliteLogStore, import_snapshot
from orbit_lite.testing.clock import run
from orbit_lite.testing.network import MemoryNetwork
from tests.helpers.machines import Ledger

EARLIER = Path(__file__).with_name("earlier")
ME = NodeId("n1")


async def go_on(folder: Path, cluster_id: str, lines: list[bytes]) -> None:
    """Start a node on the store, twice, with a machine more than it had."""
    from orbit_lite.directory.replicated.machine import DirectoryMachine

    for _ in range(2):
        ledger, directory, added = Ledger(), DirectoryMachine(), Ledger()
        machines: StateMachines = {"data": ledger, "directory": directory, "added": added}
        with SqliteLogStore.open(folder, create=False) as store:
            node = RaftConsensus(ME, [ME], store=store, machines=machines, cluster_id=cluster_id)
            await MemoryNetwork().start(node)
            await node.read()
            assert ledger.lines == lines
            assert directory.index == 4
            assert await node.propose("data", b"made again", client="cashier", seq=1, since=1) == b"1"
            assert await node.propose("added", b"x") == b"%d" % len(added.lines)
            await node.take_snapshot()
            await node.stop()


def test_a_store_of_an_earlier_version_is_read(tmp_path: Path) -> None:
    with tarfile.open(EARLIER / "store.tar.xz") as archive:
        archive.extractall(tmp_path, filter="data")
    run(go_on(tmp_path, "default", [b"one", b"two", b"three"]))


def test_a_backup_of_an_earlier_version_is_read(tmp_path: Path) -> None:
    import_snapshot(EARLIER / "backup", tmp_path / "raft", configuration=Configuration("new", (Member(ME),)))
    run(go_on(tmp_path / "raft", "new", [b"one", b"two"]))

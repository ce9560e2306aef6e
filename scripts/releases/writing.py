"""`python -m releases.writing WHAT [URL]` runs a node that leaves files in the current folder, or data at the URL.

Nothing that it leaves expires: its clock shows 2020, and certificates last for centuries. It ends as if it were killed,
so the files have a snapshot, entries after it, and SQLite's write-ahead logs.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import socket
import sys
import time
import traceback
from decimal import Decimal
from pathlib import Path
from subprocess import PIPE, STDOUT
from typing import Any

import orbit_lite
from orbit_lite import AddressableReference, NodeId, OrbitNode
from orbit_lite.node import NodeConfig
from orbit_lite.raft import RaftConfig
from releases import ledger, moved_module, python

CENTURIES = 500 * 365 * 86_400
#: So few that the log outlives some of its clients.
SESSIONS = RaftConfig(max_sessions=2)
CLIENTS = "abcdefgh"


async def command(*arguments: str) -> None:
    process = await asyncio.create_subprocess_exec(*python("orbit_lite", *arguments), stdout=sys.stderr)
    if await process.wait():
        raise SystemExit(f"orbit-lite {' '.join(arguments)} failed")


async def write_ledger() -> None:
    """Leave `ledger` and `ledger.backup`, in which each client has counted its own name once."""
    settings: dict[str, Any] = {"consensus": SESSIONS, "new_cluster": True}
    if not ledger.HAS_NAMES:
        settings = {"raft": True}
        NodeConfig.raft_config = lambda _: SESSIONS  # that release has no such setting
    config = NodeConfig(node_id=NodeId("one"), port=0, data_dir=Path("ledger"), **settings)
    node = ledger.node_with(ledger.Ledger(), config)
    await node.start()
    while not ledger.HAS_NAMES and not node.directory.has_lease:  # noqa: ASYNC110  # that release does not wait for it
        await asyncio.sleep(0.05)
    for name in CLIENTS:
        await node.actor("Teller", name).invoke("count", name, name, 1)
        if name == "b":
            await node.consensus.take_snapshot()
    await command("raft", "snapshot", "--out", "ledger.backup", "--endpoint", node.url)


class Database:
    """Takes part in two-phase commit, and agrees to everything."""

    async def prepare(self, transaction: str, operations: object) -> None: ...
    async def commit(self, transaction: str) -> None: ...
    async def abort(self, transaction: str) -> None: ...


async def keep_books(node: Any) -> None:
    from releases.bank import Account, transfer  # noqa: PLC0415  # release f0ac31c cannot import it
    from releases.kinds import Collector  # noqa: PLC0415

    node.register(Account)
    node.register(Collector)
    await node.start()
    await node.actor(Collector, "all").collect()
    await node.actor(Account, "alice").book(Decimal("100.50"))
    await node.transact(transfer, node, "alice", "bob", Decimal("40.25"), id="rent")
    await node.actor(Account, "alice").promise("carol", "7", 3600.0)
    await node.actor(Account, "bob").promise("carol", "1000", CENTURIES)


def secure_node(folder: str) -> OrbitNode:
    """Return the founder of a cluster whose certificates last for centuries."""
    from orbit_lite.security.authority import Authority  # noqa: PLC0415  # as above

    def check_and_prolong(config: NodeConfig, check: Any = NodeConfig.__post_init__) -> None:
        object.__setattr__(config, "certificate_life", 86_400.0)  # the setting allows a year
        check(config)
        object.__setattr__(config, "certificate_life", CENTURIES)

    NodeConfig.__post_init__ = check_and_prolong
    Authority.found(int(time.time()), life=3 * CENTURIES).write(Path(folder, "authority.pem"))
    return OrbitNode(node_id="one", port=0, data_dir=folder, new_cluster=True, secure=True)


async def write_bank() -> None:
    """Leave `bank` with its certificates, `bank.backup`, and the cluster file `client.pem`."""
    node = secure_node("bank")
    node.two_phase.add("database", Database())
    await keep_books(node)

    async def book_elsewhere() -> None:
        await node.actor("Account", "dave").invoke("book", "3")
        node.enlist(AddressableReference.of("database"), "insert", "3")

    await node.transact(book_elsewhere)
    await command("cert", "export", "client.pem", "--endpoint", node.url, "--cluster-file", "bank/cluster.pem")
    await node.consensus.take_snapshot()
    await node.transact(book_elsewhere)
    while not node.directory.machine.now_ms:  # noqa: ASYNC110  # so that the log has a tick, also on a fast machine
        await asyncio.sleep(0.05)
    await command("raft", "snapshot", "--out", "bank.backup", "-e", node.url, "--cluster-file", "bank/cluster.pem")


async def write_postgres(url: str) -> None:
    """Leave the same accounts in a database."""
    await keep_books(OrbitNode(node_id="one", port=0, state=url))


async def open_shop(node: Any) -> None:
    from releases import runs, shop  # noqa: PLC0415  # releases before 0.2.0 cannot import them

    for cls in (shop.Order, shop.Till, runs.Flow):
        node.register(cls)
    await keep_books(node)
    await shop.stock(node)


async def begin_runs(node: Any) -> None:
    from releases import runs, shop  # noqa: PLC0415  # as above

    has_office = hasattr(orbit_lite.ActorContext, "launch")
    await runs.begin(node)
    if hasattr(orbit_lite, "Queue"):
        from releases import depot  # noqa: PLC0415  # releases before 0.3.0 cannot import it

        await depot.begin(node, without=depot.ONLY_IN_030 if has_office else ())
    if has_office:
        from releases import office  # noqa: PLC0415  # as above

        await office.begin(node)
    for name, key in runs.outside.keys.items():
        await node.actor(shop.Till, "notes").label(name, key)


async def write_shop() -> None:
    """Leave `shop`, its export, its backup with keys, and a following backup. Their runs are in the log's entries."""
    from releases import shop  # noqa: PLC0415  # as above

    node = secure_node("shop")
    await open_shop(node)
    await node.consensus.take_snapshot()
    await asyncio.to_thread(Path("passphrase").write_text, "correct horse battery staple\n")
    cluster = ("--endpoint", node.url, "--cluster-file", "shop/cluster.pem")
    backup = ("backup", "--passphrase-file", "passphrase", *cluster)
    follow = python("orbit_lite", *backup, "--follow", "shop.backups")
    follower: Any = await asyncio.create_subprocess_exec(*follow, stdout=PIPE, stderr=STDOUT)
    try:
        await follower.stdout.readuntil(b"up to date")
        await begin_runs(node)
        await command("cert", "export", "client.pem", *cluster)
        await command("actors", "export", "shop.jsonl", *cluster)
        await command(*backup, "shop.backup")
    finally:
        follower.terminate()
        await follower.wait()
    # The log's tail must have an entry of the newest version: a change that also releases the homes of actors.
    for number in range(5):
        await node.actors.deactivate_idle(now=time.monotonic() + 86_400)
        await node.actor(shop.Till, "last").label("number", str(number))


async def write_lone() -> None:
    """Leave `lone`: the same of a node that has only a `data_dir`. Its runs are in the file of the records."""
    node = OrbitNode(node_id="one", port=0, data_dir="lone")
    await open_shop(node)
    await begin_runs(node)
    await node.consensus.take_snapshot()


async def write_postgres_shop(url: str) -> None:
    """Leave the same in a database."""
    node = OrbitNode(node_id="one", port=0, state=url)
    await open_shop(node)
    await begin_runs(node)


async def write_postgres_cluster(url: str) -> None:
    """Leave the same of a cluster on PostgreSQL alone, whose directory has two members with their leases."""
    node = OrbitNode(node_id="one", port=0, directory=url, state=url)
    await open_shop(node)
    await begin_runs(node)
    await OrbitNode(node_id="two", port=0, directory=url, state=url).start()


async def write_jobs(url: str | None = None) -> None:
    """Leave the runs of jobs in a database; or in `jobs`, with its export and its backup."""
    from releases import chores, runs  # noqa: PLC0415  # releases before 0.5.0 cannot import them

    runs.outside.era = "old"
    place: dict[str, Any] = {"data_dir": "jobs"} if url is None else {"directory": url, "state": url}
    node = OrbitNode(node_id="one", port=0, actors=[chores.jobs, chores.Household], **place)
    await node.start()
    await chores.begin(node)
    if url is None:
        await command("actors", "export", "jobs.jsonl", "--endpoint", node.url)
        await command("backup", "jobs.backup", "--endpoint", node.url)


async def write_secret() -> None:
    """Leave `secrets`: the files of `cert create`."""
    from orbit_lite.security.authority import Authority  # noqa: PLC0415  # as above

    replicas = moved_module("node.security.replicas", "security._replicas")
    replicas._LIFE = CENTURIES
    Authority.found(int(time.time()), life=3 * CENTURIES).write(Path("secrets", "authority.pem"))
    replicas.create_files(Path("secrets"), None, ["web"], int(time.time()))


async def write_website() -> None:
    """Leave `website` with Django's tasks, and their ids in `website.json`."""
    from releases import runs, website  # noqa: PLC0415  # it needs Django 6

    runs.outside.era = "old"
    await website.begin()


async def write_outbox() -> None:
    """Leave `outbox.sqlite3` with the table of Django's outbox, `outbox` with its runs, and `outbox.json` with ids."""
    from releases import outbox, runs  # noqa: PLC0415  # it needs Django

    runs.outside.era = "old"
    await outbox.begin()


async def write_notes() -> None:
    """Leave `tasks.orbit`, and in `state` the notes on where two projects have their runs. HERE stands for this folder.

    The project `on-disk` has its runs in `tasks.orbit`, and the project `in-database` in PostgreSQL.
    """
    from orbit_lite.node import NodeConfig  # noqa: PLC0415

    remember_project = moved_module("node.settings.known_folders", "node.settings._known_folders").remember_project
    here, url = Path.cwd(), "postgresql://orbit@db/shop"
    os.environ["XDG_STATE_HOME"] = str(here / "state")
    async with OrbitNode(node_id="one", port=0, data_dir="tasks.orbit") as node:
        remember_project(node.config, "on-disk")
    remember_project(NodeConfig(state=url, directory=url), "in-database")
    for note in (here / "state/orbit-lite/nodes").iterdir():
        note.write_text(note.read_text().replace(str(here), "HERE"))


async def write_rests(crashes: str) -> None:
    """Leave `rests`, with a scheduled call that rests. Until it does, the call ends this process: run it again.

    Args:
        crashes: how many processes the call has ended. Each crash puts the clock a minute ahead.
    """
    from releases.fuse import Fuse  # noqa: PLC0415  # the first release cannot import it

    time.time_ns = lambda before=time.time_ns: before() + int(crashes) * 60 * 10**9
    Fuse.is_fatal = True
    node = OrbitNode(node_id="one", port=0, data_dir="rests", actors=[Fuse])
    await node.start()
    fuse = node.actor(Fuse, "a")
    if crashes == "0":
        await fuse.light()
    while not any(await fuse.problems()):  # noqa: ASYNC110
        await asyncio.sleep(0.05)


async def write_retries() -> None:
    """Leave `retries`, with the rows that only release 0.15.0 writes for scheduled calls that have failed."""
    from releases.clerks import ACTORS, MAIL, STATEMENTS, Clerk  # noqa: PLC0415  # as above

    MAIL.is_down = True
    node = OrbitNode(node_id="one", port=0, data_dir="retries", actors=ACTORS)
    await node.start()

    async def failed(kind: str, times: int = 1) -> bool:
        """Wait until a clerk's call is parked or has failed so many times. Return whether it is parked."""
        while True:
            for _, is_parked, attempts, _ in await node.actor(Clerk, kind).calls():
                if is_parked or attempts >= times:
                    return is_parked
            await asyncio.sleep(0.02)

    await node.actor(Clerk, "parked").plan("parked")
    for times in itertools.count(1):
        if await failed("parked", times):
            break
        await node._wiring.kept.retry(AddressableReference.of("Clerk", "parked"), "parked")
    await node.actor(Clerk, "refunded").plan("refunded")
    await failed("refunded", sys.maxsize)
    others = STATEMENTS.keys() - {"parked", "refunded"}
    await asyncio.gather(*(node.actor(Clerk, kind).plan(kind) for kind in others))
    await asyncio.gather(*map(failed, others))


async def write_etcd(url: str) -> None:
    """Leave `etcd.json`: the keys of a cluster with one node."""
    from orbit_lite.etcd import Etcd  # noqa: PLC0415  # as above

    node = OrbitNode(node_id="one", port=0, directory=url, lease_duration=2.0, announce_interval=1.0)
    await node.start()
    async with Etcd(url) as etcd:
        while await etcd.count("/orbit-lite/") < 2:  # noqa: ASYNC110  # the member, then the owners
            await asyncio.sleep(0.05)
        keys = {key: pair.text for key, pair in (await etcd.get_prefix("/orbit-lite/")).items()}
    await asyncio.to_thread(Path("etcd.json").write_text, json.dumps(keys, indent=1) + "\n")


def hide_folders() -> None:
    """Keep the folders of the recording machine out of saved tracebacks."""
    format_frame = traceback.StackSummary.format_frame_summary

    def without_folder(stack: Any, frame: traceback.FrameSummary, **options: Any) -> str:
        return format_frame(stack, frame, **options).replace(frame.filename, Path(frame.filename).name)

    traceback.StackSummary.format_frame_summary = without_folder


async def main(what: str, *arguments: str) -> None:
    behind = time.time_ns() - 1_583_020_800 * 10**9
    time.time_ns = lambda real=time.time_ns: real() - behind
    time.time = lambda: time.time_ns() / 1e9
    socket.gethostname = lambda: "localhost"
    hide_folders()
    await globals()[f"write_{what}"](*arguments)
    os._exit(0)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))

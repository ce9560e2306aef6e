"""backup, restore, resume and raft recover: what a cluster is afterwards, for its actors, clients and old nodes."""

# ruff: noqa: ASYNC110, ASYNC240  # the tests look at files and states, for which there are no events

import asyncio
import shutil
import stat
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

from orbit_lite import ActorContext, DurableList, NodeId, OrbitClient, OrbitNode, actor, workflow
from orbit_lite.cli.telling import Meter
from orbit_lite.errors import ConfigurationError, OrbitError
from orbit_lite.node.backup import keys as _keys
from orbit_lite.raft import StoreFailed
from orbit_lite.rpc import Channel
from orbit_lite.security.cluster_file import ClusterFile
from orbit_lite.security.tokens import fingerprint
from orbit_proto.orbit import lite
from tests import needs
from tests.helpers.bank import Balance
from tests.helpers.waiting import until

pytestmark = needs.signing


CLOSED = set()


async def gate() -> None:
    await until(lambda: not CLOSED, every=0.02, within=None)


@actor("Account")
class Account:
    state: Balance
    book: DurableList[str]
    context: ActorContext

    async def credit(self, cents: int) -> int:
        self.state.cents += cents
        if cents:
            self.book.append(str(cents))
        return self.state.cents

    async def lines(self) -> int:
        return len(self.book)

    async def epoch(self) -> int:
        return self.context.epoch

    async def plan(self, cents: int) -> None:
        self.context.later("credit", cents)

    @workflow
    async def bonus(self) -> int:
        await self.context.step("gate", gate)
        return await self.context.step("pay", self.credit, 100)


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(_keys, "_ROUNDS", 10)
    Path("passphrase").write_text("correct horse\n")


def node(folder, **settings):
    settings = {"node_id": "one", "port": 0, "failover_timeout": 30, **settings}
    return OrbitNode(actors=[Account], data_dir=Path(folder).absolute(), **settings)


def founder(folder="old", **settings):
    return node(folder, new_cluster=True, secure=True, **settings)


@asynccontextmanager
async def three_voters():
    """Yield three nodes by the names of their folders, with the leader first, after a credit of 7."""
    async with AsyncExitStack() as stack:
        nodes = {"a": await stack.enter_async_context(founder("a", failover_timeout=10))}
        for name in "bc":
            joiner = node(name, node_id=name, join=[await nodes["a"].invite()], failover_timeout=10)
            nodes[name] = await stack.enter_async_context(joiner)
        await until(lambda: all(len(one.consensus.core.configuration.voters) >= 3 for one in nodes.values()))
        await nodes["a"].actor(Account, "ann").credit(7)
        yield nodes


async def restored_actors(command, folder, *options):
    """Back up a stopped node, restore the file, and return the export of its actors."""
    await command("backup", f"{folder}.backup", "--data-dir", folder, *options)
    await command("restore", f"{folder}.backup", "--data-dir", f"new-{folder}")
    return (await command("actors", "export", "--data-dir", f"new-{folder}")).out


async def balance(at, file):
    async with OrbitClient(at.url, cluster_file=file) as client:
        return await client.actor(Account, "ann").credit(0)


async def is_admitted(command, at, file):
    """Return whether the owner of an operator's file gets an answer."""
    try:
        await command("cert", "status", "--cluster-file", file, at=at)
    except AssertionError:
        return False
    return True


async def export(command, at, name):
    await command("cert", "export", f"{name}.pem", "--role", "operator", at=at)


async def rotate(command, at, *, finish):
    """Rotate the CA, and wait until the node's file has followed."""

    async def follow():
        record = at.certificates.record
        while True:
            file = ClusterFile.read(at.certificates.file)
            if file.roots == record.roots and record.issued[f"{file.serial:x}"].authority == record.newest:
                return at.protection.refresh()
            await asyncio.sleep(0.02)

    await command("cert", "rotate-ca", at=at)
    await follow()
    if finish:
        await command("cert", "rotate-ca", "--finish", at=at)
        await follow()


# ---------------------------------------------------------------- keys


@pytest.mark.parametrize(
    ("keeping", "restoring", "cluster_id"),
    [
        (["--passphrase-file", "passphrase"], ["--passphrase-file", "passphrase"], "bank"),
        pytest.param(["--keys", "backup.keys"], ["--cluster-id", "bank-2"], "bank-2", marks=pytest.mark.slow),
    ],
)
async def test_one_backup_and_one_command_bring_back_state_clients_and_room_for_nodes(
    command, keeping, restoring, cluster_id
):
    async with founder(cluster_id="bank") as old:
        await old.actor(Account, "ann").credit(3)
        await old.consensus.take_snapshot()
        await old.actor(Account, "ann").credit(4)
        await command("cert", "export", "shop.pem", at=old)
        told = await command("backup", "backup", *keeping, at=old)
        usual = {"cluster_id": "bank", "join": [await old.invite()]}
    assert "warning" not in told.err
    assert b"BEGIN PRIVATE KEY" not in Path("backup").read_bytes()
    assert {stat.S_IMODE(file.stat().st_mode) for file in Path().glob("backup*")} == {0o600}
    shutil.rmtree("old")

    told = await command("restore", "backup", *restoring)
    assert f"orbit-lite serve --node-id one --data-dir one.orbit --cluster-id {cluster_id}\n" in told.out
    assert "revocations and rotations of the CA after the backup (20" in told.err
    async with node("one.orbit", **usual) as new:
        assert new.config.cluster_id == cluster_id
        assert await balance(new, "shop.pem") == 7
        assert await new.actor(Account, "ann").lines() == 2
        await command("cert", "renew", "--cluster-file", "shop.pem", at=new)
        assert not new.certificates.record.invitations
        async with node("two", node_id="two", join=[await new.invite()], cluster_id=cluster_id) as two:
            await new.wait_for_members(2)
            assert await balance(two, "shop.pem") == 7
            assert new._wiring.raft._may_vote(two.node_id)


@pytest.mark.slow
async def test_without_keys_a_new_authority_is_made_only_on_request(command, caplog):
    async with founder() as old:
        await old.actor(Account, "ann").credit(7)
        await export(command, old, "ops")
        assert "the backup has no keys" in (await command("backup", "backup", at=old)).err
    told = await command("restore", "backup", "--data-dir", "new")
    assert "--data-dir new --new-cluster --secure\n" in told.out
    assert "needs a new cluster file from `orbit-lite cert export`" in told.err
    with pytest.raises(ConfigurationError, match="Start it with --secure"):
        node("new", bind="10.0.0.1")
    async with founder("new") as new:
        assert "Each client and operator needs a new file" in caplog.text
        await export(command, new, "fresh")
        assert await balance(new, "fresh.pem") == 7
        assert not await is_admitted(command, new, "ops.pem")
        assert list(new.certificates.record.authorities) == [fingerprint(ClusterFile.read(Path("fresh.pem")).roots[0])]


async def test_no_new_authority_shuts_out_the_members_that_a_restored_cluster_has_by_then(command):
    async with node("old") as old:
        await old.actor(Account, "ann").credit(7)
        await command("backup", "backup", at=old)
    await command("restore", "backup", "--cluster-id", "new")
    async with node("one.orbit") as new, node("two", node_id="two", join=[new.url], cluster_id="new"):
        await new.wait_for_members(2)
    with pytest.raises(ConfigurationError, match="--insecure"):
        founder("one.orbit")


@pytest.mark.slow
@pytest.mark.parametrize(("rotations", "finish"), [(1, False), (4, True)])
async def test_keys_from_later_rotations_decide_whom_an_old_backup_trusts(command, rotations, finish):
    async with founder() as old:
        await export(command, old, "before")
        await command("backup", "backup", at=old)
        for _ in range(rotations):
            await rotate(command, old, finish=finish)
        await export(command, old, "after")
        trusted = list(old.certificates.record.authorities)
    await command("raft", "restore", "backup", "--data-dir", "new", "-n", "one", "--cluster-id", "new")
    for name in ("cluster.pem", "authority.pem"):
        shutil.copy(Path("old", name), "new")
    for start in ("first", "second"):
        async with node("new") as new:
            if start == "second":
                await new.consensus.read()
            await export(command, new, start)
            assert list(new.certificates.record.authorities) == trusted
            admitted = [await is_admitted(command, new, f"{name}.pem") for name in ("before", "after", start)]
            assert admitted == [not finish, True, True]


@pytest.mark.slow
async def test_keys_from_before_a_rotation_serve_until_it_is_finished(command):
    async with founder() as old:
        await command("backup", "first", "--keys", "keys", at=old)
        await rotate(command, old, finish=False)
        await export(command, old, "ops")
        await command("backup", "during", at=old)
        await rotate(command, old, finish=True)
        await command("backup", "after", at=old)
    for verb in (["backup", "--verify"], ["restore"]):
        assert "which the cluster has replaced" in (await command(*verb, "after", "--keys", "keys", status=1)).err
    await command("restore", "during", "--keys", "keys")
    async with node("one.orbit") as new:
        await export(command, new, "fresh")
        assert await is_admitted(command, new, "ops.pem")


@pytest.mark.slow
async def test_revocations_are_kept_and_later_certificates_can_be_revoked(command):
    async with founder() as old:
        await export(command, old, "early")
        await command("cert", "revoke", "early", at=old)
        await command("backup", "backup", at=old)
        for name in ("late", "unknown"):
            await export(command, old, name)
        await command("cert", "revoke", "late", at=old)
    told = await command("restore", "backup", "--keys", "old", "--json")
    assert told.document["revoked"] == ["early", "late"]
    async with node("one.orbit") as new:
        await new.consensus.read()
        admitted = [await is_admitted(command, new, f"{name}.pem") for name in ("early", "late", "unknown")]
        assert admitted == [False, False, True]
        await command("cert", "revoke", "unknown", at=new)
        await new.consensus.take_snapshot()
    async with node("one.orbit") as new:
        await new.consensus.read()
        assert not await is_admitted(command, new, "unknown.pem")
        await export(command, new, "unknown")
        assert await is_admitted(command, new, "unknown.pem")


async def test_wrong_keys_and_damage_are_found_and_leave_nothing(command, monkeypatch):
    async with founder() as old:
        await old.actor(Account, "ann").credit(7)
    await command("backup", "backup", "--data-dir", "old", "--passphrase-file", "passphrase")
    assert "keys     not checked without --passphrase-file" in (await command("backup", "--verify", "backup")).out
    assert ", checked\n" in (await command("backup", "--verify", "backup", "--passphrase-file", "passphrase")).out
    Path("wrong").write_text("wrong horse")
    Path("empty").touch(0o600)
    Path("damaged").write_bytes(Path("backup").read_bytes().replace(b"ENCRYPTED", b"DECRYPTED"))
    for arguments, message in [
        (["backup"], "name its file with --passphrase-file"),
        (["backup", "--passphrase-file", "wrong"], "the passphrase is not that of the keys"),
        (["backup", "--passphrase-file", "empty"], "is empty"),
        (["backup", "--keys", "empty"], "these are no keys"),
        (["damaged"], "it is not what was written"),
    ]:
        assert message in (await command("restore", *arguments, status=1)).err
        assert not Path("one.orbit").exists()

    def fill_disk(*_, **__):
        raise StoreFailed("no space left on device")

    with monkeypatch.context() as patch:
        patch.setattr("orbit_lite.storage.snapshots.add", fill_disk)
        patch.setattr("orbit_lite.storage.changes.append", fill_disk)
        await command("restore", "backup", "--passphrase-file", "passphrase", status=1)
    assert not Path("one.orbit").exists()
    assert not (await command("restore", "backup", "--without-keys", "--json")).document["has_keys"]
    assert "hint: if a backup is damaged, use another backup" in (await command("restore", "damaged", status=1)).err


@pytest.mark.slow
async def test_a_restore_that_was_killed_can_be_run_again(command, monkeypatch):
    async with founder() as old:
        await old.actor(Account, "ann").credit(7)
        await command("raft", "snapshot", at=old)
        await command("backup", "backup", "--keys", "backup.keys", at=old)
    async with founder("other"):
        pass

    def keep_what_a_kill_leaves(_, doing, *__):
        if doing == "copying" and not Path("killed").exists():
            shutil.copytree("whole", "killed")

    with monkeypatch.context() as patch:
        patch.setattr(Meter, "__call__", keep_what_a_kill_leaves)
        await command("restore", "backup", "--data-dir", "whole")
    assert [*Path("killed").rglob("*.new")]
    shutil.copytree("killed", "foreign")
    shutil.copy("other/authority.pem", "foreign")
    assert "has keys already" in (await command("restore", "backup", "--data-dir", "foreign", status=1)).err
    await command("restore", "backup", "--data-dir", "killed")
    assert not [*Path("killed").rglob("*.new")]
    async with node("killed") as new:
        assert await new.actor(Account, "ann").credit(0) == 7


# ---------------------------------------------------------------- old nodes


@pytest.mark.parametrize("secure", [True, False])
async def test_a_node_of_the_old_cluster_is_refused_and_cannot_take_the_new_one_back(command, secure):
    async with AsyncExitStack() as stack:
        old = await stack.enter_async_context(node("old", new_cluster=True, secure=secure))
        await old.actor(Account, "ann").credit(7)
        await command("backup", "backup", "--keys", "backup.keys", at=old)
        await command("restore", "backup")
        if secure:  # a certificate that the backup does not know
            await command("cert", "renew", at=old)
            old.protection.refresh()
        usual = {"join": [await old.invite()]} if secure else {}
        new = await stack.enter_async_context(node("one.orbit", **usual))
        assert (new.config.cluster_id == "default") is secure
        assert await new.actor(Account, "ann").credit(0) == 7
        for caller, receiver in ((old, new), (new, old)):
            with pytest.raises(OrbitError, match="restore: stop it, and let it join" if secure else "this is cluster"):
                await lite.NodeAdminStub(caller.pool.channel(receiver.url, retry=False)).get_status(
                    lite.GetStatusRequest(), timeout=60
                )
        if secure:  # a release that does not check the server gets as far as this
            async with Channel.from_url(new.url, ssl=old.protection.credentials.for_client()) as channel:
                with pytest.raises(OrbitError, match="not of this cluster"):
                    await lite.NodeAdminStub(channel).get_status(lite.GetStatusRequest(), timeout=60)


async def test_a_client_with_an_old_nodes_file_is_told_to_restart(command):
    async with founder() as old:
        await old.actor(Account, "ann").credit(7)
        await command("backup", "backup", "--keys", "backup.keys", at=old)
    await command("restore", "backup")
    async with node("one.orbit") as new:
        async with OrbitClient(new.url, cluster_file=old.certificates.file) as client:
            with pytest.raises(OrbitError, match="restart the client") as refusal:
                await client.actor(Account, "ann", timeout=2).credit(1)
        assert "empty data directory" not in str(refusal.value)
        async with OrbitClient(new.url, cluster_file=new.certificates.file) as client:
            assert await client.actor(Account, "ann").credit(1) == 8


@pytest.mark.slow
@pytest.mark.parametrize("options", [[], ["--cluster-id", "bank-2"]])
async def test_a_survivor_goes_on_with_its_usual_settings_and_its_clients(command, options):
    async with founder(cluster_id="bank") as first:
        usual = {"node_id": "two", "join": [await first.invite()], "cluster_id": "bank"}
        async with node("two", **usual) as second:
            epoch = await second.actor(Account, "ann").epoch()
            await second.actor(Account, "ann").credit(7)
            await command("cert", "export", "shop.pem", at=first)
            await second.consensus.read()
            await until(lambda: Path("two/authority.pem").exists())
    await command("raft", "recover", "--unsafe", "--yes", "--data-dir", "two", "-n", "two", *options)
    for _ in range(2):
        async with node("two", **usual) as survivor:
            await survivor.consensus.read()
            assert await balance(survivor, "shop.pem") == 7
            assert await survivor.actor(Account, "ann").epoch() > epoch
            await export(command, survivor, "ops")


@pytest.mark.slow
async def test_of_nodes_that_drain_at_once_some_give_a_backup_and_each_backup_has_the_writes(command):
    async with three_voters() as nodes:
        await asyncio.gather(*(one.drain() for one in nodes.values()))
        await until(lambda: not any(one.consensus.is_leader() for one in nodes.values()))

    reports = {name: await command("raft", "inspect", "--data-dir", name, "--json") for name in nodes}
    giving = [name for name, report in reports.items() if report.document["gives_backup"]]
    assert giving
    for name in giving:
        assert '"cents":7' in await restored_actors(command, name)


@pytest.mark.slow
async def test_a_node_that_runs_on_after_an_operators_drain_and_then_loses_its_majority_gives_no_backup(command):
    async with three_voters() as nodes:
        await command("drain", at=nodes["c"])
        await asyncio.gather(*(nodes[name].consensus.stop(hand_over=False) for name in "ab"))

    refusal = await command("backup", "c.backup", "--data-dir", "c", status=1)
    assert "lost its majority" in refusal.err


@pytest.mark.slow
@pytest.mark.parametrize("order", ["abc", "bca"], ids=["leader first", "leader last"])
async def test_of_three_nodes_only_the_one_that_stops_without_a_majority_gives_no_backup(command, order):
    async with three_voters() as nodes:
        first, second, last = order
        for name in (first, second):
            await nodes[name].consensus.read()
            await nodes[name].stop()
        await until(lambda: nodes[last].consensus.get_leader() is None)

    assert "lost its majority" in (await command("backup", "backup", "--data-dir", last, status=1)).err
    for folder in order:
        inspected = await command("raft", "inspect", "--data-dir", folder, "--json")
        assert inspected.document["gives_backup"] == (folder != last)
    assert '"cents":7' in await restored_actors(command, second)
    assert '"cents":7' in await restored_actors(command, last, "--all")


@pytest.mark.slow
async def test_several_founders_begin_with_the_same_backup_and_keys(command, reserve_port):
    async with founder() as old:
        await old.actor(Account, "ann").credit(7)
        await command("cert", "export", "shop.pem", at=old)
        await command("backup", "backup", "--keys", "backup.keys", at=old)
    ports = {name: reserve_port() for name in "ab"}
    async with AsyncExitStack() as stack:
        founders = []
        for name, other in ("ab", "ba"):
            url = f"https://127.0.0.1:{ports[other]}"
            options = ("--data-dir", name, "-n", name, "--seed-nodes", f"{other}@{url}", "--cluster-id")
            assert "choose a new one" in (await command("raft", "restore", "backup", *options, "default", status=1)).err
            await command("raft", "restore", "backup", *options, "new")
            settings = {"node_id": name, "port": ports[name], "seed_nodes": {NodeId(other): url}}
            founders.append(await stack.enter_async_context(node(name, **settings)))
        await founders[0].wait_for_members(2)
        assert [await balance(one, "shop.pem") for one in founders] == [7, 7]


# ---------------------------------------------------------------- actors


async def test_epochs_exceed_those_given_after_the_backup_and_after_an_earlier_restore(command):
    async def last_epoch(at):
        for key in range(20):
            await at.actor(Account, str(key)).epoch()
        return await at.actor(Account, "last").epoch()

    async with node("old") as old:
        await old.actor(Account, "ann").credit(7)
        await command("backup", "backup", at=old)
        highest = await last_epoch(old)
    for folder in ("first", "second"):
        await command("restore", "backup", "--data-dir", folder)
        for _ in range(2):
            async with node(folder) as new:
                assert highest < await new.actor(Account, "ann").epoch() < 2**53
                highest = await last_epoch(new)
                await new.consensus.take_snapshot()


@pytest.mark.slow
async def test_scheduled_calls_and_runs_wait_through_restarts_until_they_are_resumed(command):
    async with node("old") as old:
        old._wiring.raft.restores.is_paused = True  # so that the backup has work that is due
        ann = old.actor(Account, "ann")
        await ann.plan(7)
        CLOSED.add("until the backup is taken")
        await old.launch(ann.bonus, id="bonus")
        await command("backup", "backup", at=old)
        CLOSED.clear()
    assert "wait for `orbit-lite resume`" in (await command("restore", "backup")).out
    async with node("one.orbit") as new:
        assert await new.actor(Account, "ann").credit(0) == 0
        await new.consensus.take_snapshot()
    async with node("one.orbit") as new:
        ann = new.actor(Account, "ann")
        assert await ann.credit(0) == 0
        await asyncio.sleep(2.2)  # longer than a node takes to look for due calls and lost runs
        assert "paused since the restore" in (await command("status", at=new)).out
        assert "`orbit-lite resume`" in (await command("workflows", "list", at=new)).out
        assert "`orbit-lite resume`" in (await command("workflows", "show", "Account", "ann", "bonus", at=new)).out
        started = await command("workflows", "start", "Account", "bob", "bonus", at=new)
        assert "is saved, but the cluster is paused" in started.out
        assert await ann.credit(0) == 0
        assert (await command("resume", "--json", at=new)).document == {"was_paused": True}
        while await ann.credit(0) != 107:
            await asyncio.sleep(0.05)
        assert (await command("resume", "--json", at=new)).document == {"was_paused": False}


@pytest.mark.parametrize("verb", [["restore"], ["raft", "restore", "--node-id", "one", "--cluster-id", "new"]])
async def test_a_restored_cluster_is_paused_unless_the_operator_says_otherwise(command, verb):
    async with node("old") as old:
        await old.actor(Account, "ann").credit(7)  # the log of a node that has only just started has nothing to pause
        await command("backup", "backup", at=old)
    assert (await command(*verb, "backup", "--data-dir", "usual", "--json")).document["paused"]
    assert not (await command(*verb, "backup", "--data-dir", "eager", "--no-paused", "--json")).document["paused"]


@pytest.mark.slow
async def test_a_cluster_on_postgresql_backs_up_its_keys_on_request(command, database_url):
    async with founder(state=database_url) as old:
        await old.actor(Account, "ann").credit(7)
        await command("backup", "nightly", "--passphrase-file", "passphrase", at=old, status=1)
        await command("backup", "backup", "--keys", "backup.keys", at=old)
    await command("backup", "--verify", "backup", "--keys", "backup.keys")
    await command("backup", "--verify", "backup", status=1)


async def test_a_backup_does_not_pretend_to_hold_what_is_in_postgresql(command, database_url):
    async with node("old", state=database_url) as old:
        await old.actor(Account, "ann").credit(7)
        told = await command("backup", "backup", at=old, status=1)
        await command("backup", "other", "--keys", "none.keys", at=old, status=1)  # the cluster has no CA
    assert "has no actors" in (await command("backup", "--verify", "backup", status=1)).err
    assert "state    in PostgreSQL, NOT in this backup" in told.out
    assert "NOT in this backup" in told.err
    for file in Path("old/actors").iterdir():  # as after a crash, before the file was written
        file.unlink()
    assert (await command("backup", "offline", "--data-dir", "old", "--json", status=1)).document["is_in_database"]
    assert "NOT in this backup" in (await command("restore", "backup")).err
    async with node("one.orbit", state=database_url) as new:
        assert await new.actor(Account, "ann").credit(0) == 7


def test_long_work_shows_its_progress_in_a_log(capsys, monkeypatch):
    clock = iter([0.0, 1.0, 6.0, 7.0])
    monkeypatch.setattr("orbit_lite.cli.telling.monotonic", lambda: next(clock))
    with Meter(as_json=False) as meter:
        for done in (1, 2, 3):
            meter("checking", done * 1_000_000, 4_000_000)
    assert capsys.readouterr().err == "checking 2.0 MB, 50 %\n"

"""`backup --follow` and `restore --until`, with real processes."""

from __future__ import annotations

import asyncio
import json
import random
import shlex
import shutil
import subprocess
import time
from datetime import UTC, datetime

import pytest

from orbit_lite import OrbitClient
from orbit_lite.cli.demo.bank import Account, transfer
from orbit_lite.errors import ParseError
from orbit_lite.node.backup.until import Until
from tests import needs
from tests.cli.program import first_line

NAMES = ("ann", "bob", "cy", "di")
#: The log is compacted all the time, and nothing trails a snapshot but what the backup needs.
SETTINGS = "[raft]\nsnapshot_entries = 20\nsnapshot_trailing_entries = 0\n"


@pytest.fixture
def in_berlin(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("text", "utc", "shown"),
    [
        ("2026-12-26 13:59", "2026-12-26 12:59", "2026-12-26 13:59:00 +01:00 (assuming this machine's time zone, CET)"),
        (
            "2026-07-01T13:59",
            "2026-07-01 11:59",
            "2026-07-01 13:59:00 +02:00 (assuming this machine's time zone, CEST)",
        ),
        ("2026-12-26 13:59:30.25 UTC", "2026-12-26 13:59:30.25", "2026-12-26 13:59:30.250 +00:00"),
        ("2026-10-25 02:30:00 -05:30", "2026-10-25 08:00", "2026-10-25 02:30:00 -05:30"),
    ],
)
def test_a_time_says_which_zone_was_assumed(in_berlin, text, utc, shown):
    until = Until.parse(text)
    assert until.unix_ms == datetime.fromisoformat(utc).replace(tzinfo=UTC).timestamp() * 1000
    assert until.describe(until.unix_ms) == shown
    assert Until.parse(until.show(until.unix_ms)).unix_ms == until.unix_ms


@needs.linux
@pytest.mark.parametrize("seconds", [1_798_289_940, 1_798_240_000, 1_780_654_000, 1_792_888_200, 1_792_891_800])
def test_the_output_of_date_is_read(in_berlin, seconds):
    """The last two have the same local time."""
    english = ("+%a %b %e %r %Z %Y", "+%a %d %b %Y %r %Z", "+%a %e %b %T %Z %Y")
    for form in ("--", "-u", "-R", "-Ins", "--rfc-3339=s", "+%s", "+%F %T %Z", *english):
        text = subprocess.check_output(["env", "LC_ALL=C", "date", f"-d@{seconds}", form], text=True)
        assert Until.parse(text).unix_ms == Until.parse(text.lower()).unix_ms == seconds * 1000, text


@pytest.mark.parametrize("text", ["10m", "-10m", "10 minutes ago", "9m60s"])
def test_a_duration_means_so_long_ago(text):
    before = int(time.time() * 1000)
    assert before <= Until.parse(text).unix_ms + 600_000 <= time.time() * 1000


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("2026-10-25 02:30", r"offset that you mean: \+02:00 or \+01:00"),
        ("2026-12-26 13:59 IST", "IST was not this machine's time zone"),
        ("2026-07-01 13:59 CET", "CET was not this machine's time zone"),
        ("2026-03-29 02:30", "offset that you mean"),
        *(
            (text, "write a date and a time")
            for text in ("13:59", "2026-12-26", "2026-13-01 10:00", "10", "10M", "Sat Dez 26 13:59:00 CET 2026")
        ),
        *((f"2026-12-26 {text}", "write a date and a time") for text in ("13:59.30", "01:59P+01:00", "13:59:30:5")),
    ],
)
def test_a_time_that_is_unclear_is_refused(in_berlin, text, problem):
    with pytest.raises(ParseError, match=problem):
        Until.parse(text)


@pytest.mark.parametrize(
    ("command", "problem"),
    [
        ("backup new --keep 1d", "--keep needs --follow"),
        ("backup new --follow --keep 30", "with its unit"),
        ("backup new --follow --replace", "takes none of"),
        ("backup . --follow", "has other files"),
        ("backup new --follow --keys file", "would replace it"),
        ("restore file --until '2026-12-26 13:59'", "needs the folder"),
        ("restore . --until '2026-12-26 13:59'", "has no backup"),
        ("restore . --actor Account:ann --data-dir new", "change the running cluster"),
        ("restore . --yes", "need --actor or --type"),
    ],
)
def test_a_mistake_changes_nothing(orbit, tmp_path, monkeypatch, reserve_port, *, command, problem):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("ORBIT_ENDPOINT", f"127.0.0.1:{reserve_port()}")
    (tmp_path / "file").touch()
    told = orbit(*shlex.split(command))
    assert told.status != 0
    assert problem in told.err
    assert [path.name for path in tmp_path.iterdir()] == ["file"]


class Bank:
    """Processes of a bank with TLS, and the balances that its acknowledged transfers give."""

    def __init__(self, start, orbit, folder):
        self.start, self.orbit, self.folder = start, orbit, folder
        self.nodes = {}
        self.balances = dict.fromkeys(NAMES, 10_000)
        self.random = random.Random(1)
        self.archive, self.client_file, self.passphrase = folder / "backup", folder / "web.pem", folder / "passphrase"
        self.passphrase.write_text("open sesame\n")
        (folder / "node.toml").write_text(SETTINGS)

    def serve(self, name, data_dir, port, *options):
        common = (
            "-c",
            self.folder / "node.toml",
            "--actors",
            "orbit_lite.cli.demo.bank",
            "--die-with-parent",
            "--json",
        )
        place = ("--node-id", name, "--data-dir", self.folder / data_dir, "--grpc-port", port, "--http-port", "off")
        process = self.nodes[name] = self.start("serve", *common, *place, "--log-level", "error", *options)
        first_line(process)

    def kill(self, name):
        process = self.nodes.pop(name)
        process.kill()
        process.wait()

    def ask(self, *arguments):
        told = self.orbit(*arguments, "--json")
        assert told.status == 0, told.err
        return told.document

    def follow(self, *options):
        process = self.start("backup", "--follow", self.archive, "--json", *options)
        assert any(json.loads(line)["message"] == "up to date" for line in process.stdout), process.communicate()[1]
        return process

    def wait_for_backup(self, unix_ms):
        while (moments := self.ask("backup", "--verify", self.archive)["moments"])[-1]["to_ms"] < unix_ms:
            time.sleep(0.3)
        return moments

    async def pay(self, count):
        """Make transfers, several at a time. Return a time in their midst."""
        times = []

        async def one_by_one(client):
            for _ in range(count):
                (source, target), cents = self.random.sample(NAMES, 2), self.random.randint(1, 50)
                await client.transact(transfer, client, source, target, cents, timeout=120)
                self.balances[source] -= cents
                self.balances[target] += cents
                times.append(now_ms())

        async with OrbitClient(cluster_file=self.client_file, request_timeout=120) as client:
            await asyncio.gather(*(one_by_one(client) for _ in range(3)))
        return times[len(times) // 2]

    async def call_all(self, method, *arguments):
        async with OrbitClient(cluster_file=self.client_file, request_timeout=120) as client:
            return {name: await getattr(client.actor(Account, name), method)(*arguments) for name in NAMES}

    def moment(self):
        """Return a time at which no transfer is under way, and the balances then."""
        time.sleep(0.002)
        found = now_ms(), dict(self.balances)
        time.sleep(0.002)
        return found


def now_ms():
    return time.time_ns() // 1_000_000


def text(unix_ms):
    return Until(zone=UTC).show(unix_ms)


@pytest.mark.slow
@pytest.mark.timeout(600)
@needs.signing
def test_a_destroyed_bank_comes_back_as_it_was_at_chosen_moments(start, orbit, reserve_port, tmp_path):
    bank, ports = Bank(start, orbit, tmp_path), {name: reserve_port() for name in ("n1", "n2", "n3")}
    at = {name: ("--endpoint", f"https://127.0.0.1:{port}") for name, port in ports.items()}
    bank.serve("n1", "n1", ports["n1"], "--new-cluster", "--secure")
    founder = ("--cluster-file", tmp_path / "n1" / "cluster.pem", *at["n1"])
    token = bank.ask("invite", *founder)["token"]
    for name in ("n2", "n3"):
        bank.serve(name, name, ports[name], "--join", f"{token}@127.0.0.1:{ports['n1']}")
    while sum(member["voter"] for member in bank.ask("raft", "status", *founder)["members"]) < 3:
        time.sleep(0.1)
    operator, stolen = ("--cluster-file", tmp_path / "admin.pem"), tmp_path / "stolen.pem"
    for file, *options in ((bank.client_file,), (stolen,), (operator[1], "--role", "operator")):
        assert orbit("cert", "export", file, *options, *founder).status == 0
    asyncio.run(bank.call_all("credit", 10_000))

    keys = ("--passphrase-file", bank.passphrase)
    backup = bank.follow(*keys, *operator, *at["n1"])
    asyncio.run(bank.pay(10))
    moments = [bank.moment()]
    bank.wait_for_backup(now_ms())
    bank.kill("n1")  # the leader, and the member that the backup reads
    busy_ms = asyncio.run(bank.pay(10))
    bank.wait_for_backup(busy_ms)
    backup.kill()
    backup.wait()
    with max(bank.archive.glob("changes-*")).open("ab") as segment:
        segment.write(b"\xf5ORC half a batch")
    asyncio.run(bank.pay(10))
    moments.append(bank.moment())
    backup = bank.follow(*keys, *operator, *at["n1"])  # which is down
    asyncio.run(bank.pay(10))
    moments.append(bank.moment())

    # A bad deploy. One account is taken back while the bank runs.
    asyncio.run(bank.call_all("credit", 777))
    assert orbit("cert", "revoke", "stolen", *operator, *at["n2"]).status == 0
    ((since_ms, _),) = (span.values() for span in bank.wait_for_backup(now_ms()))
    chosen = ("restore", bank.archive, "--until", text(moments[2][0]), "--actor", "Account:ann", *operator, *at["n2"])
    spoiled = {name: cents + 777 for name, cents in bank.balances.items()}
    assert "--yes does it" in orbit(*chosen).err
    assert asyncio.run(bank.call_all("balance")) == spoiled
    assert bank.ask(*chosen, "--yes")["imported"] == 1
    assert asyncio.run(bank.call_all("balance")) == spoiled | {"ann": bank.balances["ann"]}

    for name in ("n2", "n3"):
        bank.kill(name)
    for name in ports:
        shutil.rmtree(tmp_path / name)
    backup.terminate()
    assert backup.wait() == 0

    for unix_ms in (since_ms - 1, now_ms()):
        told = orbit("restore", bank.archive, "--until", text(unix_ms), *keys, "--data-dir", tmp_path / "none")
        assert "It has the moments from " in told.err
        assert not (tmp_path / "none").exists()
    for unix_ms, balances in (*moments, (busy_ms, None)):
        folder = f"at-{unix_ms}"
        told = bank.ask("restore", bank.archive, "--until", text(unix_ms), *keys, "--data-dir", tmp_path / folder)
        assert (told["time"], told["revoked"]) == (text(unix_ms), ["stolen"])
        bank.serve("n1", folder, ports["n1"])
        found = asyncio.run(bank.call_all("balance"))
        assert sum(found.values()) == 40_000
        assert found == balances if balances else found not in [known for _, known in moments]
        if not balances:
            assert orbit("invoke", "Account", "ann", "balance", "--cluster-file", stolen, *at["n1"]).status == 1
            assert "its own folder" in orbit("backup", "--follow", bank.archive, *operator, *at["n1"]).err
        bank.kill("n1")


@pytest.mark.slow
@pytest.mark.timeout(300)
@needs.signing
def test_a_moment_before_a_rotation_admits_the_clients_of_today(start, orbit, reserve_port, tmp_path):
    bank, port = Bank(start, orbit, tmp_path), reserve_port()
    founder = ("--cluster-file", tmp_path / "n1" / "cluster.pem", "--endpoint", f"https://127.0.0.1:{port}")
    bank.serve("n1", "n1", port, "--new-cluster", "--secure")
    bank.ask("cert", "export", tmp_path / "old.pem", *founder)
    backup = bank.follow("--keys", tmp_path / "backup.keys", *founder)
    bank.ask("invoke", "Account", "ann", "credit", 5, *founder)
    before_ms, _ = bank.moment()
    bank.ask("invoke", "Account", "ann", "credit", 1, *founder)
    bank.ask("cert", "rotate-ca", *founder)
    assert any("took a base" in line for line in backup.stdout)
    bank.ask("cert", "export", bank.client_file, *founder)
    bank.wait_for_backup(now_ms())
    bank.kill("n1")
    backup.kill()

    assert bank.ask("restore", bank.archive, "--until", text(before_ms), "--data-dir", tmp_path / "new")["has_keys"]
    bank.serve("n1", "new", port)
    assert asyncio.run(bank.call_all("balance"))["ann"] == 5

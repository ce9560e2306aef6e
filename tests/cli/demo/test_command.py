"""The demo as users run it: node processes that are killed, a file of transfers, a report, and nothing left behind."""

from __future__ import annotations

import random
import re
import shlex
import shutil
import signal
from collections import Counter
from pathlib import Path

import pytest

from tests import needs
from tests.cli.program import Orbit, Start


@pytest.mark.slow
@pytest.mark.timeout(300)  # it waits for what happens, not for a time
@pytest.mark.parametrize(
    "directory",
    [
        pytest.param("raft", marks=[pytest.mark.quick, pytest.mark.gate]),
        *(pytest.param(server, marks=pytest.mark.crash) for server in ("etcd", "postgresql")),
    ],
)
def test_no_transfer_is_lost_or_doubled_when_nodes_are_killed(
    orbit: Orbit, tmp_path: Path, directory: str, request: pytest.FixtureRequest
) -> None:
    if directory == "postgresql":
        request.getfixturevalue("postgres")  # skips without it
    if directory == "etcd" and shutil.which("etcd") is None:
        pytest.skip("etcd is not installed")
    dice, cents = random.Random(7), Counter[str]()
    lines, refused = ["from,to,amount"], []
    for line in range(2, 62):
        sender, receiver = dice.sample(["Ada", "Žofie", "王芳", "دوست", "🦊"], 2)
        amount = dice.randrange(1, 60)
        lines.append(f"{sender},{receiver},{amount}")
        if amount > 100 + cents[sender]:
            refused.append(line)
        else:
            cents.update({sender: -amount, receiver: amount})
    (tmp_path / "transfers.csv").write_text("\n".join([*lines, "a,b,x"]), encoding="utf-8")
    told = orbit("demo", "--input", tmp_path / "transfers.csv", "--opening", "100", "--json", "--directory", directory)
    report = told.document
    assert (told.status, told.err) == (0, "")
    assert report["balances"] == {name: 100 * (100 + change) for name, change in cents.items()}
    assert [row["line"] for row in report["refused"]] == refused != []
    assert report["rows"] == {"total": 61, "done": 60 - len(refused), "refused": len(refused), "bad": 1, "failed": 0}
    assert [kill["was_leader"] for kill in report["kills"]] == [True, False]
    assert len({kill["node"] for kill in report["kills"]}) == 2


@pytest.mark.slow
@pytest.mark.timeout(300)
@needs.linux
def test_kept_nodes_answer_until_the_demo_is_ended_and_leave_nothing(
    orbit: Orbit, start: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    process = start("demo", "--input", "-", "--nodes", "2", "--opening", "5.00", "--keep")
    process.stdin.write("from,to,amount\nAda,🦊,1.50\n🦊,Ada,9\nAda,Ada,1\n")
    process.stdin.close()
    for line in process.stderr:
        if line.startswith("  orbit-lite "):
            break
    assert orbit(*shlex.split(line)[1:]).out == "350\n"
    nodes = [
        int(pid)
        for task in Path(f"/proc/{process.pid}/task").iterdir()
        for pid in task.joinpath("children").read_text(encoding="utf-8").split()
    ]
    assert len(nodes) == 2
    process.send_signal(signal.SIGTERM)
    assert process.wait() == 143
    assert not any(Path(f"/proc/{node}").exists() for node in nodes)
    assert not [*tmp_path.glob("orbit-demo-*")]
    out = process.stdout.read()
    assert re.search(r"^🦊 +6\.50$", out, re.MULTILINE)
    assert out.endswith("Money is conserved: 2 accounts hold 10.00, and each balance is right.\n")


@pytest.mark.slow
def test_a_single_node_is_announced_in_the_singular(orbit, tmp_path):
    (tmp_path / "transfers.csv").write_text("from,to,amount\nAda,Bo,1\n", encoding="utf-8")
    told = orbit("demo", "--input", tmp_path / "transfers.csv", "--nodes", "1", "--no-keep")
    assert told.status == 0
    assert "1 node runs " in told.err


def test_a_leader_is_not_killed_where_no_majority_would_be_left(orbit: Orbit) -> None:
    told = orbit("demo", "--nodes", "2", "--kill")
    assert told.status == 2
    assert "--kill needs --nodes 3 or more" in told.err


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (None, "cannot read"),
        (b"a,b,c\n1,2,3\n", "lacks the column 'from'"),
    ],
)
def test_input_without_a_header_starts_nothing(
    orbit: Orbit, tmp_path: Path, content: bytes | None, message: str
) -> None:
    file = tmp_path / "transfers.csv"
    if content is not None:
        file.write_bytes(content)
    told = orbit("demo", "--input", file)
    assert (told.status, told.out) == (1, "")
    assert message in told.err.splitlines()[0]

"""Links, pipes, `-` and owners, wherever a command names a file or a folder."""

import os
import stat
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from orbit_lite import OrbitNode
from orbit_lite.cli.demo.bank import Account
from tests import needs

pytestmark = [needs.posix_files, pytest.mark.slow]
SERVICE = 61234
WRITERS = [("backup", "--replace"), ("actors", "export"), ("raft", "snapshot", "--replace", "--out")]


@pytest.fixture(autouse=True)
async def _stopped_node(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    async with OrbitNode(port=0, data_dir="data", actors=[Account]) as node:
        await node.actor(Account, "ann").credit(7)


@pytest.mark.parametrize("command", WRITERS)
def test_a_link_and_a_pipe_stay_and_get_the_content(orbit, command):
    Path("target").write_bytes(b"old")
    Path("link").symlink_to("target")
    assert orbit(*command, "link", "--data-dir", "data").status == 0
    assert Path("link").is_symlink()
    assert b"ann" in Path("target").read_bytes()
    os.mkfifo("pipe")
    with ThreadPoolExecutor() as threads:
        read = threads.submit(Path("pipe").read_bytes)
        assert orbit(*command, "pipe", "--data-dir", "data").status == 0
    assert len(read.result()) == Path("target").stat().st_size
    assert stat.S_ISFIFO(Path("pipe").stat().st_mode)


def test_a_backup_goes_through_a_shells_pipe_into_orbit_data_dir(orbit, monkeypatch):
    monkeypatch.setenv("ORBIT_DATA_DIR", "new")
    script = '"$0" -m orbit_lite backup - --data-dir data | "$0" -m orbit_lite restore -'
    subprocess.run(["sh", "-c", script, sys.executable], check=True)
    assert sorted(path.name for path in Path().iterdir()) == ["data", "new"]
    assert '"cents":7' in orbit("actors", "export", "--data-dir", "new").out
    assert "new/raft" in orbit("raft", "inspect").out


def test_no_file_is_named_by_a_lone_dash(orbit):
    assert "not stdin or stdout" in orbit("backup", "b", "--keys", "-", "--data-dir", "data").err
    assert "needs a folder" in orbit("backup", "-", "--follow").err
    assert not Path("-").exists()
    assert orbit("backup", "./-", "--data-dir", "data").status == 0
    assert Path("-").is_file()


@pytest.mark.skipif(sys.platform == "win32" or os.geteuid() != 0, reason="needs root")
def test_root_leaves_a_services_files_to_the_service(orbit):
    Path("state").mkdir()
    Path("b").touch()
    for name in ("state", "b"):
        os.chown(name, SERVICE, SERVICE)
    Path("state/roots").touch()
    assert orbit("backup", "b", "--replace", "--data-dir", "data").status == 0
    assert Path("b").stat().st_uid == SERVICE
    recover = ("raft", "recover", "-n", "one", "--unsafe", "--yes")
    for command in (("restore", "b", "-n", "one"), ("actors", "export"), ("raft", "inspect"), recover):
        assert orbit(*command, "--data-dir", "state/nodes/one").status == 0
        assert [path.name for path in Path("state").rglob("*") if path.stat().st_uid != SERVICE] == ["roots"]


@pytest.mark.skipif(sys.platform == "win32" or os.geteuid() != 0, reason="needs root")
def test_a_link_that_another_user_has_planted_is_not_followed(orbit):
    Path("shared").mkdir()
    Path("shared").chmod(0o777)
    Path("shared/link").symlink_to("theirs")
    os.lchown("shared/link", SERVICE, SERVICE)
    assert "another user's link" in orbit("actors", "export", "shared/link", "--data-dir", "data").err
    assert not Path("shared/theirs").exists()


@pytest.mark.parametrize("command", WRITERS[:2])
def test_orbit_data_dir_is_not_passed_over_in_silence(orbit, monkeypatch, command):
    monkeypatch.setenv("ORBIT_DATA_DIR", "data")
    assert "add --data-dir data" in orbit(*command, "out", "--cluster-file", "data/raft/mark").err  # it dials nothing


def test_errors_name_a_dangling_link_and_stdin(orbit):
    orbit("backup", "b", "--data-dir", "data")
    Path("link").symlink_to("unmounted")
    assert "leads to unmounted, which does not exist" in orbit("restore", "b", "--data-dir", "link").err
    command = [sys.executable, "-m", "orbit_lite", "restore", "-"]
    told = subprocess.run(command, input=Path("b").read_bytes()[:-9], capture_output=True, check=False)
    assert b"error: stdin" in told.stderr

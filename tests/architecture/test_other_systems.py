"""A node under the rules of systems that the tests do not run on: Windows, and those with an old SQLite."""

import ast
import asyncio
import errno
import os
import re
import signal
import sqlite3
import stat
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

import pytest

import orbit_lite
from orbit_lite import OrbitNode
from orbit_lite.actors.store.machine import RecordsMachine
from orbit_lite.actors.store.sqlite import tables
from orbit_lite.errors import ConfigurationError, ConnectError, IoError
from orbit_lite.rpc import Channel, Server
from orbit_lite.storage import mark
from orbit_proto.orbit import lite
from tests.helpers.counter import Counter
from tests.helpers.programs import run_python

# ---------------------------------------------------------------- Windows


def is_open(path):
    for descriptor in os.listdir("/proc/self/fd"):
        with suppress(OSError):
            if os.readlink(f"/proc/self/fd/{descriptor}") == os.path.realpath(path):
                return True
    return False


@pytest.fixture
def files_of_windows(monkeypatch):
    """Refuse to sync a file that is open for reading, to rename or delete an open one, and to reopen a temporary."""
    if sys.platform != "linux":
        pytest.skip("it finds the open files in /proc")
    import fcntl

    def sync(descriptor):
        is_file = stat.S_ISREG(os.fstat(descriptor).st_mode)
        if is_file and not fcntl.fcntl(descriptor, fcntl.F_GETFL) & (os.O_WRONLY | os.O_RDWR):
            raise OSError(errno.EBADF, "Bad file descriptor")

    def unless_open(function):
        def checked(*paths, **options):
            if any(map(is_open, paths)):
                raise PermissionError(errno.EACCES, "the file is in use", str(paths[0]))
            return function(*paths, **options)

        return checked

    for module, name in ((os, "fsync"), (tables, "sync"), (mark, "sync")):
        monkeypatch.setattr(module, name, sync)
    for name in ("unlink", "rename", "replace"):
        monkeypatch.setattr(os, name, unless_open(getattr(os, name)))
    monkeypatch.setattr(tempfile, "NamedTemporaryFile", None)


@pytest.mark.usefixtures("files_of_windows")
async def test_a_node_keeps_its_state_with_the_files_of_windows(tmp_path):
    for expected in (1, 2):
        async with OrbitNode(actors=[Counter], port=0, data_dir=tmp_path) as node:
            assert await node.actor(Counter, "a").add() == expected
            await node.consensus.take_snapshot()


@pytest.mark.usefixtures("files_of_windows")
def test_records_are_copied_and_damaged_ones_set_aside_with_the_files_of_windows(tmp_path):
    (tmp_path / "copy").mkdir()
    (tmp_path / "copy" / "actors.db").write_bytes(b"x" * 10_000)
    source, copy = RecordsMachine(tmp_path / "source", owner="a"), RecordsMachine(tmp_path / "copy", owner="b")
    source.apply(7, bytes(lite.RecordsEntry("n1/1", 1, 1, claims=["Counter:s:a"])))
    copy.restore_pieces(*source.snapshot())
    assert copy.state.record("Counter:s:a") == (7, 0, None)
    assert not list((tmp_path / "copy").glob("draft-*"))
    source.close()
    copy.close()


def not_implemented(*args, **options):
    raise NotImplementedError


async def test_ctrl_c_drains_a_node_whose_event_loop_has_no_signal_handlers(monkeypatch):
    monkeypatch.setattr(asyncio.get_running_loop(), "add_signal_handler", not_implemented)
    node, before, drained = OrbitNode(port=0), signal.getsignal(signal.SIGINT), []

    def press_ctrl_c():
        assert signal.getsignal(signal.SIGINT) is not before
        signal.raise_signal(signal.SIGINT)

    async def drain(real=node.drain):
        drained.append(await real())

    monkeypatch.setattr(node, "drain", drain)
    await node.serve_forever(on_ready=press_ctrl_c)
    assert drained
    assert signal.getsignal(signal.SIGINT) is before


async def test_a_unix_socket_is_refused_where_there_are_none(monkeypatch):
    monkeypatch.setattr(asyncio.get_running_loop(), "create_unix_connection", not_implemented)
    monkeypatch.delattr("socket.AF_UNIX", raising=False)
    with pytest.raises(IoError, match="no Unix sockets"):
        await Server([]).start(path="orbit.sock")
    async with Channel(path="orbit.sock") as channel:
        with pytest.raises(ConnectError, match="no Unix sockets"):
            await channel.connect()


# ---------------------------------------------------------------- SQLite

#: What SQLite learned after 3.24, by its release notes.
LATER_SQL = re.compile(
    r"sqlite_(temp_)?schema|VACUUM\b.*\bINTO|\bRETURNING\b|\bSTRICT\b|(DROP|RENAME) COLUMN|\bOVER \(|\bFILTER \("
    r"|NULLS (FIRST|LAST)|GENERATED ALWAYS|MATERIALIZED|(RIGHT|FULL) (OUTER )?JOIN|DISTINCT FROM|->>|\biif\("
    r"|\bunixepoch\(|\bjsonb|ON CONFLICT DO UPDATE|trusted_schema|table_(list|xinfo)|analysis_limit"
)


def test_no_statement_needs_a_later_sqlite_than_3_24():
    sources = [path.read_text(encoding="utf-8") for path in Path(orbit_lite.__file__).parent.rglob("*.py")]
    texts = [
        node.value
        for source in sources
        if "import sqlite3" in source or "storage.database import" in source
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Constant) and isinstance(node.value, str)
    ]
    assert any("CREATE TABLE entries" in text for text in texts)
    assert [text for text in texts if LATER_SQL.search(text)] == []


MANY_ROWS = """
import sqlite3

def connect(*args, real=sqlite3.connect, **options):
    connection = real(*args, **options)
    connection.setlimit(sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER, 999)
    return connection

sqlite3.connect, sqlite3.sqlite_version_info = connect, (3, 31, 1)
from orbit_lite.actors.store.machine import RecordsMachine
from orbit_proto.orbit import lite

machine = RecordsMachine()
machine.apply(1, bytes(lite.RecordsEntry("n1/1", 1, 1, claims=[f"Counter:l:{key}" for key in range(1200)])))
machine.close()
"""


@pytest.mark.skipif(not hasattr(sqlite3.Connection, "setlimit"), reason="this Python cannot lower SQLite's limits")
def test_no_statement_has_more_than_the_999_values_of_sqlite_before_3_32():
    assert run_python("-c", MANY_ROWS).stderr == ""


def test_an_sqlite_that_is_too_old_is_named(monkeypatch):
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 7, 17))
    with pytest.raises(ConfigurationError, match=r"has SQLite .* needs 3\.24 or later"):
        OrbitNode(port=0)

"""Runs the commands of a project. Django's settings hold for a whole process, so each command has its own."""

import getpass
import json
import os
import shutil
import socket
import subprocess
import sys
import time
import uuid
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.helpers.programs import running_python

HERE = Path(__file__).parent


@pytest.fixture(autouse=True)
def _project(monkeypatch, tmp_path):
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "store.settings")
    monkeypatch.setenv("PYTHONPATH", str(HERE), prepend=os.pathsep)
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def port(reserve_port, monkeypatch):
    """That of the project's node."""
    port = reserve_port()
    monkeypatch.setenv("ORBIT_ENDPOINT", f"http://127.0.0.1:{port}")
    return port


@pytest.fixture
def serve(port, tmp_path):
    """Return a function that starts `orbit_serve`, and returns its process once it listens. It logs to node.log."""
    with ExitStack() as stack, Path("node.log").open("ab") as log:

        def start(*options, port=port, waits=True):
            command = f"-m django orbit_serve --no-config --json -p {port} --http-port off".split()
            process = stack.enter_context(running_python(*command, *options, stderr=log))
            if waits:
                assert json.loads(process.stdout.readline())["port"] == port
            return process

        yield start
    sys.stderr.write((tmp_path / "node.log").read_text(encoding="utf-8"))


@pytest.fixture
def mariadb(tmp_path, reserve_port):
    """The port of a real server, which has the database `store`."""
    pytest.importorskip("pymysql")
    program = shutil.which("mariadbd") or shutil.which("/usr/sbin/mariadbd")
    if program is None:
        pytest.skip("MariaDB is not installed")
    port = reserve_port()
    (tmp_path / "mariadb/store").mkdir(parents=True)
    options = f"--no-defaults --skip-grant-tables --bind-address=127.0.0.1 --port={port} --socket=socket"
    options += f" --user={getpass.getuser()} --innodb-log-file-size=16M"
    with subprocess.Popen([program, *options.split(), f"--datadir={tmp_path / 'mariadb'}"]) as server:
        try:
            while not _listens(port):
                assert server.poll() is None
                time.sleep(0.1)
            yield port
        finally:
            server.kill()


def _listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.fixture
def outbox(request, monkeypatch):
    """Let the project have its outbox on the database that the parameter names, by default SQLite."""
    engine = getattr(request, "param", "sqlite3")
    database = {"NAME": "outbox.sqlite3"}
    if engine == "postgresql":
        pytest.importorskip("psycopg")
        postgres = request.getfixturevalue("postgres")
        database = {"NAME": f"store_{uuid.uuid4().hex}", "USER": "postgres", "HOST": "127.0.0.1", "PORT": postgres.port}
        postgres.sql(f"create database {database['NAME']}")
    elif engine == "mysql":
        database = {"NAME": "store", "HOST": "127.0.0.1", "PORT": request.getfixturevalue("mariadb")}
    monkeypatch.setenv("STORE_DATABASE", json.dumps(database | {"ENGINE": f"django.db.backends.{engine}"}))
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "store.outbox_settings")

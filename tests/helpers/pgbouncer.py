"""A real PgBouncer in transaction mode, in front of the PostgreSQL of the tests."""

from __future__ import annotations

import os
import re
import shutil
import socket
import subprocess
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any

import pytest

from orbit_lite.testing.ports import reserve
from orbit_lite.testing.postgres import LocalPostgres

CONFIG = """
[databases]
one = host=127.0.0.1 port={server} dbname=postgres pool_size=1
several = host=127.0.0.1 port={server} dbname=postgres pool_size=3 min_pool_size=3
missing = host=127.0.0.1 port={server}
down = host=127.0.0.1 port=1
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
pool_mode = transaction
server_round_robin = 1
server_login_retry = 0.1
auth_type = scram-sha-256
auth_file = {users}
admin_users = postgres
"""


@dataclass
class Pooler:
    port: int

    def url(self, database: str, login: str = "postgres:right") -> str:
        return f"postgresql://{login}@127.0.0.1:{self.port}/{database}?schema=test_{uuid.uuid4().hex}"

    def sql(self, database: str, text: str) -> Any:
        """Run SQL as another client."""
        from pg8000.native import Connection

        with Connection("postgres", "127.0.0.1", database, self.port, "right") as other:
            return other.run(text)


@contextmanager
def pooling(postgres: LocalPostgres, *, keeps: bool = False) -> Iterator[Pooler]:
    """Run PgBouncer before the server. keeps: whether it keeps prepared statements."""
    program = shutil.which("pgbouncer") or shutil.which("pgbouncer", path="/usr/sbin")
    if program is None:
        pytest.skip("PgBouncer is not installed")
    version = subprocess.run([program, "--version"], check=True, capture_output=True, text=True).stdout
    can_keep = tuple(map(int, re.findall(r"\d+", version)[:2])) >= (1, 21)
    if keeps and not can_keep:
        pytest.skip("needs PgBouncer 1.21")
    with reserve() as reserved:
        port, users, config = reserved.port, postgres.folder / "users", postgres.folder / "pooler.ini"
        users.write_text('"postgres" "right"\n')
        further = f"max_prepared_statements = {200 * keeps}\n" if can_keep else ""
        config.write_text(CONFIG.format(server=postgres.port, port=port, users=users) + further)
        with subprocess.Popen([program, "-q", config], user="postgres" if os.geteuid() == 0 else None) as process:
            try:
                while True:
                    assert process.poll() is None
                    with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
                        break
                    time.sleep(0.02)
                yield Pooler(port)
            finally:
                process.kill()

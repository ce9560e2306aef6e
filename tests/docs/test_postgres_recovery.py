"""The commands for PostgreSQL in docs/cluster/point-in-time.md take a bank back to a moment."""

from __future__ import annotations

import asyncio
import os
import re
import subprocess
from pathlib import Path

import pytest

from orbit_lite import OrbitNode
from orbit_lite.cli.demo.bank import Account, transfer
from orbit_lite.testing.postgres import LocalPostgres, find_postgres

PAGE = Path(__file__).parents[2] / "docs" / "cluster" / "point-in-time.md"


def shell(server, script):
    """Run commands of the page as the server's user."""
    script = script.replace("/backup/", f"{server.folder}/")
    environment = {
        "PATH": f"{find_postgres()}:{os.defpath}",
        "PGDATA": f"{server.folder}/data",
        "PGHOST": str(server.folder),
        "PGPORT": str(server.port),
        "PGUSER": "postgres",
    }
    user = "postgres" if os.geteuid() == 0 else None
    done = subprocess.run(["sh", "-ec", script], env=environment, user=user, cwd=server.folder, capture_output=True)
    assert done.returncode == 0, done.stderr


async def pay(server, *amounts):
    """Start a node, move money, and return the balances."""
    async with OrbitNode(state=server.url, actors=[Account], port=0) as node:
        alice, bob = node.actor(Account, "alice"), node.actor(Account, "bob")
        if not await alice.balance():
            await alice.credit(1000)
        for cents in amounts:
            await node.transact(transfer, node, "alice", "bob", cents)
        return await alice.balance(), await bob.balance()


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.skipif(find_postgres() is None, reason="PostgreSQL is not installed")
def test_the_database_goes_back_to_a_moment():
    pytest.importorskip("pg8000")
    section = PAGE.read_text(encoding="utf-8").partition("## With PostgreSQL")[2]
    settings, base, recovery = re.findall(r"```text[^\n]*\n(.*?)```", section, re.DOTALL)
    with LocalPostgres(fsync="off") as server:
        shell(server, f'mkdir /backup/wal\ncat >> "$PGDATA/postgresql.conf" <<END\n{settings}END\npg_ctl stop')
        server.start()
        asyncio.run(pay(server, 1))
        shell(server, base)
        assert asyncio.run(pay(server, 20, 300)) == (679, 321)
        moment = server.sql("SELECT clock_timestamp()")
        assert asyncio.run(pay(server, 600)) == (79, 921)

        shell(server, recovery.replace("2026-12-26 13:59:00+01", moment))
        server.start()
        assert asyncio.run(pay(server)) == (679, 321)
        assert asyncio.run(pay(server, 9)) == (670, 330)

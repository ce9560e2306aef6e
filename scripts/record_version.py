#!/usr/bin/env python3
"""Record what a released commit writes, in tests/release/earlier/COMMIT: `python scripts/record_version.py [COMMIT]`.

The default is the last of `RELEASES`. Its own code runs, from git's history. This needs openssl, PostgreSQL and etcd.
The variable DJANGO_PYTHON names a Python with Django 6 and our dependencies, if the running Python lacks Django 6.

files.tar.xz   data directories, backups, certificates and a cluster file: see releases/writing.py
postgres.sql   a dump of the schema with the state of actors
shop.tar.xz    collections, indexes, events, runs, queues and schedules: in data directories, backups, an export and a
               schema's dump
cluster.tar.xz the same in the dump of a cluster on PostgreSQL alone, with its directory
jobs.tar.xz    runs of jobs and of Django's tasks, and the shared secret of replicas
outbox.tar.xz  the table of Django's outbox in SQLite, and the runs of a busy node
notes.tar.xz   the notes on where a project's runs are
rests.tar.xz   a scheduled call that rests after crashes
retries.tar.xz scheduled calls with `made_calls`, and a call of `$check`, which only 0.15.0 writes
keepers.tar.xz protobuf messages in each place and each form, also with literal parts and with upgrades
etcd.json      the keys of the directory in etcd
messages.json  an example of every message
"""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from functools import partial
from pathlib import Path

from orbit_lite.testing.etcd import LocalEtcd
from orbit_lite.testing.postgres import LocalPostgres, find_postgres
from releases import EARLIER, RELEASES, VERSIONS, environment, keepers, python, unpack
from releases.fuse import CRASHED

SCHEMA = "orbit_recorded"


def run(code: Path | None, folder: Path, module: str, *arguments: str, executable: str | None = None) -> str:
    """Run a program of `releases` in a folder, and return its output. code: the release; None: the installed."""
    with tempfile.TemporaryDirectory() as state:
        variables = environment(code) | {"XDG_STATE_HOME": state}
        command = python(f"releases.{module}", *arguments)
        command[0] = executable or command[0]
        return subprocess.run(command, cwd=folder, env=variables, stdout=subprocess.PIPE, text=True, check=True).stdout


def record_postgres(
    code: Path | None, folder: Path, server: LocalPostgres, schema: str = SCHEMA, what: str = "postgres"
) -> None:
    run(code, folder, "writing", what, f"{server.url}?schema={schema}")
    options = ("--inserts", "--no-owner", f"--schema={schema}", server.url)
    dump = subprocess.run([f"{find_postgres()}/pg_dump", *options], capture_output=True, text=True, check=True).stdout
    noise = ("--", "SET ", "SELECT pg_catalog.set_config", "\\")  # it differs between versions of PostgreSQL
    lines = [line for line in dump.replace(schema, SCHEMA).splitlines() if line and not line.startswith(noise)]
    (folder / "postgres.sql").write_text("\n".join(lines) + "\n", encoding="utf-8")


async def record_etcd(code: Path | None, folder: Path) -> None:
    with tempfile.TemporaryDirectory() as data:
        async with LocalEtcd(Path(data)) as server:
            await asyncio.to_thread(run, code, folder, "writing", "etcd", server.url)


def anonymous(file: tarfile.TarInfo) -> tarfile.TarInfo:
    return file.replace(uid=0, gid=0, uname="", gname="", mtime=0, deep=False)


def pack(folder: Path, file: Path) -> None:
    with tarfile.open(file, "w:xz") as archive:
        for path in sorted(folder.iterdir()):
            archive.add(path, path.name, filter=anonymous)


def record_shop(code: Path, file: Path) -> None:
    with tempfile.TemporaryDirectory() as files, LocalPostgres() as server:
        for what in ("lone", "shop"):
            run(code, Path(files), "writing", what)
        record_postgres(code, Path(files), server, what="postgres_shop")
        pack(Path(files), file)


def record_cluster(code: Path, file: Path) -> None:
    with tempfile.TemporaryDirectory() as files, LocalPostgres() as server:
        record_postgres(code, Path(files), server, what="postgres_cluster")
        pack(Path(files), file)


def record_jobs(code: Path, file: Path) -> None:
    with tempfile.TemporaryDirectory() as files, LocalPostgres() as server:
        for what in ("jobs", "secret"):
            run(code, Path(files), "writing", what)
        run(code, Path(files), "writing", "website", executable=os.environ.get("DJANGO_PYTHON"))
        record_postgres(code, Path(files), server, what="jobs")
        pack(Path(files), file)


def record_outbox(code: Path, file: Path) -> None:
    with tempfile.TemporaryDirectory() as files:
        run(code, Path(files), "writing", "outbox", executable=os.environ.get("DJANGO_PYTHON"))
        pack(Path(files), file)


def record_notes(code: Path, file: Path) -> None:
    with tempfile.TemporaryDirectory() as files:
        run(code, Path(files), "writing", "notes")
        pack(Path(files), file)


def record_rests(code: Path, file: Path) -> None:
    with tempfile.TemporaryDirectory() as files:
        for crashes in range(5):
            try:
                run(code, Path(files), "writing", "rests", str(crashes))
            except subprocess.CalledProcessError as error:
                if error.returncode != CRASHED:
                    raise
            else:
                pack(Path(files), file)
                return
    raise SystemExit("the call that crashes its node has not begun to rest")


def record_retries(code: Path, file: Path) -> None:
    with tempfile.TemporaryDirectory() as files:
        run(code, Path(files), "writing", "retries")
        pack(Path(files), file)


def record_keepers(commit: str, code: Path, file: Path) -> None:
    """Record messages in each form that the release saves."""
    with tempfile.TemporaryDirectory() as files:
        folder = Path(files)
        keepers.generate(folder, code)
        keep = partial(keepers.run, folder, "releases.keepers", code=code, KEEPERS_NOW=str(keepers.RECORDED_AT))
        if VERSIONS[commit] == "0.9.0":  # its form depends on the imports, and no form takes all values
            keep("without-client", "a", "write", "read", KEEPERS_LACK="DefaultLetter")
            for data_dir in ("with-client", "changed-without-client"):
                keep(data_dir, "a", "write", "read", KEEPERS_LACK="items", KEEPERS_IMPORT="first")
            keep("changed-without-client", "a", "visit", KEEPERS_LACK="items DefaultLetter")
        else:
            keep("all-forms", "a", "write", "read", KEEPERS_ALL_FORMS="1")
        for litter in (folder / "notes", *folder.rglob("__pycache__")):
            shutil.rmtree(litter, ignore_errors=True)
        pack(folder, file)


def main(commit: str = RELEASES[-1]) -> None:
    folder = EARLIER / commit
    folder.mkdir(parents=True)  # a recording is never replaced
    has_durable_actors = commit != RELEASES[0]
    with tempfile.TemporaryDirectory() as unpacked, tempfile.TemporaryDirectory() as files:
        code = unpack(commit, Path(unpacked))
        (folder / "messages.json").write_text(run(code, folder, "messages"), encoding="utf-8")
        for what in ("ledger", "bank") if has_durable_actors else ("ledger",):
            run(code, Path(files), "writing", what)
        pack(Path(files), folder / "files.tar.xz")
        if has_durable_actors:
            with LocalPostgres() as server:
                record_postgres(code, folder, server)
            asyncio.run(record_etcd(code, folder))
        if commit in RELEASES[2:]:
            record_shop(code, folder / "shop.tar.xz")
        if commit in RELEASES[4:]:
            record_cluster(code, folder / "cluster.tar.xz")
        if commit in RELEASES[5:]:
            record_jobs(code, folder / "jobs.tar.xz")
        if commit in RELEASES[6:]:
            record_outbox(code, folder / "outbox.tar.xz")
        if commit in RELEASES[7:]:
            record_notes(code, folder / "notes.tar.xz")
        if commit in RELEASES[8:]:
            record_rests(code, folder / "rests.tar.xz")
        if commit in RELEASES[9:]:
            record_keepers(commit, code, folder / "keepers.tar.xz")
        if VERSIONS[commit] == "0.15.0":
            record_retries(code, folder / "retries.tar.xz")


if __name__ == "__main__":
    main(*sys.argv[1:])

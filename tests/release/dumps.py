"""Loads a release's dump of PostgreSQL."""

import asyncio
import subprocess
import uuid

from orbit_lite.testing.postgres import find_postgres
from record_version import SCHEMA


async def load_dump(files, postgres):
    """Load the recorded dump into a new schema, and return the schema's URL."""
    schema = f"test_{uuid.uuid4().hex}"
    dump = (files / "postgres.sql").read_text(encoding="utf-8").replace(SCHEMA, schema)
    psql = [f"{find_postgres()}/psql", "-Xq", "--single-transaction", "--set=ON_ERROR_STOP=1", "--file=-", postgres.url]
    await asyncio.to_thread(subprocess.run, psql, input=dump.encode(), check=True)  # it is too long for an argument
    return f"{postgres.url}?schema={schema}"

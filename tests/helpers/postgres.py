"""Roles and standbys for the PostgreSQL of the tests."""

import shutil
import uuid


def role_for(postgres, database_url, connections):
    """Return a new role that owns the schema, and its URL."""
    role = f"role_{uuid.uuid4().hex}"
    schema = database_url.rpartition("=")[2]
    postgres.sql(
        f"CREATE ROLE {role} LOGIN CONNECTION LIMIT {connections}; CREATE SCHEMA {schema} AUTHORIZATION {role}"
    )
    return role, database_url.replace("postgres@", f"{role}@")


def make_standby(standby, primary, *, is_streaming):
    """Replace the standby's data by a copy of the primary's, and start it."""
    standby.kill()
    data = standby.folder / "data"
    shutil.rmtree(data)
    options = [f"--dbname={primary.url}", f"--pgdata={data}", "--checkpoint=fast", "--no-sync"]
    if is_streaming:
        primary._run("pg_basebackup", *options, "--write-recovery-conf")
    else:
        primary._run("pg_basebackup", *options)
        (data / "standby.signal").touch()
    standby.start()


def url_of(primary, standby):
    return f"postgresql://postgres@127.0.0.1:{primary.port},127.0.0.1:{standby.port}/postgres"

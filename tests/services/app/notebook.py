"""A replicated notebook for the tests of `RaftApp`. As a program, it is a member; `orbit-lite run` takes `member`."""

import asyncio
import json
import logging
import os
import sys
from pathlib import Path

from grpclib.const import Cardinality, Handler

from orbit_lite import RaftApp
from orbit_lite.raft import NotLeader
from orbit_lite.rpc import ServerApp, current_call
from orbit_lite.security import ClusterCredentials, CredentialFiles, PemCredentials

WRITE, READ = "/test.Notebook/write", "/test.Notebook/read"
TOKEN = {"authorization": "Bearer sesame"}


class Lines:
    def __init__(self):
        self.lines = []

    def apply(self, index, data):
        if data == b"poison":
            raise ValueError("a defect")
        self.lines.append(data)
        return b""

    def snapshot(self):
        return b" ".join(self.lines)

    def restore(self, data):
        self.lines = data.split()


class Notebook:
    def __init__(self, consensus, lines):
        self._consensus = consensus
        self._lines = lines

    def __mapping__(self):
        def handler(method):
            return Handler(lambda call: call.answer_with(method), Cardinality.UNARY_UNARY, bytes, bytes)

        return {WRITE: handler(self.write), READ: handler(self.read)}

    async def write(self, line):
        try:
            return await self._consensus.propose("lines", line)
        except NotLeader as error:
            raise current_call().refuse(error) from None

    async def read(self, _):
        await self._consensus.read()
        return self._lines.snapshot()


def has_token(call):
    return call.metadata.get("authorization") == TOKEN["authorization"]


def credentials_of(name, folder=Path()):
    files = CredentialFiles(certificate=folder / f"{name}.crt", key=folder / f"{name}.key", roots=folder / "ca.crt")
    return ClusterCredentials(files, "visits", is_revoked=lambda serial: (folder / f"{serial}.revoked").exists())


def public_credentials(folder=Path()):
    """Return ordinary TLS for `localhost`, with any certificate of that name."""
    return PemCredentials(
        certificate=(folder / "visits-4.crt").read_bytes(), key=(folder / "visits-4.key").read_bytes()
    )


def member():
    name, lines = os.environ["NAME"], Lines()
    return RaftApp(
        name,
        json.loads(os.environ["MEMBERS"]),
        folder=f"{name}.raft",
        machines={"lines": lines},
        services=lambda consensus: ServerApp([Notebook(consensus, lines)], guard=has_token),
        credentials=credentials_of(name),
        join="JOIN" in os.environ,
        public_address=os.environ.get("PUBLIC"),
        public_ssl=public_credentials() if "PUBLIC" in os.environ else None,
    )


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(levelname)s %(name)s %(message)s")
    asyncio.run(member().serve(sys.argv[1], metrics=os.environ.get("METRICS")))

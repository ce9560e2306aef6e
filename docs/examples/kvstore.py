"""A replicated key-value store with locks: three processes on Raft, without a node.

    python kvstore.py serve 1       # and 2 and 3, each in a process of its own
    python kvstore.py lock report ann 30
    python kvstore.py put total 42 --lock report --token 3
    python kvstore.py get total

A lock expires unless its owner takes it again in time. The owner may not notice that, for example while it is paused.
So a lock comes with a fencing token, and the store refuses a write whose token is no longer the lock's.

Clients send one line of JSON to any member, and get one line back. There is no login, so all ports are on loopback.
At SIGTERM, a member finishes its running requests, and hands the leadership over.
"""

import argparse
import asyncio
import itertools
import json
import signal
import sys
import time
import uuid
from contextlib import AsyncExitStack, closing, suppress
from typing import Any

from orbit_lite import GrpcRaftTransport, NodeId, OrbitError, RaftConsensus, start_raft_server
from orbit_lite.storage import SqliteLogStore

HOST = "127.0.0.1"
Json = dict[str, Any]


class Store:
    """The state machine. It reads no clock: a lock expires by a command, so at the same place in every member's log."""

    def __init__(self) -> None:
        self.values: dict[str, str] = {}
        self.locks: dict[str, Json] = {}

    def apply(self, index: int, data: bytes) -> bytes:
        try:
            result = self._execute(index, json.loads(data))
        except (ValueError, TypeError) as error:  # an exception would stop every member
            result = {"refused": f"a malformed command: {error}"}
        return json.dumps(result).encode()

    def _execute(self, index: int, command: Json) -> Json:
        match command:
            case {"do": "put", "key": str(key), "value": str(value)}:
                name, token = command.get("lock"), command.get("token")
                if name is None and token is not None:  # the write would not be fenced
                    return {"refused": "a malformed command: a token needs its lock"}
                if name is not None and not self._is_held(name, token):
                    return {"refused": "the token is stale"}
                self.values[key] = value
                return {"ok": True}
            case {"do": "lock", "name": str(name), "owner": str(owner), "seconds": int(seconds)} if 0 < seconds < 1e9:
                lock = self.locks.setdefault(name, {"owner": owner, "token": index})
                if lock["owner"] != owner:
                    return {"refused": f"{lock['owner']} has the lock"}
                lock.update(seconds=seconds, renewed=index)
                return {"token": lock["token"]}
            case {"do": "unlock", "name": str(name), "token": int(token)}:
                if not self._is_held(name, token):
                    return {"refused": "the token is stale"}
                del self.locks[name]
                return {"ok": True}
            case {"do": "expire", "name": str(name), "renewed": int(renewed)}:
                if name in self.locks and self.locks[name]["renewed"] == renewed:  # else its owner was just in time
                    del self.locks[name]
                return {"ok": True}
        return {"refused": "a malformed command"}

    def _is_held(self, name: str, token: object) -> bool:
        return name in self.locks and self.locks[name]["token"] == token

    def snapshot(self) -> bytes:
        return json.dumps([self.values, self.locks]).encode()

    def restore(self, data: bytes) -> None:
        self.values, self.locks = json.loads(data)


class Member:
    """Answers clients, and lets locks expire while it leads."""

    def __init__(self, consensus: RaftConsensus, store: Store) -> None:
        self.consensus = consensus
        self.store = store
        self.requests: set[asyncio.Task[None]] = set()

    async def expire_locks(self, term: int) -> None:
        """Count each lock's seconds from when this leader first sees it. So a new leader never ends a lock early."""
        print(f"{self.consensus.node_id.key} leads in term {term}", flush=True)
        first_seen: dict[int, float] = {}
        while True:
            now = time.monotonic()
            locks = {name: dict(lock) for name, lock in self.store.locks.items()}
            first_seen = {lock["renewed"]: first_seen.get(lock["renewed"], now) for lock in locks.values()}
            for name, lock in locks.items():
                if now >= first_seen[lock["renewed"]] + lock["seconds"]:
                    command = {"do": "expire", "name": name, "renewed": lock["renewed"]}
                    with suppress(OrbitError):  # the next round tries again
                        await self.consensus.propose("store", json.dumps(command).encode())
            await asyncio.sleep(0.1)

    async def stop_after(self, stopping: asyncio.Event, listener: asyncio.Server) -> None:
        """Wait for the event. Then drain before consensus stops, because the running requests need it."""
        await stopping.wait()
        listener.close()
        if self.requests:
            await asyncio.wait(self.requests, timeout=10)
        await self.consensus.stop()  # a leader hands over

    def accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        request = asyncio.create_task(self._serve_client(reader, writer))
        self.requests.add(request)
        request.add_done_callback(self.requests.discard)

    async def _serve_client(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError):
            try:
                reply = await self._answer(json.loads(await reader.readline()))
            except OrbitError as error:
                reply = {"unavailable": str(error)}
            except (ValueError, TypeError, KeyError) as error:
                reply = {"refused": f"a malformed request: {error!r}"}
            writer.write(json.dumps(reply).encode() + b"\n")
            await writer.drain()

    async def _answer(self, request: Json) -> Json:
        consensus, command = self.consensus, request["command"]
        if command["do"] not in ("get", "status"):
            data = json.dumps(command).encode()
            client, since = request["client"], request["since"]
            return json.loads(await consensus.propose("store", data, client=client, seq=1, since=since, timeout=5))
        await consensus.read(timeout=5)  # or this member might answer with an old state
        if command["do"] == "get":
            return {"value": self.store.values.get(command["key"])}
        leader = consensus.get_leader()
        return {"leader": leader and leader.key, "applied": consensus.applied_index}


async def serve(number: int, raft_ports: list[int], client_ports: list[int]) -> None:
    addresses = {NodeId(f"member-{at}"): f"{HOST}:{port}" for at, port in enumerate(raft_ports, 1)}
    me, store = NodeId(f"member-{number}"), Store()
    stopping = asyncio.Event()
    with suppress(NotImplementedError):  # on Windows
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopping.set)
    async with AsyncExitStack() as cleanup:
        log = cleanup.enter_context(SqliteLogStore.open(f"{me.key}.raft"))
        transport = await cleanup.enter_async_context(GrpcRaftTransport(me, addresses))
        consensus = RaftConsensus(me, list(addresses), store=log, machines={"store": store})
        await cleanup.enter_async_context(consensus)
        await consensus.start(transport)
        await cleanup.enter_async_context(await start_raft_server(consensus, addresses[me]))

        member = Member(consensus, store)
        listener = await asyncio.start_server(member.accept, HOST, client_ports[number - 1])
        cleanup.callback(listener.close)
        cleanup.callback(asyncio.create_task(member.stop_after(stopping, listener)).cancel)
        await consensus.while_leading(member.expire_locks)  # until consensus stops or fails
        if consensus.failure is not None:
            raise consensus.failure


async def ask(ports: list[int], request: Json) -> Json:
    """Ask the members in turn until one answers, for 30 seconds at most."""
    deadline = time.monotonic() + 30
    members = itertools.cycle(ports)
    while True:
        try:
            async with asyncio.timeout(6):
                reader, writer = await asyncio.open_connection(HOST, next(members))
                with closing(writer):
                    writer.write(json.dumps(request).encode() + b"\n")
                    reply = json.loads(await reader.readline())
        except (OSError, ValueError) as error:  # the member is down, or has died before its reply
            reply = {"unavailable": repr(error)}
        if "unavailable" not in reply or time.monotonic() > deadline:
            return reply
        await asyncio.sleep(0.1)


async def execute(ports: list[int], command: Json) -> Json:
    """Return the result of a command. A write counts once, however many members were asked: see `propose`."""
    if command["do"] in ("get", "status"):
        return await ask(ports, {"command": command})
    status = await ask(ports, {"command": {"do": "status"}})
    if "unavailable" in status:
        return status
    return await ask(ports, {"command": command, "client": uuid.uuid4().hex, "since": status["applied"]})


def parse_arguments() -> Json:
    def ports(text: str) -> list[int]:
        return [int(port) for port in text.split(",")]

    parser = argparse.ArgumentParser(description="A replicated key-value store with locks.")
    parser.add_argument("--raft-ports", type=ports, default="50051,50052,50053")
    parser.add_argument("--client-ports", type=ports, default="50054,50055,50056")
    verbs = parser.add_subparsers(dest="do", required=True)
    verbs.add_parser("serve").add_argument("number", type=int, choices=(1, 2, 3))
    verbs.add_parser("status")
    verbs.add_parser("get").add_argument("key")
    put = verbs.add_parser("put")
    put.add_argument("key")
    put.add_argument("value")
    put.add_argument("--lock", help="write only while this lock has the token")
    put.add_argument("--token", type=int)
    lock = verbs.add_parser("lock")
    lock.add_argument("name")
    lock.add_argument("owner")
    lock.add_argument("seconds", type=int)
    unlock = verbs.add_parser("unlock")
    unlock.add_argument("name")
    unlock.add_argument("token", type=int)
    return vars(parser.parse_args())


def main() -> int:
    command = parse_arguments()
    raft_ports = command.pop("raft_ports")
    client_ports = command.pop("client_ports")
    if command["do"] == "serve":
        with suppress(KeyboardInterrupt):
            asyncio.run(serve(command["number"], raft_ports, client_ports))
        return 0
    reply = asyncio.run(execute(client_ports, command))
    print(json.dumps(reply))
    return 1 if "refused" in reply or "unavailable" in reply else 0


if __name__ == "__main__":
    sys.exit(main())

"""A Raft service rolls from the last release under load. Writes with `client` and `seq` count exactly once."""

import asyncio
import json
from itertools import count, cycle
from subprocess import PIPE

import pytest

from releases import RELEASES, environment, python

pytestmark = [pytest.mark.upgrade, pytest.mark.timeout(600)]

NAMES = "abc"
#: The errors after which a client repeats its request on another member.
PASSING = {"NotLeader", "ProposalLost", "ProposalDropped", "NoAnswer"}


class Service:
    """Three processes of `releases.journal`, and their clients.

    Attributes:
        acknowledged: each acknowledged request, by its place in the journal.
    """

    def __init__(self, folder, reserve_port):
        self.processes = {}
        self.acknowledged = {}
        self.is_loaded = True
        self._folder = folder
        self._ports = {name: reserve_port() for name in NAMES}
        self._addresses = json.dumps({name: f"127.0.0.1:{reserve_port()}" for name in NAMES})

    async def start(self, name, code):
        command = python("releases.journal", name, str(self._ports[name]), self._addresses)
        self.processes[name] = await asyncio.create_subprocess_exec(
            *command, cwd=self._folder, env=environment(code), stdin=PIPE, stdout=PIPE
        )
        package = (await self.processes[name].stdout.readline()).decode()
        assert package.startswith(str(code or "")), "it must run the release's code"

    async def stop(self, name, *, kill=False):
        process = self.processes.pop(name)
        if kill:
            process.kill()
        process.stdin.close()
        await process.communicate()
        assert kill or process.returncode == 0

    async def ask_once(self, name, request):
        try:
            reader, writer = await asyncio.open_connection("127.0.0.1", self._ports[name])
            try:
                writer.write(json.dumps(request).encode() + b"\n")
                return json.loads(await reader.read())
            finally:
                writer.close()
        except (OSError, ValueError):
            return {"error": "NoAnswer"}

    async def ask(self, names, **request):
        """Ask the members in turn until one of them decides."""
        turns = cycle(names)
        while True:
            reply = await self.ask_once(next(turns), request)
            if reply.get("error") not in PASSING:
                return reply
            await asyncio.sleep(0.02)

    async def write(self, client, since):
        """Write lines, and repeat each on another member, as a client does that has lost its answer."""
        for seq in count(1):
            request = {"line": f"{client}/{seq}", "client": client, "seq": seq, "since": since}
            order = NAMES[seq % 3 :] + NAMES[: seq % 3]
            reply = await self.ask(order, **request)
            assert self.acknowledged.setdefault(reply["place"], request) is request
            assert await self.ask(order[::-1], **request) == reply
            if not self.is_loaded:
                return

    async def elect(self, name):
        while not (await self.ask(name))["leads"]:
            for other in self.processes.keys() - {name}:
                await self.ask_once(other, {"leader": name})

    async def restart_by_snapshot(self, name, code, *, leader, kill=False):
        """Restart a member once the leader's log no longer has what it lacks."""
        await self.elect(leader)
        await self.stop(name, kill=kill)
        at_stop = await self.ask(leader)
        for other in self.processes:
            while (await self.ask(other))["first_index"] < at_stop["applied"] + 40:  # noqa: ASYNC110
                await asyncio.sleep(0.1)
        await self.start(name, code)
        assert (await self.ask(name))["restored"] > len(at_stop["lines"])


@pytest.fixture
async def service(tmp_path, reserve_port):
    service = Service(tmp_path, reserve_port)
    yield service
    for name in list(service.processes):
        await service.stop(name, kill=True)


async def test_three_members_roll_under_load_and_exchange_snapshots_both_ways(service, code_of):
    old, new = code_of(RELEASES[-1]), None
    for name in NAMES:
        await service.start(name, old)
    since = (await service.ask(NAMES))["applied"]
    idle = {"line": "before", "client": "idle", "seq": 1, "since": since}
    first = await service.ask(NAMES, **idle)
    service.acknowledged[first["place"]] = idle

    async with asyncio.TaskGroup() as clients:
        for number in range(4):
            clients.create_task(service.write(f"till-{number}", since))
        await service.restart_by_snapshot("a", new, leader="b")
        await service.restart_by_snapshot("b", old, leader="a")
        await service.stop("a")
        await service.start("a", old)  # a roll back, on a snapshot that this version has written
        await service.restart_by_snapshot("a", new, leader="b", kill=True)
        await service.restart_by_snapshot("b", new, leader="c")
        await service.elect("c")
        await service.stop("c")
        await service.start("c", new)
        await service.ask("c")
        service.is_loaded = False

    last = {"line": "after", "client": "till-0", "seq": 1 << 32, "since": since}
    service.acknowledged[(await service.ask(NAMES, **last))["place"]] = last
    lines = [request["line"] for _, request in sorted(service.acknowledged.items())]
    for name in NAMES:
        assert await service.ask(name, **idle) == first, "a session that the last release has saved stays valid"
        assert await service.ask(name, **last | {"line": "another"}) == {"error": "IdempotencyKeyReused"}
        assert (await service.ask(name))["lines"] == lines


@pytest.mark.parametrize("earlier", ["a", "c", "bc"])
async def test_founders_of_both_versions_begin_together(service, code_of, earlier):
    for name in NAMES:
        await service.start(name, code_of(RELEASES[-1]) if name in earlier else None)

    for place, name in enumerate(NAMES):
        assert await service.ask(name, line=name, client=name, seq=1, since=1) == {"place": place}

"""An actor whose workflow is a function of the test."""

import asyncio
from dataclasses import dataclass, field

from orbit_lite import DurableList, actor, blocking, read_only, workflow
from orbit_lite.testing import MemoryCluster, MemoryNode
from tests.helpers.findings import findings_of


class Declined(Exception):
    def __init__(self, reason, cents=0):
        super().__init__(reason)
        self.cents = cents


@dataclass
class Balance:
    cents: int = 100


@actor("Account", errors=[Declined])
class Account:
    state: Balance

    async def add(self, cents: int, seconds: float = 0) -> Balance:
        self.state.cents += cents
        await asyncio.sleep(seconds)
        if self.state.cents < 0:
            raise Declined("too little", -cents)
        return self.state

    @read_only
    async def cents(self) -> int:
        return self.state.cents


@dataclass
class Notes:
    notes: list[str] = field(default_factory=list)


@actor("Job", errors=[Declined, AssertionError])
class Job:
    state: Notes
    log: DurableList[str]

    def __init__(self, scripts):
        self.scripts = scripts

    @workflow(keep="1d")
    async def flow(self, script: str, *args):
        return await self.scripts[script](self, *args)

    async def call(self, script: str):
        return await self.scripts[script](self)

    async def note(self, text: str) -> int:
        self.state.notes.append(text)
        return len(self.state.notes)

    @blocking
    def note_on_thread(self, text: str) -> None:
        self.state.notes.append(text)

    async def tell(self, name: str, value=True, run: str | None = None) -> None:
        self.context.signal(name, value, run=run)

    @read_only
    async def notes(self) -> list[str]:
        return self.state.notes


class Scripted:
    Account, Balance, Declined, Job, Notes = Account, Balance, Declined, Job, Notes

    def __init__(self, **options):
        super().__init__(actors=[Account], **options)
        self.scripts = {}
        self.register(Job, scripts=self.scripts)

    @property
    def job(self):
        return self.actor(Job, "1")

    def script(self, function):
        """Deploy a function as the workflow of its name."""
        self.scripts[function.__name__] = function
        return function.__name__

    async def start(self, function, *args, id=None):
        return await self.launch(self.job.flow, self.script(function), *args, id=id)

    async def run(self, function, *args):
        return await self.job.flow(self.script(function), *args)

    async def call(self, function):
        return await self.job.call(self.script(function))

    async def cents(self, name):
        return await self.actor(Account, name).cents()


class Node(Scripted, MemoryNode):
    async def deploy(self):
        """Restart as another program."""
        await self.restart(actors=[Job])


class ScriptedCluster(Scripted, MemoryCluster):
    pass


async def findings_for(node):
    """Return the problems that `actors check` finds with the node's scripts."""

    @actor("Job", errors=[Declined, AssertionError])
    class Checked(Job):
        def __init__(self):
            super().__init__(node.scripts)

    return [finding.problem for finding in await findings_of(node, [Account, Checked])]

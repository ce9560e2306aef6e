"""Small worlds of clusters that commit in two phases, in virtual time, with one fault after the other.

A world counts every step that leaves a trace outside a node's memory: a write to the log, a call of a resource, a
message. A plan says which fault comes at which step, so a test can try all of them.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
import json
import random
from collections import defaultdict
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, TypeVar

from orbit_lite.errors import (
    ConnectionLost,
    Executed,
    OrbitError,
    StorageError,
    TimeoutError,
    TransactionAborted,
    TransactionInDoubt,
)
from orbit_lite.model import AddressableReference, NodeId, TransactionMessage, TransactionOperation
from orbit_lite.testing.clock import run
from orbit_lite.transactions import TwoPhaseCommit
from orbit_lite.transactions.machine import DecisionMachine

T = TypeVar("T")
#: Seconds after which a repeated message arrives again: its transaction has ended long before.
LATE = 30.0


class Fault(enum.StrEnum):
    """What happens at a step. Crashes hit the node that makes it. A full disk fails all writes until it restarts."""

    CRASH_BEFORE = "crash before"
    CRASH_AFTER = "crash after"
    DIE_BEFORE = "die before"
    DIE_AFTER = "die after"
    LOSE = "lose the message"
    LOSE_ANSWER = "lose the answer"
    REPEAT = "deliver again, much later"
    DISK = "disk full"


CRASHES = frozenset({Fault.CRASH_BEFORE, Fault.CRASH_AFTER})
DEATHS = frozenset({Fault.DIE_BEFORE, Fault.DIE_AFTER})
MESSAGE_FAULTS = frozenset({Fault.LOSE, Fault.LOSE_ANSWER, Fault.REPEAT})


def faults_of(step: str) -> Iterator[Fault]:
    """Yield all that can happen at a step. Only `n1` has a node beside it that can take over."""
    yield from CRASHES
    if step.startswith("n1"):
        yield from DEATHS
    if " sends " in step:
        yield from MESSAGE_FAULTS
    if " writes " in step:
        yield Fault.DISK


@dataclass
class Bank:
    """A resource whose balance survives crashes."""

    node: Node
    balance: int = 0
    prepared: dict[str, int] = field(default_factory=dict)
    committed: list[str] = field(default_factory=list)
    refuses: bool = False

    async def prepare(self, transaction: str, operations: Sequence[TransactionOperation]) -> None:
        def work() -> None:
            if self.refuses:
                raise ValueError("no such account")
            self.prepared[transaction] = sum(int(str(operation.operation_data)) for operation in operations)

        await self.node.step("prepare", work)

    async def commit(self, transaction: str) -> None:
        def work() -> None:
            if transaction in self.prepared:
                self.balance += self.prepared.pop(transaction)
                self.committed.append(transaction)
            assert transaction in self.committed, "it was told to commit what it never prepared"

        await self.node.step("commit", work)

    async def abort(self, transaction: str) -> None:
        def work() -> None:
            assert transaction not in self.committed, "it was told to abort what it has committed"
            self.prepared.pop(transaction, None)

        await self.node.step("abort", work)


class Node:
    """A node with its driver, which a crash replaces. It implements TransactionLog and TransactionSender."""

    def __init__(self, world: World, name: str, machine: DecisionMachine, *, leads: bool = True) -> None:
        self.node_id = NodeId(name)
        self.machine = machine
        self.bank = Bank(self)
        self.leads = leads
        self.pause = 0.001  # seconds that a step takes
        self.log_error: OrbitError | None = None
        self.is_up = False
        self.is_cut_off = False
        self._world = world

    def start(self) -> None:
        self.driver = TwoPhaseCommit(self.node_id, self, self.machine, self, is_alive=self._world.is_alive)
        self.driver.add(self.node_id.key.upper(), self.bank)
        self.is_up = True
        self.log_error = None
        self.driver.start()

    async def step(self, what: str, work: Callable[[], T]) -> T:
        """Make a step of this node, with the fault that the plan has for it."""
        fault = self._world.next_fault(f"{self.node_id.key} {what}")
        life = self.driver
        await asyncio.sleep(self.pause)
        if fault in (Fault.CRASH_BEFORE, Fault.DIE_BEFORE):
            await self.crash(for_good=fault is Fault.DIE_BEFORE)
        if fault is Fault.DISK:
            self.log_error = StorageError("no space left on device")
            self._world.spawn(self._restart())
        if not self.is_up or life is not self.driver:
            await asyncio.Event().wait()
        result = work()
        if fault in (Fault.CRASH_AFTER, Fault.DIE_AFTER):
            await self.crash(for_good=fault is Fault.DIE_AFTER)
        return result

    async def crash(self, *, for_good: bool = False) -> None:
        """End all work at once. Unless it dies for good, the node is back after three seconds."""
        self.is_up = False
        self._world.spawn(self._revive(self.driver, for_good=for_good))
        await asyncio.Event().wait()

    async def _restart(self) -> None:
        await asyncio.sleep(5.0)
        self.is_up = False
        await self._revive(self.driver, for_good=False)

    async def _revive(self, driver: TwoPhaseCommit, *, for_good: bool) -> None:
        await driver.close()
        if not for_good:
            await asyncio.sleep(3.0)
            self.start()

    # ------------------------------------------------------------ the log

    async def propose(self, machine: str, data: bytes) -> bytes:
        def apply() -> bytes:
            if self.log_error is not None:
                raise self.log_error
            return self.machine.apply(0, data)

        return await self.step(f"writes {json.loads(data)[0]}", apply)

    async def read(self) -> None:
        await asyncio.sleep(0.001)

    def is_leader(self) -> bool:
        return self.leads and self.is_up

    # ------------------------------------------------------------ messages

    async def send_message(
        self, target: AddressableReference, message: TransactionMessage, *, node: NodeId | None = None
    ) -> None:
        receiver = self._world.nodes[node.key if node else target.addressable_type.lower()]
        fault = self._world.next_fault(f"{self.node_id.key} sends {message.kind} to {receiver.node_id.key}")

        async def deliver(delay: float) -> None:
            await asyncio.sleep(delay)
            if not receiver.is_up or receiver.is_cut_off or self.is_cut_off:
                raise ConnectionLost(f"{receiver.node_id} is away", executed=Executed.NO)
            work = asyncio.ensure_future(receiver.driver.handle(target, message, sender=self.node_id))
            work.add_done_callback(lambda _: work.cancelled() or work.exception())  # its sender may have crashed
            await asyncio.wait([work], timeout=30.0)
            if not work.done():
                work.cancel()
                raise TimeoutError(f"{receiver.node_id} did not answer in time")
            if work.cancelled():
                raise ConnectionLost(f"{receiver.node_id} failed")
            work.result()

        if fault in (Fault.CRASH_BEFORE, Fault.DIE_BEFORE):
            await self.crash(for_good=fault is Fault.DIE_BEFORE)
        if fault is Fault.LOSE:
            raise ConnectionLost("the message was lost")
        if fault is Fault.REPEAT:
            for delay in (0.002, LATE):
                self._world.spawn(_ignore(deliver(delay)))
        await deliver(0.001)
        if fault in (Fault.CRASH_AFTER, Fault.DIE_AFTER):
            await self.crash(for_good=fault is Fault.DIE_AFTER)
        if fault is Fault.LOSE_ANSWER:
            raise ConnectionLost("the answer was lost")


async def _ignore(work: Awaitable[None]) -> None:
    with contextlib.suppress(OrbitError):
        await work


class World:
    """A coordinator `n1` with a second node `n2`, and three clusters `a`, `b` and `c` that take part.

    plan: the faults, each at the number of a step, or at the first step that is described so; those that cannot happen
    there are left out. memory: how many finished
    transactions and participants each cluster remembers. steps: what was done, in order.
    """

    faults = Fault

    def __init__(self, plan: Mapping[int | str, str] | None = None, *, memory: int = 1000) -> None:
        self.plan = {step: Fault(fault) for step, fault in (plan or {}).items()}
        self._has_late_messages = Fault.REPEAT in self.plan.values()
        self.steps: list[str] = []
        decisions = DecisionMachine(max_finished=memory)
        self.nodes = {name: Node(self, name, DecisionMachine(max_finished=memory)) for name in "abc"}
        self.nodes["n1"] = Node(self, "n1", decisions, leads=False)
        self.nodes["n2"] = Node(self, "n2", decisions)
        self.participants = [self.nodes[name] for name in "abc"]
        self.outcome = "unknown"
        self.suspects: set[str] = set()  # nodes that others take for dead
        self._begun: defaultdict[str, asyncio.Event] = defaultdict(asyncio.Event)
        self._tasks: set[asyncio.Task[None]] = set()

    def next_fault(self, step: str) -> Fault | None:
        self.steps.append(step)
        self._begun[step].set()
        fault = self.plan.get(len(self.steps) - 1) or self.plan.pop(step, None)
        return next((possible for possible in faults_of(step) if possible is fault), None)

    def is_alive(self, node_id: NodeId) -> bool:
        return self.nodes[node_id.key].is_up and node_id.key not in self.suspects

    async def pause(self, seconds: float) -> None:
        """Let time pass."""
        await asyncio.sleep(seconds)

    async def until(self, step: str) -> None:
        """Return when a step that is described so has begun."""
        await self._begun[step].wait()

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def commit(self, amount: int = 5) -> str:
        """Let `n1` add the amount to the balance of each participant. Return what its caller learns."""
        operations = [
            TransactionOperation("1", AddressableReference.of(name, "x"), "add", amount) for name in ("A", "B", "C")
        ]
        commit = asyncio.ensure_future(self.nodes["n1"].driver.commit(operations, timeout=10.0))
        try:
            await commit
        except TransactionAborted:
            self.outcome = "aborted"
        except TransactionInDoubt:
            self.outcome = "in doubt"
        else:
            self.outcome = "committed"
        return self.outcome

    @property
    def is_settled(self) -> bool:
        """Whether nothing waits for an end anywhere."""
        return not any(
            node.machine.begun or node.machine.held or node.bank.prepared
            for node in self.nodes.values()
            if node.is_up or node in self.participants
        )

    async def settle(self) -> None:
        """Return when every transaction has ended everywhere, and late messages have arrived."""
        for pause in (0.0, 2 * LATE) if self._has_late_messages else (0.0,):
            await asyncio.sleep(pause)
            for _ in range(150):
                if self.is_settled:
                    break
                await asyncio.sleep(2.0)
            else:
                raise AssertionError(f"unfinished: {[(n.node_id.key, n.machine) for n in self.nodes.values()]}")

    def check(self) -> None:
        """Check that all participants have the same outcome, and that the caller knew no other."""
        balances = [node.bank.balance for node in self.participants]
        commits = [len(node.bank.committed) for node in self.participants]
        assert balances in ([0, 0, 0], [5, 5, 5]), balances
        assert commits in ([0, 0, 0], [1, 1, 1]), commits
        if self.outcome in ("committed", "aborted"):
            assert (self.outcome == "committed") is (balances == [5, 5, 5]), (self.outcome, balances)

    def run(self, story: Callable[[World], Coroutine[Any, Any, None]] | None = None) -> World:
        """Play a story, by default one transaction, to the end of all its consequences, and check them."""

        async def play() -> None:
            for node in self.nodes.values():
                node.start()
            if story is None:
                await self.commit()
            else:
                await story(self)
            await self.settle()
            for node in self.nodes.values():
                await node.driver.close()

        random.seed(0)  # pauses vary by chance
        run(play())
        self.check()
        return self


def single_faults(*, memory: int = 1000) -> Iterator[tuple[int, Fault]]:
    """Yield each fault that one undisturbed transaction can meet, with its step."""
    for number, step in enumerate(World(memory=memory).run().steps):
        for fault in faults_of(step):
            yield number, fault


def balances(world: World) -> list[int]:
    return [node.bank.balance for node in world.participants]

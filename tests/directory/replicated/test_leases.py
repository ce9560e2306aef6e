"""Leases on heartbeats: the rules, and the directory over real consensus in virtual time."""

from __future__ import annotations

import asyncio
import contextlib
import math
import random
from collections.abc import AsyncIterator
from dataclasses import replace
from functools import partial
from itertools import count
from typing import Any

import pytest

from orbit_lite.directory.replicated import leases
from orbit_lite.directory.replicated.commands import Register, decode_reply, encode_command
from orbit_lite.directory.replicated.directory import ReplicatedDirectory
from orbit_lite.directory.replicated.leases import Answer, Pace, Renew, Support, Witness
from orbit_lite.directory.replicated.machine import DirectoryMachine
from orbit_lite.directory.replicated.registration import Registration
from orbit_lite.directory.stuck import HOLD
from orbit_lite.errors import ConnectError, OrbitError, Status
from orbit_lite.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo
from orbit_lite.raft import RaftConsensus
from orbit_lite.storage import MemoryLogStore
from orbit_lite.testing.clock import VirtualTimeLoop, virtual_time
from orbit_lite.testing.network import MemoryNetwork
from tests.helpers.waiting import until

A, B, C = NAMES = tuple(NodeId(name) for name in "abc")
VOTERS = frozenset(NAMES)
ACTORS = tuple(AddressableReference.of("Account", number) for number in range(24))
FAILOVER, LEASE = 2.0, 15.0


def info(name: NodeId) -> NodeInfo:
    return NodeInfo(name, f"http://{name.key}:1", 1, NodeCapabilities(("Account",)))


LIFE = Register(leases.with_length(info(A), FAILOVER), 7, 2, 30_000)


# ---------------------------------------------------------------- the rules


def test_support_counts_from_the_oldest_question_that_a_majority_of_the_same_voters_answered() -> None:
    support = Support()
    assert not support.take(A, 5.0, Answer(0.0, VOTERS))
    assert not support.take(B, 6.0, Answer(None, VOTERS))
    assert not support.take(B, 6.0, Answer(0.0, VOTERS | {NodeId("d")}))
    assert support.take(C, 4.0, Answer(0.0, VOTERS))
    assert support.since == 4.0


def test_a_voter_reports_a_nodes_silence_only_once_it_refuses_to_renew_its_lease() -> None:
    witness, suspected = Witness(100.0), leases.suspicion(LIFE)
    question = leases.Testify(A, 7, suspected.revision)
    assert witness.testify(question, suspected, 101.0) == 1.0  # it may have supported the life before its start
    assert witness.renew(Renew(A, 7), LIFE, 102.0, is_current=False) is None
    assert witness.renew(Renew(A, 7), LIFE, 103.0, is_current=True) is not None
    assert witness.testify(question, LIFE, 110.0) is None
    assert witness.renew(Renew(A, 7), suspected, 111.0, is_current=True) is None
    assert witness.renew(Renew(A, 8), suspected, 111.0, is_current=True) is not None
    assert witness.testify(question, suspected, 112.0) == 9.0
    assert witness.testify(leases.Testify(A, 7, suspected.revision + 2), suspected, 112.0) is None
    assert witness.renew(Renew(A, 6), LIFE, 113.0, is_current=True) is None


def test_a_witness_that_forgets_a_life_never_overstates_its_silence() -> None:
    witness = Witness(0.0)
    for later in range(10):
        witness.renew(Renew(A, LIFE.incarnation + later), None, 100.0 + later, is_current=True)
    assert witness.silence(LIFE, 110.0) <= 10.0
    witness.renew(Renew(A, LIFE.incarnation), None, 200.0, is_current=True)
    witness.forget(A)
    assert witness.silence(LIFE, 201.0) <= 1.0


@pytest.mark.parametrize(
    ("second", "settled", "is_over"),
    [
        (Answer(2.5, VOTERS), 2.0, True),
        (Answer(2.4, VOTERS), 2.0, False),
        (Answer(None, VOTERS), 2.0, False),
        (Answer(2.5, VOTERS - {A}), 2.0, False),
        (Answer(2.5, VOTERS), 1.9, False),
    ],
)
def test_a_lease_is_over_when_a_majority_of_settled_voters_says_so(
    second: Answer, settled: float, is_over: bool
) -> None:
    answers = {B: Answer(9.0, VOTERS), C: second}
    assert leases.is_over(2.0, answers, took=0.5, voters=VOTERS, settled=settled) is is_over


def test_the_log_refuses_an_expiry_after_the_node_has_contradicted_the_suspicion() -> None:
    machine, suspected = DirectoryMachine(), leases.suspicion(LIFE)
    again = Register(LIFE.info, 7, 4, 30_000)
    for index, entry in enumerate((LIFE, suspected, again, leases.expiry(suspected), suspected), 1):
        machine.apply(index, encode_command(entry))
    assert machine.nodes[A].register == again


def test_the_lease_grows_with_delays_and_shrinks_when_they_are_forgotten() -> None:
    pace = Pace(2.0, 8.0, 0.2)
    pace.note(0.5, 0.0)
    pace.note(60.0, 1.0)  # an outage
    assert pace.length(1.0) == 2.0
    pace.note(1.4, 2.0)
    assert 3.0 < pace.length(200.0) < 4.0
    assert (pace.length(299.0) > 3.0, pace.certain(299.0)) == (True, pytest.approx(1.6))
    assert pace.length(400.0) == 2.0


# ---------------------------------------------------------------- a cluster


class Town:
    """Three nodes. lost: those that lost a lease. old: those that know no heartbeats. delay: of each heartbeat."""

    def __init__(self) -> None:
        self.network = MemoryNetwork()
        self.stores = {name: MemoryLogStore() for name in NAMES}
        self.consensus: dict[NodeId, RaftConsensus] = {}
        self.directories: dict[NodeId, ReplicatedDirectory] = {}
        self.homes: dict[AddressableReference, NodeId] = {}
        self.lost: list[NodeId] = []
        self.old: set[NodeId] = set()
        self.cut: set[tuple[NodeId, NodeId]] = set()
        self.delay = 0.001
        self.starts = 0

    async def ask(self, asker: NodeId, witness: NodeId, request: Renew) -> Answer:
        await asyncio.sleep(self.delay)
        if witness not in self.directories or (asker, witness) in self.cut:
            raise ConnectError("no way")
        if witness in self.old:
            raise OrbitError("no such service", code=Status.UNIMPLEMENTED)
        return self.directories[witness]._witness(request)

    async def start(self, name: NodeId, voters=NAMES) -> None:
        machine = DirectoryMachine()
        node = self.consensus[name] = RaftConsensus(
            name, voters, store=self.stores[name], machines={"directory": machine}, join=name not in voters
        )
        self.network.cut = {pair for pair in self.network.cut if name not in pair}
        await self.network.start(node)
        self.starts += 1
        directory = self.directories[name] = ReplicatedDirectory(
            node,
            machine,
            info(name),
            incarnation=self.starts << 10,
            grace=0.2,
            witnesses=None if name in self.old else partial(self.ask, name),
        )
        directory.on_lease_lost = lambda _: self.lost.append(name)
        await directory.start()

    async def kill(self, name: NodeId) -> None:
        self.network.cut |= {pair for other in NAMES for pair in ((name, other), (other, name))}
        await self.directories.pop(name).stop(timeout=0.0)
        await self.network.stop(self.consensus.pop(name))

    def node(self, *, leads: bool) -> NodeId:
        return next(name for name, node in self.consensus.items() if node.is_leader() is leads)

    def actors_of(self, name: NodeId) -> list[AddressableReference]:
        return [actor for actor, home in self.homes.items() if home == name]

    async def moved(self, actor: AddressableReference) -> float:
        """Return the seconds until another node runs the actor."""
        now, home = asyncio.get_running_loop().time, self.homes[actor]
        began = now()
        while True:
            others = [directory for name, directory in self.directories.items() if name != home]
            if any(directory.epoch_of(actor) for directory in others):
                assert home not in self.directories or self.directories[home].epoch_of(actor) is None
                return now() - began
            assert now() - began < 4 * LEASE
            with contextlib.suppress(OrbitError):
                await others[0].resolve_addressable(actor)
            await asyncio.sleep(0.02)


@contextlib.asynccontextmanager
async def running(*old: NodeId, seed: int = 0) -> AsyncIterator[Town]:
    random.seed(seed)
    town = Town()
    town.old = set(old)
    try:
        for name in NAMES:
            await town.start(name)
        await asyncio.sleep(6.0)
        town.homes = {actor: await town.directories[A].resolve_addressable(actor) for actor in ACTORS}
        await asyncio.sleep(0.5)
        yield town
    finally:
        for name in list(town.directories):
            await town.kill(name)


@pytest.mark.parametrize("leads", [False, True])
@virtual_time
async def test_a_dead_nodes_actors_move_after_one_lease_and_nobody_else_loses_theirs(leads: bool) -> None:
    async with running() as town:
        await town.kill(victim := town.node(leads=leads))
        assert await town.moved(town.actors_of(victim)[0]) < FAILOVER + 0.3
        await asyncio.sleep(3 * LEASE)
        assert not town.lost
        assert all(victim not in directory.machine.nodes for directory in town.directories.values())


@virtual_time
async def test_leases_outlast_a_long_election_and_a_stalled_disk() -> None:
    async with running() as town:
        town.network.cut = {(one, other) for one in NAMES for other in NAMES}
        await asyncio.sleep(8.0)
        town.network.cut = set()
        await asyncio.sleep(10.0)
        loop = asyncio.get_running_loop()
        assert isinstance(loop, VirtualTimeLoop)
        loop.work_time = 1.5
        await asyncio.sleep(30.0)
        loop.work_time = 0.0
        assert not town.lost


@virtual_time
async def test_an_idle_cluster_hardly_writes_and_shows_no_tags() -> None:
    async with running() as town:
        before = town.consensus[A].applied_index
        await asyncio.sleep(60.0)
        assert town.consensus[A].applied_index - before <= 18
        assert [view.node for view in town.directories[A].members()] == [info(name) for name in NAMES]


@virtual_time
async def test_a_node_that_gets_no_entries_gives_way_although_its_heartbeats_arrive() -> None:
    async with running() as town:
        victim = town.node(leads=False)
        town.network.cut = {(other, victim) for other in NAMES}
        assert await town.moved(town.actors_of(victim)[0]) < 5.0
        town.network.cut = set()
        await asyncio.sleep(LEASE)
        assert town.lost == [victim]
        assert town.directories[victim].has_lease


@pytest.mark.parametrize("phase", [0.0, 0.1, 0.2, 0.3])  # of the heartbeats
@virtual_time
async def test_a_leader_that_receives_nothing_registers_no_new_life(phase: float) -> None:
    async with running() as town:
        victim, carry = town.node(leads=True), town.network.carry

        async def carry_outward(source, target, ask):
            answer = None if target == victim else await carry(source, target, ask)
            return await asyncio.Future() if victim in (source, target) else answer

        await asyncio.sleep(phase)
        town.network.carry = carry_outward
        town.cut = {(one, other) for one in NAMES for other in NAMES if victim in (one, other)}
        assert await town.moved(town.actors_of(victim)[0]) < 6.0


@virtual_time
async def test_a_node_whose_answers_stop_after_it_has_caught_up_registers_no_new_life() -> None:
    machine, indexes, gets_answers = DirectoryMachine(), count(1), True

    async def ask(command, timeout=None):
        reply = machine.apply(next(indexes), encode_command(command))
        if not gets_answers:
            raise ConnectError("no answer")
        return decode_reply(reply)

    registration = Registration(ask, machine, None, incarnation=7, lease_duration=LEASE, request_timeout=1.0, grace=0.1)
    registration.want(FAILOVER)
    await registration.set(info(A))
    await asyncio.sleep(2 * LEASE)

    gets_answers = False
    with pytest.raises(ConnectError):
        await registration.set(info(A))
    assert machine.nodes[A].incarnation == 7

    gets_answers = True
    await registration.set(info(A))
    assert machine.nodes[A].incarnation == 8


@virtual_time
async def test_a_node_contradicts_a_wrong_suspicion_and_keeps_its_actors() -> None:
    async with running() as town:
        victim, leader = town.node(leads=False), town.node(leads=True)
        town.cut = {(victim, leader)}
        await asyncio.sleep(3 * FAILOVER)
        assert not town.lost
        assert all(town.directories[victim].epoch_of(actor) for actor in town.actors_of(victim))


@pytest.mark.slow
@virtual_time
async def test_delays_that_grow_cost_no_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leases, "_MEMORY", 20.0)
    async with running() as town:
        for town.delay in (0.4, 0.7, 1.0, 1.5, 2.0):
            await asyncio.sleep(6.0)
        town.delay = 0.001
        await asyncio.sleep(25.0)
        assert not town.lost
        assert {leases.length_of(record.register) for record in town.directories[A].machine.nodes.values()} == {2.0}


@pytest.mark.parametrize("phase", [0.0, 0.1, 0.2, 0.3])  # of the heartbeats
@virtual_time
async def test_distant_learners_become_voters_and_nobody_loses_a_lease(phase: float) -> None:
    town = Town()
    ask, carry, connected = town.ask, town.network.carry, set()

    async def carry_far(*message):
        await asyncio.sleep(2 * town.delay)
        return await carry(*message)

    async def ask_from_afar(asker, witness, request):
        if (asker, witness) not in connected:
            await asyncio.sleep(0.8)  # the handshakes of TCP, TLS and HTTP/2
            connected.add((asker, witness))
        answer = await ask(asker, witness, request)
        await asyncio.sleep(town.delay)
        return answer

    town.ask, town.network.carry, town.delay = ask_from_afar, carry_far, 0.1
    await town.start(A, (A,))
    await asyncio.sleep(3.0)
    for name in B, C:
        await town.start(name, ())
        await town.consensus[A].add_node(name, learner=True)
    await asyncio.sleep(10.0 + phase)
    for name in B, C:
        await town.consensus[A].promote(name)
        await asyncio.sleep(2.0)
    lost = list(town.lost)
    for name in NAMES:
        await town.kill(name)
    assert not lost


@virtual_time
async def test_an_upgrade_and_a_roll_back_cost_no_lease_and_the_lease_in_the_log_counts_between() -> None:
    def lengths() -> set[float]:
        return {leases.length_of(record.register) for record in town.directories[A].machine.nodes.values()}

    async with running(C) as town:
        for town.old, length in ((set(), FAILOVER), ({C}, math.inf)):
            await town.kill(C)
            await town.start(C)
            await asyncio.sleep(5.0)
            assert lengths() == {length}
            promise = town.directories[A].lease_ends  # for shards
            assert promise <= town.directories[A]._registration.promised < asyncio.get_running_loop().time() + FAILOVER
        await town.kill(B)
        assert LEASE * 2 / 3 < await town.moved(town.actors_of(B)[0]) < LEASE + 8.0
        assert not town.lost


@pytest.mark.slow
@pytest.mark.parametrize("has_heartbeats", [True, False])
@pytest.mark.parametrize("leads", [False, True])
@virtual_time
async def test_a_stuck_node_holds_the_actors_that_it_reports_and_no_others(leads: bool, has_heartbeats: bool) -> None:
    async with running() as town:
        if not has_heartbeats:  # so each node has only the lease in the log, as in its first moments
            town.old = set(NAMES)
            await asyncio.sleep(2.0)
        victim = town.node(leads=leads)
        stuck, other = town.actors_of(victim)[:2]

        async def report() -> None:
            while True:
                for directory in town.directories.values():
                    directory._note_stuck(victim, [stuck])
                await asyncio.sleep(0.5)

        ends, now = town.directories[victim]._registration.lease.ends, asyncio.get_running_loop().time
        await town.kill(victim)
        reporting, moving = asyncio.create_task(report()), asyncio.create_task(town.moved(stuck))
        assert await town.moved(other) < (FAILOVER + 0.3 if has_heartbeats else LEASE + 2.0)
        assert now() > ends
        await town.consensus[town.node(leads=True)].transfer_leadership()
        await asyncio.sleep(3 * LEASE)
        assert not moving.done()
        reporting.cancel()
        async with asyncio.timeout(HOLD + 1.0):
            await moving


@virtual_time
async def test_a_second_leaders_late_verdict_frees_no_actor_that_blocks_its_node() -> None:
    async with running() as town:
        await town.kill(victim := town.node(leads=False))
        stuck, late = town.actors_of(victim)[0], town.directories[town.node(leads=False)]
        suspected = leases.suspicion(late.machine.nodes[victim].register)
        while not leases.is_expiry(late.machine.nodes[victim].register):
            for directory in town.directories.values():
                directory._note_stuck(victim, [stuck])
            await asyncio.sleep(0.1)
        held = leases.held_by(late.machine.nodes[victim].register)
        assert len(held) == 1
        await late._heartbeats._expire(suspected, FAILOVER)  # as a former leader does whose witnesses answer only now
        assert leases.held_by(late.machine.nodes[victim].register) == held


@virtual_time
async def test_what_was_asked_of_a_frozen_leader_goes_to_the_next_one(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running() as town:
        leader, asker = town.node(leads=True), town.directories[town.node(leads=False)]
        carry = town.network.carry

        async def frozen(source: NodeId, target: NodeId, ask: Any) -> Any:
            return await (asyncio.Event().wait() if leader in (source, target) else carry(source, target, ask))

        monkeypatch.setattr(town.network, "carry", frozen)
        async with asyncio.timeout(5.0):
            new = AddressableReference.of("Account", "new")
            _, home = await asyncio.gather(asker.refresh(), asker.resolve_addressable(new))
        assert asker.known_home(new) == home


@virtual_time
async def test_a_node_takes_no_lease_that_is_shorter_than_its_promise_to_shards() -> None:
    async with running(C) as town:
        promised = town.directories[A]._registration.promised = asyncio.get_running_loop().time() + 10.0
        town.old = set()
        await town.kill(C)
        await town.start(C)
        await until(
            lambda: leases.length_of(town.directories[B].machine.nodes[A].register) != math.inf, every=0.05, within=None
        )
        assert promised - FAILOVER < asyncio.get_running_loop().time() < promised


@virtual_time
async def test_witnesses_count_from_a_registration_since_shards_may_not_hear_of_its_length() -> None:
    async with running() as town:
        victim = town.node(leads=False)
        town.cut = {(victim, other) for other in NAMES}
        await asyncio.sleep(FAILOVER / 2)
        await town.directories[victim].set_self(replace(info(victim), port=2))
        await town.kill(victim)
        assert await town.moved(town.actors_of(victim)[0]) > FAILOVER - 0.1


@pytest.mark.parametrize("voters", [(A,), (A, B)])
@pytest.mark.parametrize("is_paused", [False, True])
@virtual_time
async def test_only_a_lone_node_keeps_its_lease_however_late_it_renews(voters, is_paused):
    town = Town()
    for name in voters:
        await town.start(name, voters)
    await asyncio.sleep(6.0)
    directory = town.directories[home := await town.directories[A].resolve_addressable(ACTORS[0])]
    await asyncio.sleep(0.5)
    assert (epoch := directory.epoch_of(ACTORS[0]))
    if is_paused:
        asyncio.get_running_loop()._now += 3 * LEASE
    else:
        async with directory._registration._registering:
            await asyncio.sleep(3 * LEASE)
    for seconds in 0, 2 * LEASE:
        await asyncio.sleep(seconds)
        assert directory.epoch_of(ACTORS[0]) == (epoch if len(voters) == 1 else None)
    assert (home in town.lost) == (len(voters) > 1)
    for name in voters:
        await town.kill(name)

"""How nodes are let in and found again, over loopback."""

from __future__ import annotations

import asyncio
import dataclasses
import random
import socket
from contextlib import AsyncExitStack

import pytest

from orbit_lite.errors import ClusterError, ConfigurationError, OrbitError
from orbit_lite.model import NodeId
from orbit_lite.raft import (
    ChangeRefused,
    ClusterMismatch,
    MachineMissing,
    NotLeader,
    RaftConfig,
    RaftConsensus,
    WipedNode,
)
from orbit_lite.raft.trust import store_name
from orbit_lite.rpc import Endpoint
from orbit_lite.services import GrpcRaftTransport, start_raft_server
from orbit_lite.services.raft import admission as raft_admission
from orbit_lite.services.raft.admission import AdmissionService, Claim, JoinHandler, Verdict, ask_to_join
from orbit_lite.services.raft.links import who_is_at
from orbit_lite.storage import MemoryLogStore
from relay import Relay
from tests.helpers.machines import EchoingLedger
from tests.helpers.waiting import until

pytestmark = pytest.mark.usefixtures("idle_time")

CONFIG = RaftConfig(election_timeout_min=0.2, election_timeout_max=0.4, heartbeat_interval=0.03)
NOWHERE = "http://127.0.0.1:1"


class Store(MemoryLogStore):
    """A store that tells its lives apart."""

    life = "1-a"


class Node:
    """A node that serves at `url`; `claim` is what it says when it asks to join."""

    def __init__(self, name: str, stack: AsyncExitStack, **options: object) -> None:
        self.node_id = NodeId(name)
        founders = [] if options.get("join") else [self.node_id]
        store = Store(f"store of {name}")
        self.consensus = RaftConsensus(self.node_id, founders, CONFIG, store=store, **options)  # type: ignore[arg-type]
        self.transport = GrpcRaftTransport(self.node_id, {})
        self.admission = JoinHandler(self.consensus, self.transport)
        self._stack = stack
        self.url = ""

    async def start(self) -> Node:
        self.url = await self.listen()
        self._stack.push_async_callback(self.transport.close)
        self._stack.push_async_callback(self.consensus.stop)
        await self.consensus.start(self.transport)
        return self

    async def listen(self) -> str:
        """Serve at a further address, too."""
        services = [AdmissionService(self.admission)]
        server = await start_raft_server(self.consensus, "127.0.0.1:0", services=services)
        await self._stack.enter_async_context(server)
        return f"http://{server.address}"

    @property
    def claim(self) -> Claim:
        store = self.consensus.store
        name = store_name(store.store_id, store.life)
        return Claim(self.consensus.cluster_id, self.node_id, name, self.consensus.founding, False, self.url)

    def address_of(self, node: Node) -> str | None:
        """Return the other node's address in this node's configuration; None if it is not a member."""
        member = self.consensus.core.configuration.member(node.node_id)
        return None if member is None else member.address


async def join(contact: Node, claim: Claim) -> Verdict:
    return await ask_to_join(contact.transport.pool, contact.url, claim)


@pytest.fixture
async def leader(stack: AsyncExitStack) -> Node:
    node = await Node("leader", stack).start()
    await node.consensus.read()
    return node


@pytest.fixture
async def newcomer(stack: AsyncExitStack, leader: Node) -> Node:
    node = await Node("newcomer", stack, join=True).start()
    node.consensus.peers.believe(await who_is_at(leader.transport.pool, leader.url))
    return node


async def test_a_newcomer_becomes_a_learner_at_its_address(leader: Node, newcomer: Node) -> None:
    verdict = await join(leader, newcomer.claim)
    assert verdict.is_settled
    assert leader.consensus.core.configuration.learners == {newcomer.node_id}
    assert leader.address_of(newcomer) == newcomer.url
    assert (await join(leader, newcomer.claim)).is_settled, "asking again is no mistake"


async def test_a_host_that_names_silent_addresses_keeps_no_other_from_joining(leader: Node, newcomer: Node) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        claim = dataclasses.replace(newcomer.claim, address=f"http://127.0.0.1:{silent.getsockname()[1]}")
        names = [newcomer.node_id, *(NodeId(f"n{number}") for number in range(20))]
        attack = [leader.admission.join(dataclasses.replace(claim, node_id=name), host="another") for name in names]
        attacking = asyncio.gather(*attack)
        await asyncio.sleep(0)
        assert (await join(leader, newcomer.claim)).is_settled
        attacking.cancel()
        await asyncio.gather(attacking, return_exceptions=True)


async def test_a_member_that_has_moved_is_found_at_its_new_address(leader: Node, newcomer: Node) -> None:
    await join(leader, newcomer.claim)
    newcomer.url = await newcomer.listen()
    assert (await join(leader, newcomer.claim)).is_settled
    assert leader.address_of(newcomer) == newcomer.url
    await leader.consensus.read()  # takes both
    assert leader.transport.addresses()[newcomer.node_id] == newcomer.url


async def test_a_request_is_not_settled_by_an_entry_that_may_still_be_lost(
    leader: Node, newcomer: Node, stack: AsyncExitStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    third = await Node("third", stack, join=True).start()
    await leader.admission.add(newcomer.node_id, newcomer.url)
    await newcomer.consensus.stop()  # the leader has no majority now
    monkeypatch.setattr(raft_admission, "_STEP", 0.01)
    assert [(await leader.admission.join(third.claim)).is_settled for _ in range(2)] == [False, False]


async def test_a_follower_names_the_leader(leader: Node, newcomer: Node, stack: AsyncExitStack) -> None:
    await leader.consensus.move_node(leader.node_id, leader.url)
    await join(leader, newcomer.claim)
    await newcomer.consensus.read()
    third = await Node("third", stack, join=True).start()
    verdict = await join(newcomer, third.claim)
    assert (verdict.is_settled, verdict.leader, verdict.leader_address) == (False, leader.node_id, leader.url)


async def test_a_leader_hears_from_others_whether_they_reach_it(leader: Node, newcomer: Node) -> None:
    await leader.consensus.move_node(leader.node_id, leader.url)
    await join(leader, newcomer.claim)
    await newcomer.consensus.read()
    assert (await join(newcomer, leader.claim)).is_settled
    unreached = await join(newcomer, dataclasses.replace(leader.claim, address=NOWHERE))
    assert not unreached.is_settled
    assert "cannot reach (default:leader)" in unreached.waits


async def test_without_a_leader_a_member_that_has_moved_is_noted_for_the_election(leader: Node, newcomer: Node) -> None:
    await join(leader, newcomer.claim)
    for node in (newcomer, leader):
        core = node.consensus.core
        core.become_follower(core.term, None)
        core.next_deadline += 60  # and there is no election
    former, newcomer.url = newcomer.url, await newcomer.listen()
    verdict = await join(leader, newcomer.claim)
    assert "knows of no leader" in verdict.waits
    assert leader.transport.addresses()[newcomer.node_id] == newcomer.url
    assert leader.address_of(newcomer) == former


async def test_a_node_that_does_not_answer_at_its_address_is_not_added(leader: Node, newcomer: Node) -> None:
    verdict = await join(leader, dataclasses.replace(newcomer.claim, address=NOWHERE))
    assert not verdict.is_settled
    assert "cannot reach (default:newcomer) at http://127.0.0.1:1, see --advertise" in verdict.waits
    with pytest.raises(ClusterMismatch, match=r"newcomer\) answers at .* not \(default:phantom\)"):
        await leader.admission.join(dataclasses.replace(newcomer.claim, node_id=NodeId("phantom")))
    assert leader.consensus.get_cluster_nodes() == [leader.node_id]


async def test_a_member_is_not_moved_while_a_copy_of_it_runs(
    leader: Node, newcomer: Node, stack: AsyncExitStack
) -> None:
    await join(leader, newcomer.claim)
    copy = Node("newcomer", stack, join=True)
    copy.consensus.store.life = "2-b"  # type: ignore[misc]
    await copy.start()
    verdict = await join(leader, copy.claim)
    assert f"still runs at {newcomer.url}, with a copy of the same store" in verdict.waits
    assert leader.address_of(newcomer) == newcomer.url


@pytest.mark.parametrize(
    ("changes", "refusal", "reason"),
    [
        ({"cluster_id": "another"}, ClusterMismatch, "this is cluster 'default', not 'another'"),
        ({"founding": "another"}, ClusterMismatch, "founded apart"),
        ({"node_id": NodeId("leader")}, ClusterMismatch, "choose another --node-id"),
        ({"was_member": True}, ClusterMismatch, "was removed .* with an empty data directory"),
    ],
    ids=["cluster", "founding", "name", "removed"],
)
async def test_a_node_that_can_never_join_learns_why(
    leader: Node, newcomer: Node, changes: dict[str, object], refusal: type[ClusterError], reason: str
) -> None:
    with pytest.raises(refusal, match=reason):
        await join(leader, dataclasses.replace(newcomer.claim, **changes))  # type: ignore[arg-type]


async def test_a_member_that_lost_its_store_does_not_come_back_as_it_is(leader: Node, newcomer: Node) -> None:
    await join(leader, newcomer.claim)
    with pytest.raises(WipedNode, match="remove it from the cluster"):
        await join(leader, dataclasses.replace(newcomer.claim, store="a new store"))


async def test_a_node_without_a_cluster_lets_nobody_in(newcomer: Node, stack: AsyncExitStack) -> None:
    other = await Node("other", stack, join=True).start()
    verdict = await join(newcomer, other.claim)
    assert "has not joined a cluster itself; --new-cluster founds one" in verdict.waits


# ---------------------------------------------------------------- for operators


async def test_an_operator_adds_a_node_that_answers_as_it_is_called(leader: Node, newcomer: Node) -> None:
    with pytest.raises(ChangeRefused, match=r"newcomer\) answers at .*, not \(default:phantom\)"):
        await leader.admission.add(NodeId("phantom"), newcomer.url)
    with pytest.raises(ChangeRefused, match=r"phantom\) does not answer at http://127.0.0.1:1, nothing was changed"):
        await leader.admission.add(NodeId("phantom"), NOWHERE)
    with pytest.raises(NotLeader):
        await newcomer.admission.add(leader.node_id, leader.url)
    assert leader.consensus.get_cluster_nodes() == [leader.node_id]
    await leader.admission.add(newcomer.node_id, newcomer.url)
    assert newcomer.node_id in leader.consensus.core.configuration.voters


async def test_a_node_that_takes_nothing_from_the_cluster_is_no_member_of_it(
    leader: Node, stack: AsyncExitStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    """For example a node that was told to join another cluster, and so does not listen to this leader."""
    monkeypatch.setattr(raft_admission, "_STEP", 0.2)
    stranger = await Node("stranger", stack, join=True).start()
    with pytest.raises(ChangeRefused, match="was not added: start it with --join"):
        await leader.admission.add(stranger.node_id, stranger.url)
    assert leader.consensus.get_cluster_nodes() == [leader.node_id]


@pytest.mark.slow
async def test_a_node_whose_first_entries_take_long_is_added(
    stack: AsyncExitStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(raft_admission, "_STEP", 1.0)
    leader = await Node("leader", stack, machines={"ledger": EchoingLedger()}).start()
    await leader.consensus.propose("ledger", random.randbytes(250_000))
    newcomer = await Node("newcomer", stack, join=True, machines={"ledger": EchoingLedger()}).start()
    newcomer.consensus.peers.believe(await who_is_at(leader.transport.pool, leader.url))
    async with Relay(Endpoint.parse(newcomer.url).port, rate=80_000) as relay:
        await leader.admission.add(newcomer.node_id, relay.address)
    assert newcomer.node_id in leader.consensus.core.configuration.voters


async def test_a_machine_in_use_keeps_out_nodes_without_it(stack: AsyncExitStack) -> None:
    machines = {"ledger": EchoingLedger(), "unused": EchoingLedger()}
    leader = await Node("leader", stack, machines=machines).start()
    assert await leader.consensus.propose("ledger", b"x") == b"x"
    newcomer = await Node("newcomer", stack, join=True).start()
    assert "newcomer) has no state machine 'ledger'" in (await join(leader, newcomer.claim)).waits
    upgraded = await Node("upgraded", stack, join=True, machines={"ledger": EchoingLedger()}).start()
    assert (await join(leader, upgraded.claim)).is_settled


async def test_a_machine_that_a_member_lacks_is_given_nothing(stack: AsyncExitStack) -> None:
    leader = await Node("leader", stack, machines={"ledger": EchoingLedger()}).start()
    await leader.consensus.read()
    newcomer = await Node("newcomer", stack, join=True).start()
    newcomer.consensus.peers.believe(await who_is_at(leader.transport.pool, leader.url))
    assert (await join(leader, newcomer.claim)).is_settled
    with pytest.raises(MachineMissing, match=r"newcomer\) has no state machine 'ledger'"):
        await leader.consensus.propose("ledger", b"x")
    await leader.consensus.remove_node(newcomer.node_id)
    assert await leader.consensus.propose("ledger", b"x") == b"x"


class NewerLedger(EchoingLedger):
    command_version = 3
    _optional = ("ledger.v3",)


async def test_an_optional_version_waits_for_a_member_that_is_down(stack: AsyncExitStack) -> None:
    leader = await Node("leader", stack, machines={"ledger": NewerLedger()}).start()
    await leader.consensus.read()
    async with AsyncExitStack() as briefly:
        other = await Node("other", briefly, join=True, machines={"ledger": NewerLedger()}).start()
        other.consensus.peers.believe(await who_is_at(leader.transport.pool, leader.url))
        assert (await join(leader, other.claim)).is_settled
        await leader.consensus.propose("ledger", b"x")
        await until(lambda: leader.transport.heard_from(other.node_id) is not None, every=0.01)
    await leader.consensus.propose("ledger", b"", version=2)
    with pytest.raises(OrbitError, match=r"state machine 'ledger\.v3'"):
        await leader.consensus.propose("ledger", b"", version=3, timeout=0.2)
    assert leader.consensus.metrics.proposals_failed == 0


async def test_a_new_command_waits_for_all_members_and_then_keeps_older_programs_out(stack: AsyncExitStack) -> None:
    leader = await Node("leader", stack, machines={"ledger": NewerLedger()}).start()
    assert await leader.consensus.propose("ledger", b"old") == b"old"
    older = await Node("older", stack, join=True, machines={"ledger": EchoingLedger()}).start()
    older.consensus.peers.believe(await who_is_at(leader.transport.pool, leader.url))
    assert (await join(leader, older.claim)).is_settled
    with pytest.raises(MachineMissing, match=r"older\) has no state machine 'ledger.v2': upgrade it"):
        await leader.consensus.propose("ledger", b"new", version=2)
    assert await leader.consensus.propose("ledger", b"old") == b"old"

    await leader.consensus.remove_node(older.node_id)
    assert await leader.consensus.propose("ledger", b"new", version=2) == b"new"
    before = leader.consensus.applied_index
    assert await leader.consensus.propose("ledger", b"new", version=2) == b"new"
    assert leader.consensus.applied_index == before + 1
    late = await Node("late", stack, join=True, machines={"ledger": EchoingLedger()}).start()
    assert "late) has no state machine 'ledger.v2'" in (await join(leader, late.claim)).waits


@pytest.mark.parametrize("version", [0, 4])
async def test_a_version_that_the_machine_lacks_here_is_a_mistake(stack: AsyncExitStack, version: int) -> None:
    leader = await Node("leader", stack, machines={"ledger": NewerLedger()}).start()
    with pytest.raises(ConfigurationError, match=f"'ledger' has no version {version}"):
        await leader.consensus.propose("ledger", b"x", version=version)

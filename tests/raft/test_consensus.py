"""RaftConsensus on a network in memory: what users of a node and operators of a cluster can rely on."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import replace

import pytest

from orbit_lite.errors import (
    AuthenticationError,
    ConfigurationError,
    ConnectError,
    Executed,
    InternalError,
    NetworkError,
    NodeNotFound,
    OrbitError,
    OverloadedError,
)
from orbit_lite.model import NodeId, VoteRequest
from orbit_lite.raft import (
    ChangeRefused,
    ClusterMismatch,
    Configuration,
    FoundedApart,
    HardState,
    NotLeader,
    ProposalDropped,
    ProposalLost,
    RaftConsensus,
    Request,
    Response,
    StoreFailed,
    TransferFailed,
)
from orbit_lite.raft.core.configurations import bootstrap_state
from orbit_lite.raft.trust import check_founding
from orbit_lite.storage import MemoryLogStore
from orbit_lite.testing.network import MemoryNetwork, MemoryTransport
from tests.helpers.machines import Ledger
from tests.helpers.raft import FAST_CONFIG, Lab
from tests.helpers.waiting import until
from tests.raft.transports import ThreeMethods

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("idle_time"), pytest.mark.repeated(by="pythons")]


N1, N2, N3 = NAMES = [NodeId(f"n{number}") for number in (1, 2, 3)]


@pytest.fixture
async def cluster() -> AsyncIterator[Lab]:
    found = Lab(FAST_CONFIG, MemoryNetwork(delay=0))
    yield found
    await asyncio.gather(*(node.stop() for node in found.nodes.values()))
    others = asyncio.all_tasks() - {asyncio.current_task()}
    assert not [task for task in others if "raft" in repr(task)], "a task was left behind"


async def test_every_node_takes_proposals_and_all_apply_them(cluster: Lab) -> None:
    nodes = await cluster.found(NAMES)
    for number, node in enumerate(nodes, 1):
        assert await node.propose("data", b"from %d" % number) == b"%d" % number
    assert await cluster.agreed() == [b"from 1", b"from 2", b"from 3"]
    leaders = {node.get_leader() for node in nodes}
    assert len(leaders) == 1
    assert leaders.pop() in {node.node_id for node in nodes if node.is_leader()}
    assert {node.get_current_term() for node in nodes} == {nodes[0].get_current_term()}
    assert nodes[0].get_cluster_nodes() == sorted(node.node_id for node in nodes)


async def test_a_single_node_is_a_cluster(cluster: Lab) -> None:
    [node] = await cluster.found([N1])
    assert await node.propose("data", b"x") == b"1"
    await node.read()
    with pytest.raises(TransferFailed, match="only voter"):
        await node.transfer_leadership()


async def test_a_proposal_made_again_in_its_session_is_applied_once(cluster: Lab) -> None:
    nodes = await cluster.found(NAMES)
    first = await nodes[0].propose("data", b"pay", client="c", seq=1, since=1)
    assert [await node.propose("data", b"pay", client="c", seq=1, since=1) for node in nodes] == [first] * 3
    assert await nodes[1].propose("data", b"pay", client="c", seq=2, since=1) == b"2"
    assert await cluster.agreed() == [b"pay", b"pay"]


async def test_the_cluster_goes_on_when_its_leader_is_killed(cluster: Lab) -> None:
    leader = await cluster.start(NAMES)
    await leader.propose("data", b"before")
    await cluster.stop(leader.node_id)
    survivor = next(iter(cluster.nodes.values()))
    assert await survivor.propose("data", b"after", timeout=10) == b"2"
    back = await cluster.add(leader.node_id, list(cluster.stores))
    await back.read(10)
    assert cluster.ledgers[back.node_id].lines == [b"before", b"after"]


async def test_nothing_is_decided_without_a_majority(cluster: Lab) -> None:
    leader = await cluster.start(NAMES)
    for node in cluster.followers():
        await cluster.stop(node.node_id)
    with pytest.raises((ProposalLost, NotLeader)):
        await leader.propose("data", b"lost?", timeout=0.5)
    with pytest.raises(NotLeader):
        await leader.read(0.3)


async def test_a_cluster_that_was_stopped_goes_on_from_its_stores(cluster: Lab) -> None:
    nodes = await cluster.found(NAMES)
    for number in range(100):
        await nodes[0].propose("data", b"%d" % number)
    term = nodes[0].get_current_term()
    for node in nodes:
        await cluster.stop(node.node_id)
    nodes = await cluster.found(NAMES)
    assert await cluster.agreed() == [b"%d" % number for number in range(100)]
    assert nodes[0].get_current_term() >= term
    assert any(store.load().snapshot is not None for store in cluster.stores.values())


async def test_a_node_that_joins_catches_up_by_snapshot_and_becomes_a_voter(cluster: Lab) -> None:
    nodes = await cluster.found(NAMES)
    for number in range(100):
        await nodes[0].propose("data", b"%d" % number)
    newcomer = await cluster.add(NodeId("n4"), [], join=True)
    leader = await cluster.leader()
    await leader.add_node(newcomer.node_id, "http://n4:1", timeout=10)
    assert newcomer.node_id in leader.core.configuration.voters
    assert cluster.stores[newcomer.node_id].load().snapshot is not None
    assert len(await cluster.agreed()) == 100
    await leader.remove_node(newcomer.node_id)
    assert newcomer.node_id not in leader.get_cluster_nodes()


async def test_a_leader_that_removes_itself_hands_over(cluster: Lab) -> None:
    nodes = await cluster.found(NAMES)
    leader = await cluster.leader()
    await leader.propose("data", b"x")
    await leader.remove_node(leader.node_id)
    others = [node for node in nodes if node is not leader]
    assert await others[0].propose("data", b"y", timeout=10) == b"2"
    assert leader.node_id not in others[0].get_cluster_nodes()


async def test_only_the_leader_changes_the_membership(cluster: Lab) -> None:
    nodes = await cluster.found(NAMES)
    leader = await cluster.leader()
    other = next(node for node in nodes if node is not leader)
    await other.propose("data", b"x")
    with pytest.raises(NotLeader) as refused:
        await other.remove_node(leader.node_id)
    assert refused.value.leader == leader.node_id
    with pytest.raises(ChangeRefused, match="no member"):
        await leader.promote(NodeId("stranger"), timeout=0.1)


async def test_leadership_goes_where_it_is_sent(cluster: Lab) -> None:
    nodes = await cluster.found(NAMES)
    leader = await cluster.leader()
    await leader.propose("data", b"x")
    target = next(node for node in nodes if node is not leader)
    assert await leader.transfer_leadership(target.node_id) == target.node_id
    assert target.is_leader()
    assert await leader.propose("data", b"y") == b"2"
    with pytest.raises(TransferFailed):
        await target.transfer_leadership(NodeId("stranger"))


async def test_reads_after_a_transfer_see_everything(cluster: Lab) -> None:
    await cluster.found(NAMES)
    for number in range(10):
        leader = await cluster.leader()
        await leader.propose("data", b"%d" % number)
        await leader.transfer_leadership()
        new = await cluster.leader()
        await new.read()
        assert cluster.ledgers[new.node_id].lines[-1] == b"%d" % number


async def test_observers_hear_of_leaders_and_terms_in_order(cluster: Lab) -> None:
    heard: list[tuple[str, object]] = []
    node = RaftConsensus(NAMES[0], NAMES, FAST_CONFIG, store=MemoryLogStore(), machines={"data": Ledger()})

    async def elected(leader: NodeId) -> None:
        await asyncio.sleep(0)
        heard.append(("elected", leader))

    def failing(leader: NodeId) -> None:
        raise ValueError("mine alone")

    node.on_leader_elected(failing)
    node.on_leader_elected(elected)
    node.on_leader_lost(lambda leader: heard.append(("lost", leader)))
    node.on_term_changed(lambda term: heard.append(("term", term)))
    await cluster.connect(node)
    others = [await cluster.add(name, NAMES) for name in NAMES[1:]]
    leader = await cluster.leader()
    await node.propose("data", b"x")
    await leader.transfer_leadership(next(other.node_id for other in [node, *others] if other is not leader))
    await node.propose("data", b"y")
    await asyncio.sleep(0.05)
    terms = [value for kind, value in heard if kind == "term"]
    assert terms == sorted(terms)  # type: ignore[type-var]
    leaders = [(kind, value) for kind, value in heard if kind != "term"]
    assert leaders[0] == ("elected", leader.node_id)
    assert ("lost", leader.node_id) in leaders
    assert leaders[-1] == ("elected", node.get_leader())


async def test_raft_s_own_two_rpcs_are_enough_to_elect_and_replicate(cluster: Lab) -> None:
    cluster.transport = ThreeMethods
    nodes = await cluster.found(NAMES)
    leader = await cluster.leader()
    assert await leader.propose("data", b"x") == b"1"
    follower = next(node for node in nodes if node is not leader)
    with pytest.raises(NotLeader):
        await follower.propose("data", b"y", timeout=0.2)


async def test_a_store_that_fails_silences_its_node_and_tells_everybody(
    cluster: Lab, caplog: pytest.LogCaptureFixture
) -> None:
    nodes = await cluster.found(NAMES)
    leader = await cluster.leader()
    await leader.propose("data", b"x")

    def fail(**_: object) -> bool:
        raise StoreFailed("no space left on device")

    cluster.stores[leader.node_id].save = fail
    with caplog.at_level(logging.ERROR), pytest.raises(StoreFailed, match="no space"):
        await leader.propose("data", b"y", timeout=5)
    assert isinstance(leader.failure, StoreFailed)
    assert not leader.is_leader()
    assert "takes no part in consensus any more" in caplog.text
    with pytest.raises(StoreFailed):
        await leader.handle(VoteRequest(99, NodeId("n9"), 0, 0))
    with pytest.raises(StoreFailed):
        await leader.read()
    other = next(node for node in nodes if node is not leader)
    assert await other.propose("data", b"z", timeout=10) in {b"2", b"3"}


async def test_a_store_that_fails_behind_its_answer_silences_its_node_too(cluster: Lab) -> None:
    leader = await cluster.start(NAMES)
    failed = asyncio.Event()

    def fail() -> None:
        raise StoreFailed("the mark was not synced")

    leader.on_failed(lambda error: failed.set())
    cluster.stores[leader.node_id].settle = fail
    with suppress(OrbitError):  # it may be decided before
        await leader.propose("data", b"x", timeout=5)
    await failed.wait()
    assert isinstance(leader.failure, StoreFailed)
    with pytest.raises(StoreFailed, match="mark"):
        await leader.propose("data", b"y", timeout=5)


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
async def test_a_state_machine_that_raises_stops_its_node(cluster: Lab) -> None:
    [node] = await cluster.found([N1])
    with pytest.raises(InternalError, match="failed at entry"):
        await node.propose("data", b"break")
    assert isinstance(node.failure, InternalError)


async def test_a_cancelled_proposal_may_still_be_applied_and_harms_nobody(cluster: Lab) -> None:
    nodes = await cluster.found(NAMES)
    leader = await cluster.leader()
    for delay in (0, 0.0005, 0.002):
        work = asyncio.create_task(leader.propose("data", b"c"))
        await asyncio.sleep(delay)
        work.cancel()
        await asyncio.wait([work])
    read = asyncio.create_task(nodes[0].read())
    await asyncio.sleep(0)
    read.cancel()
    assert await leader.propose("data", b"d")
    assert (await cluster.agreed())[-1] == b"d"


async def test_stopping_fails_the_callers_that_wait(cluster: Lab) -> None:
    leader = await cluster.start(NAMES)
    for node in cluster.followers():
        await cluster.stop(node.node_id)
    work = asyncio.create_task(leader.propose("data", b"x", timeout=30))
    await asyncio.sleep(0.01)
    await cluster.stop(leader.node_id)
    with pytest.raises(OrbitError):
        await work
    await leader.stop()


async def test_impossible_arguments_are_refused_at_the_start(cluster: Lab) -> None:
    name = NodeId("n1")
    with pytest.raises(ConfigurationError, match="MemoryLogStore"):
        RaftConsensus(name, [name])
    store = MemoryLogStore()
    stored = bootstrap_state(Configuration("another", ()))
    store.save(hard_state=HardState(1), entries=stored.entries)
    node = RaftConsensus(name, [name], FAST_CONFIG, store=store, machines={"data": Ledger()})
    with pytest.raises(ConfigurationError, match="was not started"):
        node.status()
    started = RaftConsensus(name, [name], FAST_CONFIG, store=MemoryLogStore(), machines={"data": Ledger()})
    await MemoryNetwork().start(started)
    with pytest.raises(ConfigurationError, match="starts once"):
        await MemoryNetwork().start(started)
    await started.stop()


async def test_a_store_of_another_node_is_refused_and_the_way_out_is_said() -> None:
    """For example, a store of `node-1` is restored, and the node is started as `shop:node-1`."""
    store = MemoryLogStore()
    owner, other = NodeId("node-1"), NodeId("node-1", "shop")
    first = RaftConsensus(owner, [owner], FAST_CONFIG, store=store, machines={"data": Ledger()})
    await MemoryNetwork().start(first)
    await first.stop()
    second = RaftConsensus(other, [other], FAST_CONFIG, store=store, machines={"data": Ledger()})
    with pytest.raises(ClusterMismatch, match=r"members are \(default:node-1\): \(shop:node-1\) is none .* --join"):
        await MemoryNetwork().start(second)


async def test_founders_that_name_different_nodes_give_up_instead_of_leading_apart(cluster: Lab) -> None:
    """n2 names n1, n3 names both: without this check both lists could elect a leader."""

    class Introducing(MemoryTransport):
        async def _ask(self, target: NodeId, request: Request, *, transfer: bool = False) -> Response:
            sender = getattr(request, "candidate_id", None) or getattr(request, "leader_id", None)
            if target in cluster.nodes and sender is not None:
                check_founding(target, cluster.nodes[target].founding, cluster.nodes[sender].founding)
            return await super()._ask(target, request, transfer=transfer)

    cluster.transport = Introducing
    nodes = [await cluster.add(N2, [N1, N2]), await cluster.add(N3, NAMES)]
    await until(lambda: nodes[1].failure is not None, every=0.01)  # n3 asks n2; n2 asks only n1, which is not there
    assert isinstance(nodes[1].failure, FoundedApart)
    assert not any(node.is_leader() for node in nodes)


async def test_a_store_of_another_cluster_is_refused() -> None:
    name = NodeId("n1")
    store = MemoryLogStore()
    first = RaftConsensus(name, [name], FAST_CONFIG, store=store, machines={"data": Ledger()}, cluster_id="one")
    await MemoryNetwork().start(first)
    await first.stop()
    second = RaftConsensus(name, [name], FAST_CONFIG, store=store, machines={"data": Ledger()}, cluster_id="two")
    with pytest.raises(ClusterMismatch, match="'one'"):
        await MemoryNetwork().start(second)


# ---------------------------------------------------------------- commands that name no client


class LosesAnswers(MemoryTransport):
    """The leader takes each forwarded command, but its first answer about the command is lost."""

    def __init__(self, network, node_id):
        super().__init__(network, node_id)
        self.seen = set()

    async def forward_proposal(self, target, commands):
        answer = await super().forward_proposal(target, commands)
        if not self.seen.issuperset(command.data for command in commands):
            self.seen.update(command.data for command in commands)
            raise NetworkError("the answer was lost", executed=Executed.MAYBE)
        return answer


async def test_plain_commands_count_once_through_lost_answers_and_a_change_of_leader(cluster):
    cluster.transport = LosesAnswers
    nodes = await cluster.found(NAMES)
    leader = await cluster.leader()
    await leader.propose("data", b"first")
    follower = next(node for node in nodes if node is not leader)
    commands = [b"%d" % number for number in range(300)]  # more than one session remembers
    proposals = asyncio.gather(*(follower.propose("data", command) for command in commands))
    while len(cluster.ledgers[leader.node_id].lines) < 2:  # noqa: ASYNC110
        await asyncio.sleep(0)
    await cluster.stop(leader.node_id)
    results = await proposals
    lines = await cluster.agreed()
    assert len(lines) == 1 + len(commands)
    assert [lines[int(result) - 1] for result in results] == commands


@pytest.mark.parametrize(
    ("error", "of_proposal", "of_read"),
    [
        (ConnectError("refused"), NotLeader, NotLeader),
        (NodeNotFound("no address"), NotLeader, NotLeader),
        (OverloadedError("too many requests"), ProposalDropped, NotLeader),
        (NetworkError("reset"), ProposalLost, NotLeader),
        (InternalError("no valid answer", executed=Executed.YES), ProposalLost, NotLeader),
        (AuthenticationError("no voter"), AuthenticationError, AuthenticationError),
    ],
)
async def test_errors_of_the_transport_reach_callers_as_documented_ones(cluster, error, of_proposal, of_read):
    class Failing(MemoryTransport):
        async def forward_proposal(self, target, request):
            raise error

        send_read_index = forward_proposal

    cluster.transport = Failing
    nodes = await cluster.found(NAMES)
    leader = await cluster.leader()
    await leader.propose("data", b"first")
    follower = next(node for node in nodes if node is not leader)
    with pytest.raises(of_proposal, match=error.message):
        await follower.propose("data", b"second", timeout=0.08)
    with pytest.raises(of_read, match=error.message):
        await follower.read(0.08)


async def test_any_number_of_unanswered_entries_leave_room_for_heartbeats(cluster):
    held = []
    is_open = asyncio.Event()
    is_open.set()

    class Holding(MemoryTransport):
        async def send_append_entries(self, target, request):
            if request.entries and not is_open.is_set():
                held.append(request)
                await is_open.wait()
            return await super().send_append_entries(target, request)

    cluster.transport = Holding
    await cluster.found(NAMES, config=replace(FAST_CONFIG, max_append_entries=1, max_inflight_appends=1000))
    leader = await cluster.leader()
    await leader.propose("data", b"first")
    term = leader.get_current_term()
    is_open.clear()
    proposals = asyncio.gather(*(leader.propose("data", b"more") for _ in range(200)))
    await asyncio.sleep(3 * FAST_CONFIG.election_timeout_max)
    is_open.set()
    await proposals
    assert len(held) > 200
    assert leader.get_current_term() == term


async def test_a_restarted_node_goes_on_in_its_session_and_loses_no_plain_command(cluster):
    for life in range(4):
        (node,) = await cluster.found([N1])
        for number in range(1, 141):
            assert int(await node.propose("data", b"x")) == 140 * life + number
        assert len(node._machines.sessions) == 1
        await cluster.stop(node.node_id)


async def test_plain_commands_succeed_when_nodes_push_each_other_out_of_the_table(cluster):
    nodes = await cluster.found(NAMES, config=replace(FAST_CONFIG, max_sessions=1, snapshot_entries=10_000))
    results = await asyncio.gather(*(node.propose("data", b"x") for node in nodes * 5))
    assert sorted(map(int, results)) == list(range(1, 16))

"""The laws of Raft's members, after any sequence of the manual's operations.

8. Once all is quiet, each member that was added or replaced as the manual says is in consensus, whoever leads.
9. A removed process never counts as a member again. A voter that has lost its store, and was not replaced, is refused
   by every voter that ran beside it for two seconds in a healthy cluster, even if neither ever led.
"""

import asyncio
from contextlib import aclosing

import pytest
from hypothesis import Phase, given, settings
from hypothesis import seed as with_seed
from hypothesis import strategies as st

from orbit_lite import NodeId
from orbit_lite.raft import NotLeader, PreVoteRequest, WipedNode
from tests.laws.members.cluster import Cluster
from tests.laws.members.steps import perform

pytestmark = [pytest.mark.pypy, pytest.mark.usefixtures("idle_time")]


async def check_laws(cluster):
    for machine in cluster.members.values():
        if not machine.is_up:
            await machine.start()
    await cluster.rest()
    await check_that_empty_stores_are_refused(cluster)  # first, since a member that leads meets all others anew
    for machine in cluster.healthy():
        await cluster.lead(machine.name)
    cluster.check()


async def check_that_empty_stores_are_refused(cluster):
    for name in cluster.members:
        *_, added = (machine for machine in cluster.machines if machine.name == name and not machine.is_wiped)
        wiped = cluster.new_machine(name, cluster.new_address(), is_wiped=True)
        await wiped.start()
        for member in cluster.healthy():
            if member.name != name and added.store.store_id in member.known:  # a leader may remember its own store
                with pytest.raises(WipedNode):
                    await wiped.transport.send_pre_vote(member.name, PreVoteRequest(1, name, 0, 0))
        await wiped.stop()


async def run(folder, reserve_port, founders, steps):
    async with aclosing(Cluster(folder, reserve_port)) as cluster:
        await cluster.found(founders)
        await perform(cluster, steps)
        await check_laws(cluster)


def slow(*values):
    return pytest.param(*values, marks=pytest.mark.slow)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("founders", "steps"),
    [
        ("abc", "lead a, replace a"),
        ("abc", "replace_elsewhere b"),
        ("abcde", "stop e, replace b, snapshot"),
        slow("abc", "lose_disk c"),
        slow("abc", "add d, add e, move d"),
        slow("abcde", "stop e, add f, stop f, restart e, rest"),
        slow("abcde", "stop e, replace d, stop d, restart e, rest"),
        slow("abcde", "stop e, replace b"),
        slow("abcde", "stop e, replace b, lead b"),
        slow("abcde", "stop e, replace_elsewhere b, snapshot, lead b"),
        slow("abcde", "stop e, replace b, replace_elsewhere b, replace c, lead b"),
        slow("abcde", "stop e, remove b, snapshot, add b, snapshot, restart a, restart b, restart c, restart d"),
        slow("abcde", "stop e, replace b, lose_disk c, snapshot"),
        slow("abcde", "stop e, replace_elsewhere b, stop b, snapshot, restart e, lead e"),
        slow("abcde", "stop e, stop b, add f, lead f, lose_disk b, snapshot"),
        slow("abc", "replace b, lead c, lose_disk b, restart a, restart c"),
        slow("abc", "replace_elsewhere b, stop b, restart c, lead c"),
        slow("abc", "replace_elsewhere a, lead a, replace_elsewhere b, lead b, replace_elsewhere c"),
    ],
)
async def test_the_laws_hold_after(tmp_path, reserve_port, founders, steps):
    await run(tmp_path, reserve_port, founders, steps)


@pytest.mark.slow
@pytest.mark.parametrize("steps", ["restart e, lead e", "snapshot, restart e, lead e"])
async def test_the_laws_hold_if_a_member_that_was_down_finishes_a_replacement(tmp_path, reserve_port, steps):
    async with aclosing(Cluster(tmp_path, reserve_port)) as cluster:
        await cluster.found("abcde")
        await perform(cluster, "stop e")
        await cluster.replace_elsewhere(NodeId("b"), meanwhile=lambda: perform(cluster, steps))
        await check_laws(cluster)


@pytest.mark.slow
@pytest.mark.parametrize("steps", ["write", "snapshot"])
async def test_a_majority_that_has_moved_finds_a_replacement_that_it_has_never_met(tmp_path, reserve_port, steps):
    async with aclosing(Cluster(tmp_path, reserve_port)) as cluster:
        await cluster.found("abc")
        await cluster.remove_node(NodeId("b"))
        await perform(cluster, f"{steps}, add b, write")
        await cluster.aclose()
        table = {name: cluster.new_address() for name in cluster.members}
        for machine in cluster.members.values():
            machine.table = dict(table)
        await perform(cluster, "restart b, restart c, lead c, lead b")


@pytest.mark.slow
@pytest.mark.parametrize("folder", ["empty", "of the removed member"])
async def test_a_wrong_store_elects_no_follower_that_lacks_a_write(tmp_path, reserve_port, folder):
    async with aclosing(Cluster(tmp_path, reserve_port)) as cluster:
        await cluster.found("abc")
        wrong = cluster.members[NodeId("c")]
        if folder == "empty":
            wrong = cluster.new_machine(wrong.name, wrong.address, join=False)
        else:
            await perform(cluster, "replace c, rest")
        leader, behind = (machine for machine in cluster.by_role() if machine.name != wrong.name)
        await behind.stop()
        acknowledged = int(await leader.node.propose("tally", b""))
        await cluster.aclose()

        await wrong.start()
        await behind.start()
        with pytest.raises(NotLeader):
            await behind.node.read(timeout=3)
        assert isinstance(wrong.node.failure, WipedNode)
        await leader.start()
        assert int(await behind.node.propose("tally", b"")) == acknowledged + 1


OPERATIONS = (
    "replace",
    "replace_elsewhere",
    "stop",
    "snapshot",
    "lead",
    "restart",
    "lose_disk",
    "add",
    "remove",
    "move",
    "rest",
)
STEPS = st.builds("{} {}".format, st.sampled_from(OPERATIONS), st.sampled_from("abcdef"))


@pytest.mark.slow
@pytest.mark.same_everywhere
@pytest.mark.timeout(600)
@pytest.mark.seeds(6, of=24)
def test_the_laws_hold_after_drawn_operations(tmp_path_factory, reserve_port, seed):
    @with_seed(seed)
    @settings(max_examples=6, phases=[Phase.generate])  # elections differ between runs, which would mislead shrinking
    @given(st.sampled_from(["abc", "abcde", "abcd"]), st.lists(STEPS, min_size=8, max_size=14, unique=True))
    def check(founders, steps):
        asyncio.run(run(tmp_path_factory.mktemp("members"), reserve_port, founders, ", ".join(steps)))

    check()

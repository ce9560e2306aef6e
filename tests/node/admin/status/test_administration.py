"""What operators learn about actors and transactions from any node of a cluster."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from orbit_lite import AddressableReference, OrbitNode, actor
from orbit_lite.errors import ClusterError
from orbit_lite.node.admin.status.administration import Administration
from tests.helpers.bank import Funds
from tests.helpers.waiting import until

ALICE = AddressableReference.of("HeldAccount", "alice")


@actor("HeldAccount")
class Account(Funds):
    pass


@pytest.fixture
async def nodes(tmp_path: Path) -> AsyncIterator[tuple[OrbitNode, OrbitNode]]:
    """Two nodes, of which only the first hosts accounts."""
    async with OrbitNode(port=0, new_cluster=True, node_id="one", data_dir=tmp_path / "1", actors=[Account]) as one:
        join = [f"localhost:{one.port}"]
        async with OrbitNode(port=0, join=join, node_id="two", data_dir=tmp_path / "2") as two:
            await two.wait_for_members(2)
            yield one, two


def asked(node: OrbitNode) -> Administration:
    return Administration(node, node._wiring.kept)


async def test_any_node_tells_what_holds_an_actor_and_frees_it(nodes: tuple[OrbitNode, OrbitNode]) -> None:
    one, two = nodes
    holds, may_end = asyncio.Event(), asyncio.Event()

    async def hold() -> None:
        await one.actor(Account, "alice").credit(5)
        holds.set()
        await may_end.wait()

    running = asyncio.create_task(one.transact(hold, id="order-77"))
    await holds.wait()
    waiting = asyncio.create_task(two.actor("HeldAccount", "alice").invoke("credit", 1))
    await until(lambda: one.actors.snapshot()[0].mailbox_depth, every=0)  # the call comes from elsewhere
    report = await asked(two).actor(ALICE)
    assert report.view is not None
    assert (report.home, report.view.state, report.view.transaction) == ("(default:one)", "locked", "order-77")
    (found,) = (await asked(two).transactions("", None, in_doubt=False, resolved=False, here=False)).transactions
    assert (found.id, found.state, found.actors, found.waiting) == ("order-77", "running", (ALICE,), 1)

    with pytest.raises(ClusterError, match="only its function can commit"):
        await asked(two).resolve("order-77", is_commit=True, operator="ann", reason="it hangs")
    ended = await asked(two).resolve("order-77", is_commit=False, operator="ann", reason="it hangs")
    assert ended.resolution is not None
    assert ended.resolution.reason == "it hangs"
    assert await waiting == 1
    may_end.set()
    await running  # the function has run again
    assert await one.actor(Account, "alice").credit(0) == 6
    told = {sample.name: sample.value for sample in one.samples()}
    assert (told["orbit_tx_committed_total"], told["orbit_tx_aborted_total"]) == (1, 1)


@pytest.mark.slow
async def test_a_node_that_does_not_answer_is_named(nodes: tuple[OrbitNode, OrbitNode]) -> None:
    one, two = nodes
    assert one.server is not None
    one.server.close()
    await one.server.wait_closed()
    report = await asked(two).actor(ALICE)
    assert (report.view, report.home, report.silent) == (None, "", ("(default:one)",))

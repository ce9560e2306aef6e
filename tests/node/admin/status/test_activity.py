"""What nodes tell each other about their last seconds, there and back."""

from __future__ import annotations

from typing import Any

import pytest

from orbit_lite.errors import ConversionError
from orbit_lite.node.admin.status.activity import ActivityClient, ActivityService, NodeActivity
from orbit_lite.node.admin.status.seconds import ActiveMethod, ActiveSecond
from orbit_proto.orbit import lite

pytestmark = pytest.mark.repeated(by="plain")

TOLD = NodeActivity(
    now=1_000.5,
    seconds=(ActiveSecond(1_000, 1, {250: 3}), ActiveSecond(1_001)),
    methods=(ActiveMethod("Cart.add", 1, {250: 3}, "ORB-1400"),),
    actors={"Cart": 2},
    problems=("it starts",),
    uptime=3.5,
    version="1.2.3",
    page_port=8080,
    lag=0.25,
    in_flight_calls=1,
    certificate_expires=2_000,
    errors=((999.5, "the disk is full"),),
)


class Node:
    def activity(self, after: int) -> NodeActivity:
        assert after == 7
        return TOLD

    async def look(self, after: int = 0) -> tuple[int, str]:
        return after + 1, "{}"


async def test_all_that_a_node_tells_arrives(connect: Any) -> None:
    assert await ActivityClient(await connect(ActivityService(Node().activity, Node().look))).activity(7) == TOLD


async def test_the_state_of_the_cluster_has_a_number(connect: Any) -> None:
    assert await ActivityClient(await connect(ActivityService(Node().activity, Node().look))).look(after=3) == (4, "{}")


class Liar(lite.ActivityBase):
    """A node that answers too much."""

    async def get_activity(self, _: lite.GetActivityRequest) -> lite.GetActivityResponse:
        second = lite.ActiveSecond(1, 0, dict.fromkeys(range(10000), 1))
        return lite.GetActivityResponse(seconds=[second])


async def test_no_node_can_fill_the_memory_of_another(connect: Any) -> None:
    with pytest.raises(ConversionError, match="10000 items"):
        await ActivityClient(await connect(Liar())).activity()

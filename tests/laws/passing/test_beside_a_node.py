"""Law 20 for a program that also has actors."""

import pytest

from orbit_lite import ConfigurationError, Executed, NodeConfig, OrbitClient, OrbitNode, actor
from tests.laws.passing.scene import Service


@actor("Till")
class Till:
    async def add(self) -> None:
        pass


@pytest.mark.parametrize("where", ["node", "client"])
async def test_not_leader_after_a_call_of_an_actor_means_maybe(scene, where):
    stopped = await scene.stopped_member()
    node = await scene.enter_async_context(OrbitNode(port=0, actors=[Till]))
    client = await scene.enter_async_context(OrbitClient(node.url))
    till = (node if where == "node" else client).actor(Till, "one")
    await till.add()  # the client has its stream from now on

    async def work():
        await till.add()
        await stopped.propose("total", b"1")

    assert (await scene.failure(Service(work))).executed is Executed.MAYBE


@pytest.mark.parametrize(
    "settings",
    [
        {"advertise": "http://ann:sesame@10.0.0.1:1"},
        {"advertise": "ann:sesame@10.0.0.1:1"},
        {"join": ["http://ann:sesame@10.0.0.1:1"]},
        {"join": ["ann:sesame@10.0.0.1:1"]},
        {"join": ["dns:///ann:sesame@10.0.0.1:1"]},
        {"seed_nodes": ["http://ann:sesame@10.0.0.1:1"]},
    ],
    ids=str,
)
def test_a_setting_with_a_password_is_refused_and_not_shown(settings):
    with pytest.raises(ConfigurationError) as raised:
        NodeConfig(**settings)
    assert "sesame" not in str(raised.value)

"""A step finds the type of its result also if its function is no plain function of the workflow's module."""

import asyncio
from dataclasses import dataclass
from unittest import mock

import pytest

from orbit_lite import ActorContext, actor, workflow
from orbit_lite.testing import MemoryNode, virtual_time

pytestmark = pytest.mark.pypy


@dataclass
class Receipt:
    cents: int


@actor("Till")
class Till:
    context: ActorContext

    def __init__(self, charge) -> None:
        self.charge = charge

    @workflow
    async def pay(self) -> str:
        receipt = await self.context.step("charge", self.charge)
        await self.context.sleep("1h")
        return repr(receipt)


def node_with(charge):
    return MemoryNode(actors=[lambda registry: registry.register(Till, charge=charge)])


async def result_after_a_restart(charge):
    async with node_with(charge) as node:
        run = await node.launch(node.actor(Till, "one").pay)
        await asyncio.sleep(60)
        assert await run.status() == "waiting"
        await node.restart()
        return await run.result()


async def charge() -> "Receipt":
    return Receipt(5)


@virtual_time
async def test_a_function_that_a_package_presents_as_its_own():
    async def exported() -> "Receipt":
        return Receipt(5)

    exported.__module__ = "json"  # as anyio and httpx do with what they export
    assert await result_after_a_restart(exported) == "Receipt(cents=5)"


@virtual_time
async def test_an_object_of_another_module_that_wraps_a_function():
    class Task:  # as Celery's
        __module__ = "json"

        def __init__(self, function):
            self.__wrapped__, self.__annotations__ = function, function.__annotations__

        async def __call__(self):
            return await self.__wrapped__()

    assert await result_after_a_restart(Task(charge)) == "Receipt(cents=5)"


@virtual_time
async def test_a_mock_with_the_spec_of_a_function_has_no_annotations():
    assert await result_after_a_restart(mock.AsyncMock(spec=charge, return_value=5)) == "5"


@virtual_time
async def test_an_annotation_that_is_no_type_pauses_the_run_before_the_step():
    async def listed() -> [int]:
        pytest.fail("it has run")

    async with node_with(listed) as node:
        run = await node.launch(node.actor(Till, "one").pay)
        await asyncio.sleep(60)
        status = await run.status()
        assert status == "paused"
        assert "must be a type" in status.problem

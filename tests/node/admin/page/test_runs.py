"""Who may see and change runs through the admin port, and what it says of schedules."""

from __future__ import annotations

import json
import time

import pytest

from orbit_lite import ActorContext, InvocationFailed, OrbitNode, actor, workflow
from orbit_lite.model import Identity, Role
from orbit_lite.node.admin.status.activity import ActivityClient
from tests import needs
from tests.node.admin.page.visitor import post

TOKENS = {role.value: Identity("default", "ann", frozenset({role})) for role in Role}
RUN = {"actor": "Vault:s:a", "id": "one"}
CHANGES = [{"do": f"{verb}-run", **RUN} for verb in ("retry", "resume", "cancel")]


async def turn_dial() -> None:
    raise ValueError("it is stuck")


@actor("Vault")
class Vault:
    context: ActorContext

    @workflow
    async def open(self, code: str) -> None:
        await self.context.step("read", str.upper, code)
        await self.context.step("turn", turn_dial)

    @workflow
    async def inspect(self, key: str) -> None:
        await self.context.step("look", self.context.actor(Vault, "b", idempotency_key=key).look)

    @workflow
    async def look(self) -> None:
        pass

    async def remind(self, calls: int) -> None:
        for number in range(calls):
            self.context.later("remind", 0, after="30d", name=str(number))


@actor("Report")
class Report:
    @workflow(every="24h")
    async def nightly(self) -> None:
        pass


async def fail(node, code):
    with pytest.raises(InvocationFailed):
        await (await node.launch(node.actor(Vault, "a").open, code, id="one")).result()


async def test_a_node_without_tokens_shows_no_values_and_changes_no_run():
    async with OrbitNode(port=0, http_port=0, actors=[Vault]) as node:
        await fail(node, "sesame")
        _, text = await post(node, "/runs", RUN, "operator")
        assert [step["name"] for step in json.loads(text)["steps"]] == ["read", "turn"]
        assert "sesame" not in text.lower()
        assert "turn_dial" not in text
        assert [(await post(node, "/actions", change, "operator"))[0] for change in CHANGES] == [403] * 3
        assert (await post(node, "/runs", {**RUN, "before": "x"}))[0] == 400


@needs.signing
async def test_only_operators_see_values_and_change_runs_and_the_log_names_them(tmp_path, caplog):
    settings = {"new_cluster": True, "secure": True, "authenticate": TOKENS.get}
    async with OrbitNode(port=0, http_port=0, data_dir=tmp_path, actors=[Vault], **settings) as node:
        await fail(node, "sesame" * 10_000)
        for token in ("", "guess", "client", "node"):
            assert (await post(node, "/runs", RUN, token))[0] == 403
            assert [(await post(node, "/actions", change, token))[0] for change in CHANGES] == [403] * 3
        run = json.loads((await post(node, "/runs", RUN, "operator"))[1])
        assert run["input"].startswith('["sesame')
        assert run["input"].endswith("has all 60,004 characters.")
        assert run["steps"][0]["result"].startswith('"SESAME')
        assert "in turn_dial" in run["steps"][1]["failed_attempts"][0]["traceback"]
        assert "ValueError: it is stuck" in run["traceback"]

        retry, resume, cancel = CHANGES
        for change in (resume, cancel):
            status, text = await post(node, "/actions", change, "operator")
            assert (status, "is failed, so it cannot be" in text) == (409, True)
        assert (await post(node, "/actions", {"do": "retry-run"}, "operator"))[0] == 400
        assert (await post(node, "/actions", retry, "operator"))[0] == 200
        assert "operator ann asks to retry run 'one' of Vault:a" in caplog.text


async def test_a_step_names_the_run_that_its_idempotency_key_has_led_to():
    async with OrbitNode(port=0, http_port=0, actors=[Vault]) as node:
        children = []
        for run_id in ("one", "two"):
            await (await node.launch(node.actor(Vault, "a").inspect, "daily", id=run_id)).result()
            run = json.loads((await post(node, "/runs", {**RUN, "id": run_id}))[1])
            children.append(run["steps"][0]["child"])
        assert children[0] == children[1]
        child = json.loads((await post(node, "/runs", {"actor": "Vault:s:b", "id": children[0]["id"]}))[1])
        assert child["address"] == children[0]["address"]
        assert child["parents"] == [{"address": "Vault:s:a", "id": "one", "label": "Vault:a one"}]


async def test_a_schedule_shows_its_next_time_however_many_calls_come_before_it():
    began = time.time()
    async with OrbitNode(port=0, actors=[Vault, Report]) as node:
        await node.actor(Vault, "a").remind(150)
        schedules = []
        number = 0
        while not schedules:
            number, text = await ActivityClient(node.pool.channel(node.url)).look(number)
            schedules = [call for call in json.loads(text)["recorded"] if call["actor"] == "Report:schedule"]
    [schedule] = schedules
    assert schedule["purpose"] == "runs nightly on a schedule"
    assert began < schedule["at"] <= time.time() + 86_400


@needs.signing
async def test_only_operators_repair_queues_and_calls_and_only_a_parked_call_is_retried(tmp_path):
    settings = {"new_cluster": True, "secure": True, "authenticate": TOKENS.get}
    async with OrbitNode(port=0, http_port=0, data_dir=tmp_path, actors=[Vault], **settings) as node:
        await node.actor(Vault, "a").remind(1)
        refusals = {
            "the call 0 of Vault:a is not parked": {"do": "retry-call", "actor": "Vault:s:a", "name": "0"},
            "there is no queue 'safes'": {"do": "resume-queue", "queue": "safes"},
        }
        for refusal, request in refusals.items():
            assert [(await post(node, "/actions", request, token))[0] for token in ("", "client")] == [403, 403]
            status, text = await post(node, "/actions", request, "operator")
            assert (status, text[: len(refusal)]) == (409, refusal)
        assert "unknown" not in (await post(node, "/actions", request))[1]

"""Saved arguments reach the parameters of their names, whatever a deploy has done to the method."""

import asyncio
import json
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite import InvocationFailed, actor, workflow
from orbit_lite.actors.calls.parameters import binding_for
from orbit_lite.actors.scheduled.schedule import arguments_for
from orbit_lite.actors.values.arguments import parse_arguments, render_arguments, split_stamps
from orbit_lite.actors.values.methods import TAKES_KEYWORDS, Method
from orbit_lite.errors import OrbitError
from orbit_lite.testing import MemoryNode, virtual_time
from tests.helpers.findings import findings_of


def method_with(parameters):
    function = eval(f"lambda self, {parameters}: locals()")  # noqa: S307
    setattr(function, TAKES_KEYWORDS, True)
    return Method.of("Account", "close", function).typed()


def received(parameters, text):
    values = parse_arguments(text)
    binding = binding_for(method_with(parameters), values)
    variables = binding.call(None, binding.method.take(values))
    del variables["self"]
    return variables


@given(
    st.sampled_from(["a, b=0, c=0", "a, /, b=0, *rest, c, **more", "*, a, b=0", "a=0, b=..., c=0, **more", "*rest"]),
    st.lists(st.sampled_from([1, None, True, "é", [1], {"value": 1, "type_name": "x"}]), max_size=4),
    st.dictionaries(st.sampled_from(["b", "c", "a", "rest", "=a", "*", ""]), st.integers(1, 9), max_size=3),
)
def test_unchanged_code_gets_what_a_call_in_python_would(parameters, args, keywords):
    method = method_with(parameters)
    try:
        expected = method.function(None, *args, **keywords)
    except TypeError:
        with pytest.raises((TypeError, OrbitError)):
            arguments_for(method, args, keywords)
    else:
        assert {"self": None, **received(parameters, arguments_for(method, args, keywords))} == expected


@pytest.mark.parametrize(
    ("old", "args", "keywords", "new", "expected"),
    [
        ("a, b", [1, 2], {}, "a, new=0, b=0", {"a": 1, "new": 0, "b": 2}),
        ("a, b", [1, 2], {}, "b, a", {"a": 1, "b": 2}),
        ("a, b", [1, 2], {}, "a, renamed", {"a": 1, "renamed": 2}),
        ("a, b", [1, 2], {}, "a, *, b", {"a": 1, "b": 2}),
        ("a, b", [1, 2], {}, "*rest", {"rest": (1, 2)}),
        ("a, *rest", [1, 2], {}, "a, new=0, *rest", {"a": 1, "new": 0, "rest": (2,)}),
        ("a, b=0, c=0", [1], {"c": 3}, "a, c=0", {"a": 1, "c": 3}),
        ("**more", [], {"a": 1, "b": 2}, "b, **more", {"b": 2, "more": {"a": 1}}),
        ("a, b, c", [1, 2, 3], {}, "a, c", "no place for the argument `b`"),
        ("a, b=0, c=0", [1, 2], {}, "a, c=0", "no place for the argument `b`"),
        ("a, *, b", [1], {"b": 2}, "a, renamed=0", "no place for the argument `b`"),
        ("a, b", [1, 2], {}, "a, new, b=0", "no value for `new`"),
        ("a, b", [1, 2], {}, "a, b, new", "takes 3 arguments"),
    ],
)
def test_changed_code(old, args, keywords, new, expected):
    text = arguments_for(method_with(old), args, keywords)
    if isinstance(expected, dict):
        assert received(new, text) == expected
    else:
        with pytest.raises(InvocationFailed, match=expected):
            received(new, text)


def test_arguments_without_names_go_by_position():
    assert received("a, new=0, b=0", "[1,2]") == {"a": 1, "new": 2, "b": 0}


def test_neither_people_nor_orbit_rs_see_the_names():
    method = method_with("a, *, b=0")
    assert split_stamps(arguments_for(method, [1], {"b": 2})) == ('[1,{"b":2}]', [])
    wrapped = render_arguments(parse_arguments(arguments_for(method, [1])), wrapped=True)
    assert json.loads(wrapped) == [{"value": 1, "type_name": "dynamic"}]


@dataclass
class Seen:
    text: str = ""


@actor("Account")
class Old:
    state: Seen

    @workflow
    async def close(self, user: int, notify: bool = False) -> str:
        await self.context.sleep("1h")
        return f"{notify=}"

    async def plan(self, key: str | None) -> None:
        self.context.later("mark", 1, True, after="1h", to=self.context.actor(Old, "1", idempotency_key=key))

    async def mark(self, user: int, notify: bool = False) -> None: ...


@actor("Account")
class New:
    state: Seen

    @workflow
    async def close(self, user: int, purge: bool = False, notify: bool = False) -> str:
        await self.context.sleep("1h")
        return f"{purge=} {notify=}"

    async def mark(self, user: int, purge: bool = False, notify: bool = False) -> None:
        self.state.text = f"{purge=} {notify=}"

    async def seen(self) -> str:
        return self.state.text


@pytest.mark.parametrize("key", [None, "once"])
@virtual_time
async def test_runs_and_scheduled_calls_outlast_an_inserted_parameter(key):
    async with MemoryNode(actors=[Old]) as node:
        account = node.actor(Old, "1")
        run = await node.launch(account.close, 1, True)
        await node.actor("Account", "1").invoke("close$start", "by position", "[1,true]")
        await account.plan(key)
        await node.restart(actors=[New])
        await asyncio.sleep(4000)
        assert await run.result() == "purge=False notify=True"
        assert await node.get_run(account.close, "by position").result() == "purge=False notify=True"
        assert await node.actor(New, "1").seen() == "purge=False notify=True"
        assert await account.close(1, True) == "purge=False notify=True"  # from a caller that is not deployed yet


@virtual_time
async def test_a_run_whose_argument_has_no_place_pauses_as_the_check_foretells():
    async with MemoryNode(actors=[New]) as node:
        run = await node.launch(node.actor(New, "1").close, 1, True)
        [finding] = await findings_of(node, [Old])
        assert "no place for the argument `purge`" in finding.problem
        await node.restart(actors=[Old])
        await asyncio.sleep(4000)
        status = await run.status()
        assert (status, status.problem) == ("paused", finding.problem)


@actor("Mail")
class Mail:
    @workflow
    async def send(self, to: str, *, at: datetime, again: bool = False, **prices: Decimal) -> str:
        if again:
            self.context.start_over(to, at=at, **prices)
        return f"{to} {at.tzinfo} {prices}"

    @workflow
    async def forward(self) -> str:
        return await self.context.step("send", self.send, "bob", at=datetime(2030, 1, 1, tzinfo=UTC), tax=Decimal(2))


@virtual_time
async def test_workflows_take_keyword_only_parameters_and_any_keywords():
    async with MemoryNode(actors=[Mail]) as node:
        mail = node.actor(Mail, "1")
        at = datetime(2030, 1, 1, tzinfo=ZoneInfo("Europe/Berlin"))
        assert await mail.send("ann", at=at, again=True, net=Decimal(1)) == "ann Europe/Berlin {'net': Decimal('1')}"
        assert await mail.forward() == "bob UTC {'tax': Decimal('2')}"
        with pytest.raises(InvocationFailed, match="no value for `at`"):
            await node.launch(mail.send, "ann")
        with pytest.raises(OrbitError, match="net"):
            await node.launch(mail.send, "ann", at=at, net=[1])

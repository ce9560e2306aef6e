"""top: the live view of a cluster in a terminal."""

from __future__ import annotations

from contextlib import aclosing
from pathlib import Path
from typing import Any

import pytest

from orbit_lite import OrbitNode
from orbit_lite.cli.cluster.top import bars, looks
from tests.cli.program import Orbit


@pytest.mark.slow
def test_without_a_terminal_it_takes_one_look(orbit: Orbit, own_node: dict[str, Any]) -> None:
    orbit("invoke", "-e", own_node["url"], "Echo", "a", "echo", "1")
    orbit("invoke", "-e", own_node["url"], "Echo", "a", "refuse")
    while "Echo.refuse" not in (found := orbit("top", "-e", own_node["url"])).out:
        assert found.status == 0, found.err  # the second with the calls is not over yet
    lines = found.out.splitlines()
    assert lines[0].startswith("1 of 1 nodes work")
    assert any(line.startswith("test:own") and " up " in line for line in lines)
    assert next(line for line in lines if "Echo.refuse" in line).split()[1:3] == ["1", "1"]


@pytest.mark.pypy
def test_programs_get_the_same_as_json(orbit: Orbit, node: dict[str, Any]) -> None:
    state = orbit("top", "-e", node["url"], "--json").document
    assert [one["name"] for one in state["nodes"]] == ["test:one"]


def test_a_node_that_does_not_answer_is_an_error(orbit: Orbit) -> None:
    assert orbit("top", "-e", "localhost:1").status == 1


@pytest.mark.slow
async def test_it_goes_on_with_another_node(tmp_path: Path) -> None:
    async with (
        OrbitNode(port=0, data_dir=tmp_path / "1", node_id="one") as one,
        OrbitNode(port=0, data_dir=tmp_path / "2", node_id="two", join=[one.url]) as two,
    ):
        await two.wait_for_members(2)
        seen = []
        async with aclosing(looks(one.url, 5.0)) as states:
            async for state in states:
                seen += [node["name"] for node in state["nodes"] if node["is_self"]]
                if seen[-1] == "two":
                    break
                await one.stop()
    assert seen == ["one", "two"]


@pytest.mark.parametrize(
    ("values", "chart"), [([0, 1, 2, 4], " ▂▄█"), ([None, 0.001], " █"), ([0, 0], "  "), ([], ""), ([1000, 1], "█▁")]
)
def test_a_chart_is_as_high_as_its_largest_value(values: list[float | None], chart: str) -> None:
    assert bars(values) == chart

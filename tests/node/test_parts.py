"""The parts of a node start in one order, and end in the opposite one."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from orbit_lite.errors import IoError
from orbit_lite.node.part import Part
from orbit_lite.node.parts import Parts
from orbit_lite.raft import StoreFailed
from orbit_lite.rpc import DrainResult
from orbit_lite.telemetry import Sample


class Diary:
    """Makes parts that write down what they do."""

    def __init__(self) -> None:
        self.lines: list[str] = []

    def part(self, name: str, *, fails: str = "", drained: DrainResult | None = None, share: float = 1.0) -> Part:
        def do(verb: str) -> None:
            self.lines.append(f"{verb} {name}")
            if verb == fails:
                raise IoError(f"{name} cannot {verb}")

        async def start() -> None:
            do("start")

        async def drain(limit: float) -> DrainResult | None:
            do("drain")
            assert limit <= 10.0 * share
            return drained

        return Part(name, services=[name], start=start, drain=drain, share=share, close=lambda: do("close"))


async def test_parts_start_in_order_and_drain_and_close_in_the_opposite_order() -> None:
    diary = Diary()
    parts = Parts(diary.part("log"), Part("nothing"), diary.part("door"))
    assert parts.services == ["log", "door"]
    await parts.start()
    await parts.drain(10.0)
    await parts.close()
    assert diary.lines == ["start log", "start door", "drain door", "drain log", "close door", "close log"]


async def test_a_part_that_cannot_start_ends_the_start() -> None:
    diary = Diary()
    with pytest.raises(IoError, match="log cannot start"):
        await Parts(diary.part("log", fails="start"), diary.part("door")).start()
    assert diary.lines == ["start log"]


def test_a_failed_disk_hides_no_other_metrics() -> None:
    def read() -> Iterator[Sample]:
        yield Sample("read", 1)
        raise StoreFailed("the disk is gone")

    parts = Parts(Part("records", samples=read), Part("consensus", samples=lambda: [Sample("is_running", 0)]))
    assert [sample.name for sample in parts.samples()] == ["read", "is_running"]


async def test_a_drain_adds_up_what_became_of_calls_and_goes_on_after_a_failure() -> None:
    diary = Diary()
    parts = Parts(
        diary.part("a", drained=DrainResult(1, 2)),
        diary.part("b", fails="drain"),
        diary.part("c"),
        diary.part("d", drained=DrainResult(4, 8), share=0.5),
    )
    report = await parts.drain(10.0, without=["c"])
    assert (report.finished_calls, report.cancelled_calls, report.completed) == (5, 10, False)
    assert [(step.part, step.problem) for step in report.steps] == [("d", ""), ("b", "b cannot drain"), ("a", "")]


async def test_every_part_is_closed_whatever_becomes_of_the_others() -> None:
    diary = Diary()
    with pytest.raises(IoError, match="door cannot close"):
        await Parts(diary.part("log"), diary.part("door", fails="close")).close()
    assert diary.lines == ["close door", "close log"]

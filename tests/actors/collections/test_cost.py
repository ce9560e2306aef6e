"""Ten times the job is about ten times the work, counted in lines of Python, and limits are checked before the work."""

import itertools

import pytest

from orbit_lite import DurableDict, DurableList, InvocationFailed
from orbit_lite.actors.turns.tracking import Tracked
from tests.helpers.tracing import counted_lines

#: Each runs for i in range(n) in one call, with n saved items in the dict d and in the list q.
JOBS = [
    "await d.pop((await d.keys(limit=1))[0])",
    "del d[(await d.items(limit=1, reverse=True))[0][0]]; await d.length()",
    "await d.pop((await d.keys(limit=1, reverse=i % 2))[0])",
    "d[-i - 1] = []; [await d.pop(key) for key in await d.keys(limit=2)]",
    "del d[await anext(aiter(d))]",
    "await d.get(i), await d[i], await d.contains(-i), await d.values(after=i, limit=2)",
    "d.update({n + i: []}); await d.setdefault(-i, []); await d.length()",
    "i or [d.update({key: []}) async for key in d]; i or await reversed(d)",
    "d.clear(); q.clear(); d[i] = []; q.append([])",
    "held = held or await q[:]; await q.pop(0)",
    "held = held or await q[:]; q.drop_oldest()",
    "await q[-1:]; await q.pop()",
    "await q.items(reverse=True, limit=1); await q.pop(); await q.length(); q.positions",
    "q.extend([[]]); del q[:-n]",
    "q[i] = await q.get(i); await q.slice(i, i + 2)",
    "i or [item async for item in q]; i or await reversed(q)",
]


def test_each_public_operation_has_a_job():
    for name, cls in ("d", DurableDict), ("q", DurableList):
        assert [one for one in dir(cls) if one[0] != "_" and f"{name}.{one}" not in "".join(JOBS)] == [], (
            f"use each new operation of {cls.__name__} in one of JOBS, so that its cost is checked"
        )


@pytest.mark.parametrize("job", JOBS)
async def test_the_work_grows_in_step_with_the_job(chat, job):
    def fill(me):
        me.d, me.q = {i: [] for i in range(size)}, [[] for _ in range(size)]

    async def script(me):
        with counted_lines(counts):
            await names["job"](me.d, me.q, size)

    names, counts = {}, []
    exec(f"async def job(d, q, n, held=None):\n for i in range(n): {job}", names)  # noqa: S102
    await chat.deploy({"d": DurableDict[int, list[int]], "q": DurableList[list[int]]})
    for size in (32, 320) if "anext" in job else (15, 150):  # noqa: B007
        await chat.run(fill)
        await chat.run(script)
    assert counts[1] < (18 if "anext" in job else 12) * counts[0]


@pytest.mark.parametrize(
    ("script", "most"),
    [
        (lambda me: me.q.extend(range(10**12)), 0),
        (lambda me: setattr(me, "q", itertools.count()), 0),
        (lambda me: me.d.update(dict.fromkeys(range(100_001), 0)), 0),
        (lambda me: setattr(me, "d", enumerate(itertools.count())), 0),
        (lambda me: (me.q.append(0), me.q.extend(range(100_000))), 1),
        (lambda me: me.q.extend(["x" * 900_000] * 10_000), 10),
    ],
)
async def test_a_change_past_a_limit_is_refused_before_its_values_are_converted(chat, monkeypatch, script, most):
    def counted(tracked):
        assert next(dumps) <= most
        return dump(tracked)

    dump, dumps = Tracked.dump, itertools.count(1)
    await chat.deploy({"d": DurableDict[int, int], "q": DurableList[int | str]})
    monkeypatch.setattr(Tracked, "dump", counted)
    with pytest.raises(InvocationFailed, match="past the limit"):
        await chat.run(script)

"""The figures of the admin page are true, also for workflows, for few calls, and while nodes fail."""

import asyncio
import json
import os
import re
import signal
import subprocess
import sys
from urllib.request import urlopen

import pytest

from orbit_lite import ActorContext, InvocationFailed, OrbitClient, OrbitNode, actor, workflow
from orbit_lite.cli.demo.bank import Account
from orbit_lite.cli.main import main
from orbit_lite.model import AddressableReference
from tests import needs
from tests.helpers.browser import CHROMIUM, Browser
from tests.helpers.namespaces import why_not
from tests.helpers.processes import Cluster
from tests.helpers.waiting import until
from tests.node.admin.page.visitor import Visitor

pytestmark = [pytest.mark.slow, pytest.mark.skipif(CHROMIUM is None, reason="no Chromium is installed")]

#: Longer than the first call of an awaited workflow waits.
SECONDS = 2.0


async def weigh() -> None:
    await asyncio.sleep(SECONDS)
    raise ValueError


@actor("Parcel")
class Parcel:
    context: ActorContext

    @workflow
    async def send(self) -> None:
        await self.context.step("weigh", weigh)

    @workflow
    async def store(self) -> None:
        await self.context.sleep("30d")

    @workflow
    async def trace(self) -> None:
        await self.context.step("track", self.context.actor(Parcel, "depot", idempotency_key="first").track, True)

    async def track(self, is_lost: bool) -> None:
        if is_lost:
            raise InvocationFailed.because("lost")


@pytest.fixture
def visitor():
    with Browser() as browser:
        yield Visitor(browser)
        assert [problem for problem in browser.problems if "Failed to load resource" not in problem] == []


async def test_an_awaited_workflow_has_one_row_with_its_failures_and_its_whole_duration(visitor):
    async with OrbitNode(port=0, http_port=0, actors=[Parcel]) as node, OrbitClient(node.url) as client:
        await visitor.open(node.http_url)
        calls = [client.actor(Parcel, number).send() for number in range(4)]
        calls.append(client.invoke(AddressableReference.of("Parcel", 4), "send", []))  # as `orbit-lite invoke` does
        for outcome in await asyncio.gather(*calls, return_exceptions=True):
            assert isinstance(outcome, InvocationFailed)
        await client.launch(client.actor(Parcel, 0).store)
        await visitor.sees("#methods", "Parcel.store")
        rows = await visitor.methods()
    assert list(rows) == ["Parcel.send", "Parcel.store"]
    note, calls, failed, median, _ = rows["Parcel.send"]
    assert (note, calls, failed) == ("workflow, 5 launched\nfails with ValueError (ORB-1400)", "5", "5")
    assert float(median.removesuffix(" s")) >= SECONDS
    assert rows["Parcel.store"] == ["workflow, 1 launched", "0", "0", "–", "–"]


async def test_a_steps_call_with_an_idempotency_key_counts_for_its_method(visitor):
    async with OrbitNode(port=0, http_port=0, actors=[Parcel]) as node:
        with pytest.raises(InvocationFailed):
            await node.actor(Parcel, 1).trace()
        await visitor.open(node.http_url)
        await visitor.sees("#methods", "Parcel.track")
        await visitor.sees("#methods", "Parcel.trace")
        await visitor.wait("[...methods.rows].every(row => row.cells[1].textContent === '1')")
        failed = {name: cells[2] for name, cells in (await visitor.methods()).items()}
    assert failed == {"Parcel.trace": "1", "Parcel.track": "1"}


@actor("Gauge")
class Gauge:
    async def read(self) -> None:
        pass


@actor("Scale")
class Scale:
    async def tare(self) -> None:
        raise ZeroDivisionError

    async def settle(self) -> None:
        await asyncio.sleep(0)
        raise LookupError


async def test_a_fast_method_has_microseconds_and_a_failing_one_its_exceptions_class(visitor, capsys):
    async with OrbitNode(port=0, http_port=0, actors=[Gauge, Scale]) as node:
        for _ in range(101):
            await node.actor(Gauge, 1).read()
        for method in (node.actor(Scale, 1).settle, node.actor(Scale, 1).tare, node.actor(Scale, 1).tare):
            with pytest.raises(InvocationFailed):
                await method()
        await visitor.open(node.http_url)
        await visitor.wait("methods.rows.length === 3")
        rows = await visitor.methods()
        assert await asyncio.to_thread(main, ["top", "-e", node.url]) == 0
        labels = [sample.labels for sample in node.actors.samples() if "error_type" in sample.labels]
    assert re.fullmatch(r"[1-9]\d* µs", rows["Gauge.read"][3])
    assert rows["Scale.tare"][0] == "fails with ZeroDivisionError (ORB-1400)"
    assert rows["Scale.settle"][0] == "fails with LookupError (ORB-1400)"
    assert re.search(r"Gauge\.read +\d+ +0 +0\.(?!000)\d{3} ", capsys.readouterr().out)
    assert labels == [
        {"method": "Scale.settle", "error_type": "ORB-1400", "exception_type": "LookupError"},
        {"method": "Scale.tare", "error_type": "ORB-1400", "exception_type": "ZeroDivisionError"},
    ]


def counted_by_metrics(node, method):
    with urlopen(f"{node.http_url}/metrics") as answer:  # noqa: S310
        text = answer.read().decode()
    counts = re.findall(rf'^orbit_actor_call_duration_seconds_count{{.*method="{method}".*}} (\S+)', text, re.MULTILINE)
    return int(sum(map(float, counts)))


async def wait_until_counted(visitor, node):
    """Wait until the page has all calls so far: it then shows a later one."""
    await asyncio.gather(*(node.actor(Parcel, 1).track(True) for _ in range(2)), return_exceptions=True)
    await visitor.wait("methods.rows[0]?.innerText.includes('Parcel.track') && methods.rows[0].cells[2].innerText > 1")


async def test_the_page_and_top_count_as_many_quick_calls_as_the_metrics(visitor, capsys):
    async with OrbitNode(port=0, http_port=0, actors=[Gauge, Parcel]) as node:
        gauge = node.actor(Gauge, 1)
        for _ in range(10_000):
            await gauge.read()
        await visitor.open(node.http_url)
        await wait_until_counted(visitor, node)
        assert await asyncio.to_thread(counted_by_metrics, node, "Gauge.read") == 10_000
        assert (await visitor.methods())["Gauge.read"][1] == "10,000"

        await asyncio.to_thread(main, ["top", "-e", node.url])
        assert re.search(r"Gauge.read +10,000 ", capsys.readouterr().out)

        charted = {"errors": []}
        while sum(charted["errors"]) < 2:  # the charts end a second before the table
            await asyncio.sleep(0.2)
            await asyncio.to_thread(main, ["top", "-e", node.url, "--json"])
            charted = json.loads(capsys.readouterr().out)["load"]
        assert sum(filter(None, charted["calls"])) == 10_002


async def test_a_failing_method_stays_on_top_beside_many_busier_ones(visitor):
    kinds = [actor(f"Busy{number}")(type(f"Busy{number}", (Gauge,), {})) for number in range(55)]
    async with OrbitNode(port=0, http_port=0, actors=[*kinds, Parcel]) as node:
        for kind in kinds * 3:
            await node.actor(kind, 1).read()
        await visitor.open(node.http_url)
        await wait_until_counted(visitor, node)
        assert await visitor.run("methods.rows[1].innerText.startsWith('Busy')")


def count_marks(chart, look):
    """Return a script that counts the separate marks that a chart paints for a series, by the pixels of its paths."""
    return f"""(() => {{
        const paths = [...document.querySelectorAll("#{chart} path.{look}")];
        const box = paths[0].ownerSVGElement.viewBox.baseVal;
        const canvas = new OffscreenCanvas(1200, 100).getContext("2d");
        for (const path of paths) {{
            const [style, scaled] = [getComputedStyle(path), new Path2D()];
            scaled.addPath(new Path2D(path.getAttribute("d")), {{ a: 1200 / box.width }});
            Object.assign(canvas, {{ lineCap: style.strokeLinecap, lineWidth: parseFloat(style.strokeWidth) }});
            canvas.stroke(scaled);
        }}
        const columns = Array.from({{ length: 1200 }}, (_, x) => +canvas.getImageData(x, 0, 1, 100).data.some(Boolean));
        return columns.join("").match(/1+/g)?.length ?? 0;
    }})()"""


async def test_each_rare_call_is_a_point_in_the_charts(visitor):
    async with OrbitNode(port=0, http_port=0, actors=[Parcel]) as node:
        await visitor.open(node.http_url)
        for is_lost in (False, True, False):
            await asyncio.gather(node.actor(Parcel, 1).track(is_lost), return_exceptions=True)
            await asyncio.sleep(3)
        for chart, look, marks in (("latency", "main", 3), ("latency", "second", 3), ("calls", "failed", 1)):
            await visitor.wait(f"{count_marks(chart, look)} === {marks}")
        ended = await visitor.run("performance.getEntriesByType('resource').map(request => request.name)")
        assert f"{node.http_url}/events" not in ended, "the page has given up a node that only had little to do"


@needs.signals
async def test_on_postgresql_a_killed_nodes_calls_stay_and_a_frozen_node_is_lost(visitor, database_url, tmp_path):
    async def calls_shown():
        return (await visitor.methods())["Account.credit"][1]

    settings = {"ORBIT_STATE": database_url, "ORBIT_DIRECTORY": database_url}
    async with Cluster(tmp_path, "--actors", Account.__module__, "--http-port", "0", **settings) as cluster:
        own, other, victim = [await cluster.start(name) for name in "abc"]
        await visitor.open(own.page)
        await visitor.sees("#headline", "All 3 nodes work.")
        async with OrbitClient(own.url) as client:
            await asyncio.gather(*(client.actor(Account, f"k{number}").credit(1) for number in range(90)))
        await visitor.wait("methods.rows[0]?.cells[1].textContent - methods.rows[0]?.cells[2].textContent === 90")
        calls = await calls_shown()
        assert await visitor.run("nodes.rows[2].cells[3].textContent") != "0", "the victim has served no call"

        await victim.kill()
        await visitor.sees("#headline", "2 of 3 nodes work.")
        assert await calls_shown() == calls
        await victim.start()
        await visitor.sees("#headline", "All 3 nodes work.")
        assert await calls_shown() == calls

        os.kill(own.pid, signal.SIGSTOP)
        await visitor.sees("#trouble", "This page has lost its node.")
        for _ in range(2):
            await visitor.click("#pause")
            assert await visitor.texts("#live span, #headline, #summary") == ["no answer", "", ""]
        assert await visitor.run("problems.querySelector('a').port") == other.page.rpartition(":")[2]
        os.kill(own.pid, signal.SIGCONT)
        await visitor.sees("#headline", "All 3 nodes work.")
        assert await visitor.texts("#live span") == ["live"]


async def test_without_a_majority_the_headline_names_the_dead_nodes(visitor, tmp_path):
    own = OrbitNode(node_id="a", port=0, http_port=0, data_dir=tmp_path / "a")
    async with own, Cluster(tmp_path, "--http-port", "off", "--join", own.url) as cluster:
        victims = [await cluster.start(name) for name in "bc"]
        await until(lambda: len(own.consensus.status().configuration.voters) >= 3, every=0.05)
        await visitor.open(own.http_url)
        await visitor.sees("#headline", "All 3 nodes work.")
        for node in victims:
            await node.kill()
        await visitor.sees("h1", "Nobody leads the cluster. b is down, c is down. Nothing can be saved.")


async def test_the_last_of_three_nodes_names_the_two_dead_ones_and_not_itself(visitor, tmp_path):
    async with Cluster(tmp_path, "--http-port", "0") as cluster:
        nodes = cluster.nodes
        await cluster.start("a")
        for name in "bc":
            await cluster.start(name, "--join", nodes["a"].url)
        await visitor.open(nodes["b"].page)
        await visitor.wait("commands.textContent.match(/the leader/g)?.length === 2")  # all three vote
        await visitor.sees("#summary", "a leads")
        await nodes["a"].kill()
        await visitor.wait("/^[bc] leads/.test(summary.textContent)")
        survivor = (await visitor.texts("#summary"))[0][0]
        follower = "c" if survivor == "b" else "b"
        await visitor.open(nodes[survivor].page)
        await visitor.sees("#events", f"{survivor} leads")
        await nodes[follower].kill()
        for text in ("nobody leads", "a is down", f"{follower} is down"):
            await visitor.sees("#events", text)
        assert not re.search(rf"\b{survivor} is (gone|down)", (await visitor.shown("#events"))[0])


@needs.signals
async def test_on_postgresql_a_killed_node_was_lost_and_a_stopped_one_has_left(
    visitor, database_url, tmp_path, monkeypatch
):
    monkeypatch.setattr("orbit_lite.directory.etcd.view._DEPARTED_LEASES", 1)
    settings = {"ORBIT_STATE": database_url, "ORBIT_DIRECTORY": database_url}
    own = OrbitNode(port=0, http_port=0, state=database_url, directory=database_url)
    async with own, Cluster(tmp_path, "--http-port", "off", **settings) as cluster:
        killed, stopped = [await cluster.start(name) for name in "bc"]
        await visitor.open(own.http_url)
        await visitor.sees("#headline", "All 3 nodes work.")
        await killed.kill()
        os.kill(stopped.pid, signal.SIGTERM)
        await visitor.sees("#events", "b was lost")
        await visitor.sees("#events", "c left the cluster")


async def test_on_raft_a_killed_node_that_is_removed_was_lost(visitor, tmp_path):
    own = OrbitNode(node_id="a", port=0, http_port=0, data_dir=tmp_path / "a")
    async with own, Cluster(tmp_path, "--http-port", "off", "--join", own.url) as cluster:
        killed = await cluster.start("b")
        await visitor.open(own.http_url)
        await visitor.sees("#headline", "Both nodes work.")
        await killed.kill()
        await until(lambda: own._visibility.recent.chronicle._lost == {"b"})
        assert await asyncio.to_thread(main, ["raft", "remove", "b", "-e", own.url]) == 0
        await visitor.sees("#events", "b was lost")


def test_a_visitor_from_another_machine_sees_figures_and_notices_a_pulled_cable():
    if (reason := why_not()) is not None:
        pytest.skip(reason)
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
    command = ["unshare", "--net", sys.executable, "-m", "tests.node.admin.page.remote_visit"]
    done = subprocess.run(command, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr

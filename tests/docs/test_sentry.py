"""A service with the recipe for Sentry, and its client, run under sentry-sdk and OpenTelemetry through a restart."""

import json
import os
import re
import subprocess
import sys
import time
from collections import defaultdict
from pathlib import Path

import pytest

from tests import needs
from tests.docs.production import project  # noqa: F401  # a fixture
from tests.laws.serving.ways import PATIENCE, Served

pytestmark = [pytest.mark.slow, needs.signals]

pytest.importorskip("sentry_sdk")
pytest.importorskip("opentelemetry.sdk")

PROGRAMS = Path(__file__).with_name("sentry")


def told(kind, output):
    return [json.loads(facts) for facts in re.findall(rf"{kind} (\{{.*)", output)]


class Client:
    """The process of `watched_client.py`."""

    def __init__(self, process):
        self.process = process
        self.output = ""

    def call(self, *names):
        """Greet these names at once, and return the statuses."""
        print(json.dumps(names), file=self.process.stdin, flush=True)
        for line in self.process.stdout:
            self.output += line
            if rounds := told("ROUND", line):
                return rounds[0]["statuses"]
        raise AssertionError(self.output)


@pytest.mark.parametrize(("way", "sees_tasks"), [("run", "yes"), ("workers", "")])
def test_only_a_bug_gives_an_event_and_all_traces_are_whole(project, tmp_path, reserve_port, way, sees_tasks):  # noqa: F811
    port = reserve_port()
    env = {"PYTHONPATH": os.pathsep.join([str(project), str(PROGRAMS)]), "SEES_TASKS": sees_tasks, "SENTRY_DSN": ""}
    command = [sys.executable, "-m", "watched_client", f"localhost:{port}"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    server_output = ""
    with subprocess.Popen(command, env={**os.environ, **env}, **pipes) as process:
        client = Client(process)
        for names in (["ada", "stranger"], ["bug", "ada"]):
            folder = tmp_path / names[0]
            folder.mkdir()
            with Served(way, "watched_app:app", folder, options=[f"--grpc-port={port}"], env=env) as served:
                until = time.monotonic() + PATIENCE
                while client.call("ada") != ["OK"]:
                    assert time.monotonic() < until
                    time.sleep(0.1)
                assert client.call(*names) == (["OK", "UNKNOWN"] if "bug" in names else ["NOT_FOUND", "OK"])
                assert served.stop() == 0
            server_output += served.log
            assert client.call("ada") == ["UNAVAILABLE"]
        process.stdin.close()
        client.output += process.stdout.read()
    assert process.returncode == 0

    assert told("EVENT", client.output) == []
    (event,) = told("EVENT", server_output)
    assert event == {"errors": ["ZeroDivisionError"], "user": {"id": "bug"}, "tags": {"method": "/hello.Greeter/Greet"}}

    traces = defaultdict(dict)
    for span in told("SPAN", client.output + server_output):
        traces[span["trace"]][span["id"]] = span
    assert len(traces) == sum(round_["calls"] for round_ in told("ROUND", client.output))
    for spans in traces.values():
        assert [span["parent"] for span in spans.values() if span["parent"] not in spans] == [None]
    callers = [traces[span["trace"]][span["parent"]] for span in told("SPAN", server_output)]
    assert {caller["role"] for caller in callers} == {"CLIENT"}
    assert len({caller["id"] for caller in callers}) == len(callers) >= 41

"""`orbit-lite dump` and `timeline`."""

from __future__ import annotations

import io
import json
import sys
from pathlib import Path
from typing import Any

from orbit_lite.cli.cluster import events as events_command
from orbit_lite.node.admin.status.recorder import Event
from tests import needs
from tests.cli.program import Orbit


def event(node: str, at: float, term: int, index: int, text: str) -> str:
    return json.dumps({"node": node, "at": at, "term": term, "index": index, "text": text}) + "\n"


def test_dump_writes_one_event_a_line(orbit: Orbit, node: dict[str, Any], tmp_path: Path) -> None:
    told = orbit("dump", "-e", node["url"], "--out", tmp_path / "events")
    assert "events of (test:one)" in told.out
    events = [json.loads(line) for line in (tmp_path / "events").read_text("utf-8").splitlines()]
    assert events[0].keys() == {"node", "at", "term", "index", "text"}
    assert orbit("dump", "-e", node["url"]).out.startswith('{"node": "(test:one)", ')


@needs.posix_files
def test_only_its_owner_can_read_a_dump_even_if_it_replaces_a_file(orbit, node, tmp_path):
    file = tmp_path / "events"
    file.touch()
    file.chmod(0o644)
    assert orbit("dump", "-e", node["url"], "--out", file).status == 0
    assert file.stat().st_mode & 0o777 == 0o600


def test_timeline_merges_files_by_term_and_entry(orbit: Orbit, tmp_path: Path) -> None:
    (tmp_path / "a").write_text(event("a", 900, 1, 5, "leads in term 1") + event("a", 901, 2, 7, "follows b"), "utf-8")
    (tmp_path / "b").write_text(event("b", 1, 2, 6, "leads in term 2"), "utf-8")
    told = orbit("timeline", tmp_path / "a", tmp_path / "b")
    assert [line.split()[3] for line in told.out.splitlines()[1:]] == ["a", "b", "a"]
    document = orbit("timeline", tmp_path / "a", tmp_path / "b", "--last", 2, "--json").document
    assert [item["text"] for item in document["events"]] == ["leads in term 2", "follows b"]
    assert "2 earlier events are left out" in orbit("timeline", tmp_path / "a", tmp_path / "b", "--last", 1).out


def test_timeline_asks_all_members_by_itself(orbit: Orbit, node: dict[str, Any]) -> None:
    document = orbit("timeline", "-e", node["url"], "--json").document
    assert {item["node"] for item in document["events"]} == {"(test:one)"}
    assert document["silent"] == {}


def test_a_file_of_something_else_is_named_with_its_line(orbit: Orbit, tmp_path: Path) -> None:
    (tmp_path / "a").write_text(event("a", 1, 1, 1, "x") + "{}\n", "utf-8")
    told = orbit("timeline", tmp_path / "a")
    assert told.status == 1
    assert f"{tmp_path / 'a'}:2 is no event" in told.err


def test_a_dump_reads_back_from_a_pipe_that_lacks_its_characters(orbit, node, monkeypatch):
    from_node = ("Zoë🦊", [Event(1.0, 1, 1, "Zoë🦊")])
    monkeypatch.setattr(events_command, "ask", lambda node, question: from_node)
    pipe = io.TextIOWrapper(io.BytesIO(), "cp1252")
    monkeypatch.setattr(sys, "stdout", pipe)
    assert orbit("dump", "-e", node["url"]).status == 0
    assert json.loads(pipe.buffer.getvalue().decode())["text"] == "Zoë🦊"

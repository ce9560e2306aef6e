"""A watch returns each event once and in whole revisions, however etcd cuts its responses and streams break."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.errors import AuthenticationError, OrbitError
from orbit_lite.etcd import cursor as module
from orbit_lite.etcd.cursor import Cursor, has_watch_fixes
from orbit_proto import etcdserverpb as pb

pytestmark = pytest.mark.quick

FAR_AHEAD = pb.ResponseHeader(revision=1000)


def events(history: list[tuple[int, str]]) -> list[pb.Event]:
    return [pb.Event(kv=pb.KeyValue(key.encode(), mod_revision=revision)) for revision, key in history]


@given(st.lists(st.integers(1, 4), min_size=1, max_size=6), st.data())
def test_fragments_and_broken_streams_lose_and_repeat_nothing(sizes: list[int], data: st.DataObject) -> None:
    history = [(revision, f"k{number}") for revision, size in enumerate(sizes, 1) for number in range(size)]
    cursor, seen = Cursor(0), list[tuple[int, str]]()
    for responses in [*data.draw(st.lists(st.integers(0, 3), max_size=4)), len(history)]:
        cursor.receive(pb.WatchResponse(FAR_AHEAD, created=True))
        start = (cursor.revision or 0) + data.draw(st.integers(0, 1))
        rest = [event for event in history if event[0] >= start]
        for _ in range(responses):
            if not rest:
                break
            size = data.draw(st.integers(1, len(rest)))
            part, rest = rest[:size], rest[size:]
            batch = cursor.receive(pb.WatchResponse(FAR_AHEAD, fragment=bool(rest), events=events(part)))
            seen += [(event.revision, event.key) for event in batch]
            assert seen == [event for event in history if event[0] <= (cursor.revision or 0)]
    assert seen == history


def test_progress_advances_a_watch_but_never_sets_it_back() -> None:
    cursor = Cursor(5)
    cursor.receive(pb.WatchResponse(FAR_AHEAD))
    cursor.receive(pb.WatchResponse(pb.ResponseHeader(revision=7)))
    assert cursor.revision == 1000


def test_a_watch_that_is_created_and_cancelled_at_once_has_failed() -> None:
    with pytest.raises(AuthenticationError):
        Cursor(None).receive(
            pb.WatchResponse(created=True, canceled=True, cancel_reason="etcdserver: permission denied")
        )


def test_endless_fragments_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_REVISION_BYTES", 500)
    cursor, fragment = Cursor(0), pb.WatchResponse(fragment=True, events=events([(1, "a"), (1, "b")]))
    cursor.receive(fragment)
    with pytest.raises(OrbitError, match="one revision"):
        cursor.receive(fragment)


def test_only_recent_versions_are_asked_for_progress() -> None:
    versions = ["", "nonsense", "3.4.23", "3.5.9", "3.5.18", "3.10.0-rc.1"]
    assert list(filter(has_watch_fixes, versions)) == versions[-2:]

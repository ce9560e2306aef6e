"""The flight recorder of one node, and the merged story of several."""

from __future__ import annotations

import logging
from collections.abc import Iterator

import pytest

from orbit_lite.node.admin.status.recorder import Event, Recorder, merge
from orbit_lite.telemetry.logs import LastResort

pytestmark = pytest.mark.repeated(by="oldest")


@pytest.fixture
def recorder() -> Iterator[Recorder]:
    made = Recorder()
    made.listen()
    yield made
    made.close()


def texts(recorder: Recorder) -> list[str]:
    return [event.text for event in recorder.events]


def test_an_event_has_the_position_in_the_log_of_its_moment(recorder: Recorder) -> None:
    recorder.note("before consensus")
    recorder.position = lambda: (3, 17)
    recorder.note("leads in term 3")
    assert [(event.term, event.index) for event in recorder.events] == [(0, 0), (3, 17)]


def test_warnings_are_events_without_their_traceback(recorder: Recorder) -> None:
    logging.getLogger("orbit_lite.node").warning("node %s is late\nby a lot", "n1")
    logging.getLogger("orbit_lite.node").debug("no event")
    assert texts(recorder) == ["warning: node n1 is late\\nby a lot"]


def test_an_event_has_no_secrets(recorder: Recorder) -> None:
    """Everybody who may see the admin page sees the errors."""
    logging.getLogger("orbit_lite.rpc").error("refused: authorization: Bearer %s", "k3Xw-9fQe")
    assert texts(recorder) == ["error: refused: authorization: [redacted]"]


def test_arguments_that_do_not_fit_harm_nobody(recorder: Recorder) -> None:
    recorder.handle(
        logging.makeLogRecord({"levelno": logging.ERROR, "levelname": "ERROR", "msg": "%d", "args": ("x",)})
    )
    assert texts(recorder) == ["error: %d (its arguments do not fit: TypeError)"]


def test_a_repeated_warning_leaves_room_for_others(recorder: Recorder) -> None:
    recorder.note("an election")
    for number in range(5_000):
        logging.getLogger("orbit_lite.actors").error("call %d failed", number)
    assert texts(recorder) == ["an election", *(f"error: call {number} failed" for number in range(3))]


def test_memory_is_bounded(recorder: Recorder) -> None:
    for number in range(3_000):
        recorder.note(f"{number} {'x' * 10_000}")
    assert len(recorder.events) == 2_000
    assert len(recorder.events[-1].text) < 1_000


def test_a_recorder_does_not_silence_the_last_resort(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    logger = logging.getLogger("orbit_lite")
    monkeypatch.setattr(logger, "propagate", False)  # pytest has handlers on the root
    monkeypatch.setattr(logger, "handlers", [LastResort()])  # as in a new process
    recorder = Recorder()
    recorder.listen()
    try:
        logging.getLogger("orbit_lite.test").warning("somebody has to see this")
    finally:
        recorder.close()
    assert "somebody has to see this" in capsys.readouterr().err


def test_the_events_of_all_nodes_are_in_the_order_of_the_log_though_clocks_differ() -> None:
    a = [Event(100.0, 1, 5, "leads"), Event(101.0, 2, 9, "follows b")]
    b = [Event(5.0, 1, 6, "candidate"), Event(6.0, 2, 8, "leads")]
    assert [(name, event.text) for name, event in merge({"a": a, "b": b})] == [
        ("a", "leads"),
        ("b", "candidate"),
        ("b", "leads"),
        ("a", "follows b"),
    ]

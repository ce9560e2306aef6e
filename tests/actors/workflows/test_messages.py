"""The forms of the calls about runs are those that released nodes send, save and expect."""

import json

import pytest

from orbit_lite.actors.runs.links import ChildRun, Parent
from orbit_lite.actors.runs.rows import Retry
from orbit_lite.actors.workflows import messages
from orbit_lite.actors.workflows.actions import Action, RunRequest
from orbit_lite.actors.workflows.messages import Start, StartChild, Stop, StoppedChild
from orbit_lite.errors import InvocationFailed

PARENT = Parent("Order:s:7", "p", "signal")
ORIGIN = ["Order:s:7", "p", "signal"]


@pytest.mark.parametrize(
    ("retry", "key", "placement", "end"),
    [
        (None, "", None, [False]),
        (Retry.CHECKED, "k:1", None, ["retry", "k:1"]),
        (Retry.FORCED, "", {"priority": 2}, ["force", "", {"priority": 2}]),
    ],
)
def test_the_start_of_a_child(retry, key, placement, end):
    child = ChildRun("Box:s:1", "pack", "c", "signal", key, placement)
    form = messages.start_child_arguments(child, PARENT, "[1]", retry)
    assert form == ["child", "pack", "c", "[1]", ORIGIN, *end]
    assert messages.parse(form) == StartChild("pack", "c", "[1]", PARENT, retry, key, placement)


@pytest.mark.parametrize(
    ("action", "came", "end"), [(Action.CANCEL, 0, [True]), (Action.TERMINATE, 9, ["terminate", 9])]
)
def test_the_stop_of_a_child(action, came, end):
    form = messages.stop_child_arguments(ChildRun("Box:s:1", "pack", "c", "signal", ""), PARENT, action, "[]", came)
    assert form == ["child", "pack", "c", "[]", ORIGIN, *end]
    assert messages.parse(form) == Stop("c", action, child=StoppedChild("pack", PARENT), came=came)


def test_a_saved_stop():
    stop = Stop("c", Action.CANCEL, True, StoppedChild("pack", PARENT), "key", 9)
    text = messages.saved_stop_text(stop)
    assert json.loads(text) == ["stop", "c", "cancel", True, ["pack", ORIGIN], "key", 9]
    assert messages.parse_saved_stop(text) == stop


@pytest.mark.parametrize(
    ("asked", "operation", "arguments"),
    [
        (RunRequest(Action.STATUS, "r"), "status", ("r",)),
        (RunRequest(Action.CANCEL, "r", is_repeat=True), "cancel", ("r", True)),
        (RunRequest(Action.RETRY, "r"), "retry", ("r", False)),
        (RunRequest(Action.FORCE_RETRY, "r"), "retry", ("r", True)),
    ],
)
def test_the_flag_of_a_caller_repeats_a_stop_or_forces_a_retry(asked, operation, arguments):
    assert messages.caller_form(asked) == (operation, arguments)
    assert messages.parse_run_request(operation, *arguments) == asked


def test_a_start_names_its_launcher_beside_its_id_and_has_a_placement_or_waits():
    assert messages.parse_start([7, "ann"], "[]", {"priority": 1}) == Start("7", "ann", "[]", {"priority": 1}, False)
    assert messages.parse_start(None, "[]", True) == Start(None, None, "[]", None, True)


def test_an_unknown_operation_is_refused_in_the_words_that_senders_look_for():
    with pytest.raises(InvocationFailed, match="cannot do 'fork'"):
        messages.parse(["fork", "r"])

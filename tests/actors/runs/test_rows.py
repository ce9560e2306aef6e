"""The stored form of runs."""

import json
from dataclasses import dataclass

from orbit_lite.actors.runs.rows import Retry, RunRow, Signal, StepRow
from orbit_lite.actors.runs.states import RunState, StepKind, StepState


@dataclass
class Later(Signal):
    ADDED = ("sender",)

    sender: str = ""


def test_a_release_passes_over_the_fields_that_were_added_after_it():
    row = Later("go:{", "1", at=5, sender='a"}\n')
    assert Later.read(row.to_bytes()) == row
    assert Signal.read(row.to_bytes()) == Signal("go:{", "1", at=5)
    assert json.loads(row.to_bytes().splitlines()[0]) == [1, {"name": "go:{", "at": 5}]  # as 0.2.0 reads it


#: As release 0.3.0 writes them.
RELEASED_RUN = (
    b'[1,{"id":{"followers":[["Order:s:8","q","l"]],"children":[["Box:s:1","pack","c","m","",{"priority":2}]],'
    b'"ticket":["mail","0a","Order:s:7","r","eu",1,"",true]},"id":"r","method":"ship","uid":"0000000000000000",'
    b'"status":"waiting","created":5,"waits":["go"],"parent":["Order:s:7","p","k"]}]\n[1]\n'
)
RELEASED_STEP = (
    b'[1,{"kind":{"after":0,"calls":[["Box:s:1.add","d1","7"]],"spent":1,"child":["Box:s:1","pack","c","m","",null],'
    b'"retry":"force","anchor":0,"branch":"0","hint":"","function":""},"kind":"child","count":1,"number":3,'
    b'"status":"started","digest":"","attempts":0,"began":0,"at":0,"name":"pack"}]\n'
)


def test_the_parts_of_a_run_are_read_into_named_types_and_written_as_they_were():
    run = RunRow.read(RELEASED_RUN)
    assert run.status is RunState.WAITING
    assert [parent.run for parent in run.parents] == ["p", "q"]
    assert (run.ticket.queue, run.children[0].placement) == ("mail", {"priority": 2})
    assert run.to_bytes() == RELEASED_RUN


def test_the_parts_of_a_step_are_read_into_named_types():
    step = StepRow.read(RELEASED_STEP)
    assert step.kind is StepKind.CHILD
    assert step.status is StepState.STARTED
    assert step.retry is Retry.FORCED
    assert (step.child.id, step.calls[0].result) == ("c", "7")
    assert StepRow.read(step.to_bytes()) == step

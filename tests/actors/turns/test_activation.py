"""What a life of a durable actor decides to commit."""

from __future__ import annotations

from orbit_lite.actors.turns.activation import Activation
from orbit_lite.model import AddressableReference
from orbit_lite.model.records import ANSWERS_KEPT, Change, Life

ALICE = AddressableReference.of("Account", "alice")


def life(**claimed: object) -> Activation:
    return Activation(ALICE, Life(7, 3, b"old", **claimed), b"old", now=0.0)  # type: ignore[arg-type]


def test_a_change_builds_on_the_version_that_was_read() -> None:
    alice = life()
    alice.keep(b"new")
    first = alice.change({"id": "1"})
    assert first == Change(ALICE, 7, 3, 4, b"new", {"id": "1"})
    alice.accept(first, now=float)
    alice.keep(b"newer")
    assert alice.change() == Change(ALICE, 7, 4, 5, b"newer")


def test_calls_that_only_read_leave_the_version() -> None:
    alice = life()
    alice.keep(b"old")
    assert alice.change() == Change(ALICE, 7, 3, 3, b"old")


def test_a_transaction_keeps_the_state_of_each_call_and_rolls_all_of_them_back() -> None:
    alice = life()
    alice.keep(b"one")
    alice.keep(b"two")
    assert (alice.state, alice.change().state) == (b"two", b"two")
    alice.roll_back()
    assert (alice.state, alice.has_changed) == (b"old", False)


def test_the_answers_of_repeated_calls_are_kept_for_their_time() -> None:
    alice = life(repeated={"a": "1"})
    assert alice.answer("a") == "1"
    for now, call in ((1.0, "b"), (ANSWERS_KEPT + 0.5, "c")):
        alice.accept(alice.change(repeated={call: "2"}), now=lambda now=now: now)
    assert [alice.answer(call) for call in "abc"] == [None, "2", "2"]

from __future__ import annotations

import pytest
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from orbit_lite.actors.call import ActorCall
from orbit_lite.actors.mailbox import Mailbox, MailboxState
from orbit_lite.errors import Executed, InternalError, OverloadedError
from orbit_lite.model import AddressableReference, NodeId
from orbit_lite.model.participation import TransactionContext

pytestmark = pytest.mark.quick

CAPACITY = 3


def reference(key: str = "alice") -> AddressableReference:
    return AddressableReference.of("Account", key)


def call(key: str = "alice", *, parent: ActorCall | None = None, owner: object = None, size: int = 0) -> ActorCall:
    return ActorCall(owner, reference(key), "method", parent, size=size)


def active() -> Mailbox:
    mailbox: Mailbox = Mailbox(CAPACITY)
    mailbox.begin()
    assert mailbox.activated() is None
    return mailbox


# ---------------------------------------------------------------- turns


def test_calls_wait_for_the_activation_and_then_run_in_their_order() -> None:
    mailbox: Mailbox = Mailbox(CAPACITY)
    first, second = call(), call()
    assert not mailbox.admit(first)
    mailbox.begin()
    assert not mailbox.admit(second)
    assert mailbox.activated() is first
    assert mailbox.finish() is second
    assert mailbox.finish() is None
    assert mailbox.is_idle


def test_an_idle_actor_runs_a_call_at_once() -> None:
    mailbox = active()
    assert mailbox.admit(call())
    assert mailbox.state is MailboxState.BUSY
    assert not mailbox.admit(call())


def test_a_full_mailbox_refuses_and_has_not_changed() -> None:
    mailbox = active()
    mailbox.admit(call())
    waiting = [call() for _ in range(CAPACITY)]
    for one in waiting:
        mailbox.admit(one)
    with pytest.raises(OverloadedError, match=f"mailbox of Account:alice is full: {CAPACITY} calls wait") as raised:
        mailbox.admit(call())
    assert raised.value.executed is Executed.NO
    assert [mailbox.finish() for _ in range(CAPACITY)] == waiting


def test_before_the_first_turn_there_is_room_for_the_call_that_will_run_too() -> None:
    mailbox: Mailbox = Mailbox(CAPACITY)
    for _ in range(CAPACITY + 1):
        mailbox.admit(call())
    with pytest.raises(OverloadedError):
        mailbox.admit(call())


def test_waiting_calls_are_bounded_in_bytes_too_except_a_single_one() -> None:
    mailbox: Mailbox = Mailbox(CAPACITY, 100)
    mailbox.begin()
    mailbox.activated()
    assert mailbox.admit(call(size=1_000))
    large, small = call(size=1_000), call(size=40)
    assert not mailbox.admit(large)
    with pytest.raises(OverloadedError, match="1 calls wait, with 1000 bytes"):
        mailbox.admit(call(size=1))
    assert mailbox.withdraw(large)
    assert not mailbox.admit(small)
    assert not mailbox.admit(call(size=60))
    with pytest.raises(OverloadedError):
        mailbox.admit(call(size=1))
    assert mailbox.finish() is small
    assert not mailbox.admit(call(size=40))


def test_a_call_that_is_withdrawn_leaves_room_and_gets_no_turn() -> None:
    mailbox = active()
    mailbox.admit(call())
    gone, stays = call(), call()
    mailbox.admit(gone)
    mailbox.admit(stays)
    assert mailbox.withdraw(gone)
    assert not mailbox.withdraw(gone)
    assert mailbox.depth == 1
    assert mailbox.finish() is stays


def test_calls_that_come_during_deactivation_wait_for_the_next_life() -> None:
    mailbox = active()
    assert mailbox.retire()
    late = call()
    assert not mailbox.admit(late)
    assert mailbox.retired()
    assert mailbox.state is MailboxState.NEW
    mailbox.begin()
    assert mailbox.activated() is late


def test_a_deactivation_that_nobody_disturbs_is_the_end() -> None:
    mailbox = active()
    mailbox.retire()
    assert not mailbox.retired()
    assert mailbox.state is MailboxState.CLOSED


def test_a_busy_actor_does_not_retire() -> None:
    mailbox = active()
    mailbox.admit(call())
    assert not mailbox.retire()


def test_a_failed_activation_hands_all_calls_back_in_their_order() -> None:
    mailbox: Mailbox = Mailbox(CAPACITY)
    calls = [call(), call()]
    for one in calls:
        mailbox.admit(one)
    mailbox.begin()
    assert mailbox.close() == calls
    assert mailbox.state is MailboxState.CLOSED


def test_its_state_is_seen_in_one_line() -> None:
    mailbox = active()
    mailbox.admit(call())
    mailbox.admit(call())
    assert repr(mailbox) == "<Mailbox busy, 1 waiting>"


class Machine(RuleBasedStateMachine):
    """Any order of inputs: those that a state allows do what a plain list would, all others are InternalErrors."""

    def __init__(self) -> None:
        super().__init__()
        self.mailbox: Mailbox = Mailbox(CAPACITY)
        self.waiting: list[ActorCall] = []
        self.current: ActorCall | None = None
        self.state = MailboxState.NEW

    def next_turn(self, given: ActorCall | None) -> None:
        assert given is (self.waiting[0] if self.waiting else None)
        self.current = self.waiting.pop(0) if self.waiting else None
        self.state = MailboxState.BUSY if self.current else MailboxState.IDLE

    @rule()
    @precondition(lambda self: self.state is not MailboxState.CLOSED)
    def admit(self) -> None:
        new = call()
        if self.state is MailboxState.IDLE:
            assert self.mailbox.admit(new)
            self.current, self.state = new, MailboxState.BUSY
        elif len(self.waiting) < CAPACITY + (self.current is None):
            assert not self.mailbox.admit(new)
            self.waiting.append(new)
        else:
            with pytest.raises(OverloadedError):
                self.mailbox.admit(new)

    @rule()
    @precondition(lambda self: self.waiting)
    def withdraw(self) -> None:
        assert self.mailbox.withdraw(self.waiting.pop())

    @rule()
    @precondition(lambda self: self.state is MailboxState.NEW)
    def begin(self) -> None:
        self.mailbox.begin()
        self.state = MailboxState.ACTIVATING

    @rule()
    @precondition(lambda self: self.state is MailboxState.ACTIVATING)
    def activated(self) -> None:
        self.next_turn(self.mailbox.activated())

    @rule()
    @precondition(lambda self: self.state is MailboxState.BUSY)
    def finish(self) -> None:
        self.next_turn(self.mailbox.finish())

    @rule()
    def retire(self) -> None:
        assert self.mailbox.retire() == (self.state is MailboxState.IDLE)
        if self.state is MailboxState.IDLE:
            self.state = MailboxState.RETIRING

    @rule()
    @precondition(lambda self: self.state is MailboxState.RETIRING)
    def retired(self) -> None:
        assert self.mailbox.retired() == bool(self.waiting)
        self.state = MailboxState.NEW if self.waiting else MailboxState.CLOSED

    @rule()
    @precondition(lambda self: self.state is MailboxState.BUSY)
    def restart(self) -> None:
        self.mailbox.restart()
        self.current, self.state = None, MailboxState.RETIRING

    @rule()
    def everything_else_is_illegal(self) -> None:
        allowed = {
            "begin": MailboxState.NEW,
            "activated": MailboxState.ACTIVATING,
            "close": MailboxState.ACTIVATING,
            "finish": MailboxState.BUSY,
            "restart": MailboxState.BUSY,
            "retired": MailboxState.RETIRING,
        }
        for name, state in allowed.items():
            if state is not self.state:
                with pytest.raises(InternalError, match=f"{name} while {self.state.value}"):
                    getattr(self.mailbox, name)()

    @invariant()
    def agrees_with_the_model(self) -> None:
        assert self.mailbox.state is self.state
        assert self.mailbox.depth == len(self.waiting)
        assert self.mailbox.current is self.current or self.state is not MailboxState.BUSY


TestMachine = Machine.TestCase


def test_a_closed_mailbox_takes_no_call() -> None:
    mailbox = active()
    mailbox.retire()
    mailbox.retired()
    with pytest.raises(InternalError, match="admit while closed"):
        mailbox.admit(call())


# ---------------------------------------------------------------- locks


def transaction(since: int, name: str = "t", number: int = 0) -> TransactionContext:
    return TransactionContext(since, name, 0, NodeId("node-1"), number)


def call_of(holder: TransactionContext) -> ActorCall:
    made = ActorCall(None, reference(), "method")
    made.transaction = holder
    return made


def test_a_locked_actor_runs_only_calls_of_its_transaction() -> None:
    mailbox, holder = active(), transaction(1)
    assert mailbox.admit(call_of(holder))
    other, same = call(), call_of(holder)
    assert not mailbox.admit(other)
    assert not mailbox.admit(same)
    assert mailbox.finish() is same
    assert mailbox.finish() is None
    assert mailbox.state is MailboxState.LOCKED
    assert mailbox.admit(call_of(holder))
    assert mailbox.finish() is None
    assert mailbox.unlock() is other
    assert mailbox.holder is None


def test_a_locked_actor_does_not_retire() -> None:
    mailbox = active()
    mailbox.admit(call_of(transaction(1)))
    mailbox.finish()
    assert not mailbox.retire()
    assert mailbox.unlock() is None
    assert mailbox.retire()


def test_the_oldest_transaction_gets_the_lock_first() -> None:
    mailbox = active()
    mailbox.admit(call_of(transaction(5)))
    young, old, second_of_old = call_of(transaction(9)), call_of(transaction(7)), call_of(transaction(7))
    for waiting in (young, old, second_of_old):
        mailbox.admit(waiting)
    mailbox.finish()
    assert mailbox.unlock() is old
    assert mailbox.finish() is second_of_old
    mailbox.finish()
    assert mailbox.unlock() is young


def test_a_plain_call_is_passed_only_by_transactions_older_than_one_before_it() -> None:
    mailbox = active()
    mailbox.admit(call_of(transaction(1)))
    before, plain, older, younger = call_of(transaction(5)), call(), call_of(transaction(3)), call_of(transaction(7))
    for waiting in (before, plain, older):
        mailbox.admit(waiting)
    mailbox.finish()
    assert mailbox.unlock() is older
    mailbox.admit(younger)
    mailbox.finish()
    assert mailbox.unlock() is before
    mailbox.finish()
    assert mailbox.unlock() is plain
    assert mailbox.finish() is younger


def test_a_holder_is_wanted_when_an_older_transaction_waits() -> None:
    mailbox = active()
    mailbox.admit(call_of(transaction(5, "holder")))
    assert not mailbox.is_wanted
    mailbox.admit(call_of(transaction(6)))
    mailbox.admit(call_of(transaction(5, "later name")))
    assert not mailbox.is_wanted
    mailbox.admit(call_of(transaction(4)))
    assert mailbox.is_wanted


def test_a_new_attempt_wants_the_lock_of_the_last_one() -> None:
    mailbox = active()
    mailbox.admit(call_of(transaction(5, number=1)))
    mailbox.admit(call_of(transaction(5, number=2)))
    assert mailbox.is_wanted


def test_a_running_method_can_lock_its_own_actor() -> None:
    mailbox, holder = active(), transaction(1)
    mailbox.admit(call())
    mailbox.lock(holder)
    waiting = call()
    mailbox.admit(waiting)
    assert mailbox.unlock() is None
    assert mailbox.finish() is waiting


# ---------------------------------------------------------------- circles


def test_a_call_from_outside_is_in_no_circle() -> None:
    assert call().circle() is None


def test_an_actor_that_calls_itself_would_wait_for_itself() -> None:
    outer = call("alice")
    inner = call("alice", parent=outer)
    assert inner.circle() == [outer, inner]


def test_a_circle_is_found_through_other_actors_and_told_from_its_beginning() -> None:
    outside, first, second = call("x"), call("alice"), call("bob")
    first.parent, second.parent = outside, first
    last = call("alice", parent=second)
    assert [str(step) for step in last.circle() or ()] == [
        "Account:alice.method",
        "Account:bob.method",
        "Account:alice.method",
    ]


def test_calls_of_different_actors_are_no_circle() -> None:
    assert call("carol", parent=call("bob", parent=call("alice"))).circle() is None


def test_the_same_name_in_another_system_is_another_actor() -> None:
    assert call("alice", owner="there", parent=call("alice", owner="here")).circle() is None


def test_a_method_that_has_returned_holds_nobody_up() -> None:
    outer = call("alice")
    inner = call("alice", parent=outer)
    outer.end()
    assert inner.circle() is None


def test_calls_do_not_remember_callers_that_are_over() -> None:
    """Else a background task that calls, whose callee leaves a background task that calls … would remember them all."""
    outer = call("alice")
    middle = call("bob", parent=outer)
    outer.end()
    middle.end()
    assert middle.parent is None
    assert call("carol", parent=middle).parent is None


def test_a_call_shows_hostile_names_on_one_line() -> None:
    shown = str(ActorCall(None, reference("a\nb"), "m\x1b[0m"))
    assert shown == r"Account:a\nb.m\x1b[0m"

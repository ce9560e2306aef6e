"""Exceptions travel as JSON, and only known classes come back."""

from __future__ import annotations

import asyncio
import json
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from functools import partial
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite import actor
from orbit_lite.actors.raised import read_exception, registered_class, write_exception
from orbit_lite.errors import InvocationFailed, Status, TransactionAborted
from orbit_lite.rpc import Metadata
from orbit_lite.rpc.wire import errors as rpc_errors
from orbit_lite.testing import MemoryNode
from tests.helpers.bank import Balance

pytestmark = pytest.mark.pypy


class Refused(Exception):
    def __init__(self, missing: int, *, note: str) -> None:
        super().__init__(f"{missing} cents are missing")
        self.missing = missing
        self.note = note


@dataclass
class Late(Exception):
    hours: int


@given(st.integers(), st.text(st.characters(exclude_categories=["Cs"]), max_size=100))
def test_an_exception_comes_back_with_arguments_and_attributes(missing: int, note: str) -> None:
    text = write_exception(Refused(missing, note=note))
    Metadata([("orbit-raised", text)])  # raises an error for what metadata cannot hold
    error = read_exception(text, [KeyError, Refused])
    assert isinstance(error, Refused)
    assert (error.missing, error.note, str(error)) == (missing, note, f"{missing} cents are missing")


def test_a_dataclass_may_be_an_exception() -> None:
    assert read_exception(write_exception(Late(5)), [Late]) == Late(5)


@pytest.mark.parametrize(("value", "arrives"), [(object(), "<object>"), (float("nan"), "<float>"), ("x" * 5000, "xxx")])
def test_a_value_that_cannot_travel_is_replaced_and_the_class_stays(value: object, arrives: str) -> None:
    text = write_exception(KeyError(5, value))
    error = read_exception(text, [KeyError])
    assert isinstance(error, KeyError)
    assert (len(text) < 4096, error.args[0], error.args[1][: len(arrives)]) == (True, 5, arrives)
    assert "args[1]" in error.__notes__[0]


@dataclass
class Line:
    price: Decimal


class Short(Exception):
    def __init__(self, line: Line, due: date) -> None:
        super().__init__(line, Decimal("1.10"))
        self.line, self.due, self.tried = line, due, (1, 2)


def test_values_are_converted_by_their_annotation_or_their_type() -> None:
    raised = Short(Line(Decimal(5)), date(2030, 1, 2))
    error = read_exception(write_exception(raised), [Short])
    assert (type(error), error.args, vars(error)) == (Short, raised.args, vars(raised))


def test_an_error_of_the_system_keeps_its_number_and_its_file() -> None:
    raised = FileNotFoundError(2, "No such file", "a.txt")
    error = read_exception(write_exception(raised, OSError), [OSError])
    assert (type(error), error.errno, str(error)) == (FileNotFoundError, 2, str(raised))


def test_a_caller_without_the_subclass_gets_the_nearest_base() -> None:
    class Declined(Refused): ...

    class Expired(Declined): ...

    text = write_exception(Expired(5, note=""), Refused)
    assert json.loads(text)[0] == "Refused"  # all that a caller needs to know
    assert type(read_exception(text.replace("Expired", "Stolen"), [Refused])) is Declined


class PaymentError(Exception): ...


class CardExpired(PaymentError): ...


@dataclass(frozen=True)
class TooMuch(Exception):
    limit: Decimal


@dataclass(frozen=True, slots=True)
class TooLate(Exception):
    hours: int


ERRORS = [CardExpired("03/20"), TooMuch(Decimal(5)), TooLate(hours=2)]


@actor("Till", errors=[PaymentError, TooMuch, TooLate])
class Till:
    state: Balance

    async def pay(self, number: int) -> None:
        raise ERRORS[number]


@pytest.mark.parametrize("in_transaction", [False, True])
@pytest.mark.parametrize("number", range(len(ERRORS)))
async def test_subclasses_and_frozen_dataclasses_keep_their_class(number: int, in_transaction: bool) -> None:
    async with MemoryNode(actors=[Till]) as node:
        pay = partial(node.actor(Till, "a").pay, number)
        (error,) = await asyncio.gather(node.transact(pay) if in_transaction else pay(), return_exceptions=True)
    assert error is not ERRORS[number]
    assert repr(error) == repr(ERRORS[number])


def test_the_errors_of_the_library_are_no_registered_subclass() -> None:
    assert registered_class(CardExpired(), [Exception, PaymentError]) is PaymentError
    assert registered_class(TransactionAborted("in conflict"), [Exception]) is None


@pytest.mark.parametrize(
    "text",
    ["", "{}", "[]", '["Late"]', '["Late",5,{}]', '["Late",[5],[]]', '["SystemExit",[5],{}]', '[["Late"],[5],{}]'],
)
def test_any_other_text_stands_for_no_exception(text: str) -> None:
    assert read_exception(text, [Late]) is None


def test_a_peer_cannot_set_what_python_itself_uses() -> None:
    error: Any = read_exception('["Late",[5],{"hours":5,"__notes__":5,"__class__":5}]', [Late])
    assert vars(error) == {"hours": 5}


@pytest.mark.parametrize("is_new_process", [False, True])
def test_a_peers_error_keeps_both_of_its_classes(monkeypatch, is_new_process):
    def received(status):
        return rpc_errors.rpc_error(status, "no", metadata={"orbit-code": InvocationFailed.orb_code})

    errors = [InvocationFailed.because("no"), received(Status.ABORTED), received(Status.NOT_FOUND)]
    assert len({type(error) for error in errors}) == 3
    for error in errors:
        text = write_exception(error, Exception)
        if is_new_process:
            monkeypatch.setattr(rpc_errors, "_COMBINED", {})
        copy = read_exception(text, [Exception])
        assert (type(copy).__mro__[1:], str(copy)) == (type(error).__mro__[1:], str(error))

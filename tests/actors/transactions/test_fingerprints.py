"""Which functions and arguments count as the same work."""

import enum
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from functools import partial, wraps
from itertools import combinations
from uuid import UUID

import pytest

from orbit_lite import IdempotencyKeyReused
from orbit_lite.actors.call import ActorCall, current_call
from orbit_lite.actors.transactions.fingerprints import Fingerprints, as_of_client, is_of_node
from orbit_lite.actors.workers import worker_step_key
from orbit_lite.errors import Executed
from orbit_lite.model import AddressableReference


@dataclass
class Order:
    cents: int
    client: object


class Kind(enum.Enum):
    CHARGE = "charge"
    REFUND = "refund"


def pay(*args, **keywords):
    pass


def text(*args, function=pay):
    return Fingerprints("order", function, args).text


def data():
    return [
        *(None, True, 1, 2, 10**5000, 1.5, "1", "\ud800", b"1", Decimal("1.5"), UUID(int=1), date(2027, 1, 1), *Kind),
        *([], [1], [1, 2], [2, 1], [[1], 2], {"a": 1}, {"a": 2}, {"b": 1}, {1, 3}),
        *(Order(1, None), Order(2, None), *(AddressableReference.of("Account", key) for key in (7, "7"))),
    ]


def no_data():
    cycle = [1]
    cycle += [cycle, cycle]
    return [cycle, object(), Order(1, object()), Order(2, object())]


def values():
    return data() + no_data()


def test_equal_data_is_the_same_work_and_other_data_is_not():
    texts = list(map(text, values()))
    assert texts == list(map(text, values()))
    assert all(one != other for one, other in combinations(texts, 2))


def test_order_and_the_kind_of_a_sequence_do_not_count():
    assert text({"a": 1, "b": 2}, {0, 8}, [1]) == text({"b": 2, "a": 1}, {8, 0}, (1,))


def test_an_iterator_is_not_used_up():
    text(numbers := iter([1]))
    assert list(numbers) == [1]


def test_a_lazy_object_is_not_loaded():
    class Lazy:
        @property
        def __class__(self):  # as Django's `request.user`, whose query must not run in an event loop
            raise AssertionError

    assert text(Lazy(), function=closure_over(Lazy())) == text(object(), function=closure_over(object()))


def test_a_function_counts_by_its_name_and_the_arguments_of_a_partial():
    assert text(function=wraps(pay)(lambda: None)) == text()
    functions = [pay, text, partial(pay, 1), partial(pay, 2), partial(pay, cents=1), partial(pay, cents=2)]
    assert len({text(function=function) for function in functions}) == len(functions)


def closure_over(value):
    return lambda: pay(value)


def default_of(value):
    return lambda order=value: pay(order)


def keyword_default_of(value):
    return lambda *, order=value: pay(order)


@pytest.mark.parametrize("capture", [closure_over, default_of, keyword_default_of])
def test_the_values_that_a_nested_function_captures_count_as_arguments(capture):
    saved = [f"null{text(function=capture(value))}" for value in data()]
    for number, value in enumerate(data()):
        repeat = Fingerprints("order", capture(value), [])
        repeat.check(saved[number])
        for other in saved[:number] + saved[number + 1 :]:
            with pytest.raises(IdempotencyKeyReused):
                repeat.check(other)


@pytest.mark.parametrize("capture", [closure_over, default_of, keyword_default_of])
def test_a_captured_value_does_not_count_unless_it_is_data_throughout(capture):
    assert len({text(function=capture(value)) for value in no_data()}) == 1


def test_a_captured_value_that_is_too_deep_for_an_argument_does_not_count():
    deep = None
    for _ in range(5_000):
        deep = Order(1, deep)
    assert text(function=closure_over(deep)) == text(function=closure_over(object()))


@pytest.mark.parametrize("kind", [dict, set])
def test_another_thread_may_change_a_captured_value_while_it_is_read(kind):
    class Intruder(tuple):
        __slots__ = ()

        def __iter__(self):
            shared.update({len(shared): None})
            return super().__iter__()

    shared = kind({Intruder(): None})
    assert text(function=closure_over(shared)) != text(function=closure_over(kind()))


def test_a_repeat_whose_captured_data_have_changed_is_not_sent_to_another_id():
    saved = f"null{text(function=closure_over({'tea': 3}))}"
    with pytest.raises(IdempotencyKeyReused, match="If this is a repeat, its work is done: keep the id") as raised:
        Fingerprints("order", closure_over({"tea": 3, "cake": 4}), []).check(saved)
    assert raised.value.executed is Executed.MAYBE


def test_the_last_line_is_that_of_release_0_15_0_which_knows_only_plain_captured_values():
    first, second = (text(function=closure_over(Order(cents, None))).split("\n")[-1] for cents in (1, 2))
    assert first == second
    Fingerprints("order", closure_over(Order(3, None)), []).check(f"null{first}\r")


def test_what_a_closure_can_change_is_no_other_work():
    runs, log, order = 0, [], Order(1, object())

    def book():
        nonlocal runs, receipt
        runs = receipt = order.cents = runs + 2
        log.append(runs)

    first = text(function=book)
    receipt = None
    book()
    assert text(function=book) == first


def test_a_closure_counts_as_it_is_when_it_gets_another_id():
    def book():
        pay(cents)

    saved = {}
    for cents in (5, 6):
        saved[cents] = Fingerprints(f"order {cents}", book, []).text
    assert saved[5] != saved[6] == Fingerprints("order 6", booking(6), []).text


def booking(cents):
    def book():
        pay(cents)

    return book


@pytest.mark.parametrize("end", ["", "\r"])
def test_the_mark_of_a_client_changes_no_fingerprint(end):
    of_node = f'"text "{text(1)}{end}'
    of_client = as_of_client(of_node)
    assert [is_of_node(result) for result in (of_node, of_client, as_of_client(of_client))] == [True, False, False]
    Fingerprints("order", pay, [1]).check(of_client)
    with pytest.raises(IdempotencyKeyReused):
        Fingerprints("order", pay, [2]).check(of_client)


@pytest.mark.parametrize("result", ["null", "[1] ", '"\\t"\n', "5\r"])
def test_a_result_of_an_earlier_release_fits_any_work(result):
    Fingerprints("order", pay, [1]).check(result)
    with pytest.raises(IdempotencyKeyReused):
        Fingerprints("order", pay, [1]).check(f"null{text(2)}")


@pytest.mark.parametrize(
    ("first", "again", "other"),
    [
        ("abcdefghijkl-7", "abcdefghijkl-7", "abcdefghijkl-8"),
        ("@5/1000/0", "@5/1000/1", "@5/2000/0"),
        ("@5/1000/0.ab-1", "@5/1000/12.ab-1", "@5/1000/12.ab-2"),
        (f"{'a' * 32}/1.ab-1", f"{'a' * 32}/2.ab-1", f"{'b' * 32}/2.ab-1"),
    ],
    ids=["call", "scheduled call", "call of a scheduled call", "call of a step"],
)
async def test_a_repeated_call_finds_its_transaction_and_no_other_call_does(first, again, other):
    def enter(id):
        call = ActorCall(None, AddressableReference.of("Shop"), "book")
        call.id = id
        current_call.set(call)

    enter(first)
    saved = f"null{text('first attempt')}"
    enter(again)
    Fingerprints("order", pay, ["second attempt"]).check(saved)
    enter(other)
    with pytest.raises(IdempotencyKeyReused):
        Fingerprints("order", pay, ["other work"]).check(saved)


async def test_a_retried_step_in_a_worker_process_finds_only_the_transaction_of_the_same_place():
    worker_step_key.set(partial(str, "step"))
    saved = f"null{text('first attempt')}"
    worker_step_key.set(partial(str, "step"))
    Fingerprints("order", pay, ["second attempt"]).check(saved)
    with pytest.raises(IdempotencyKeyReused):
        Fingerprints("order", pay, ["its next transaction"]).check(saved)

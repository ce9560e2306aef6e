"""`check_services` meets foreign keys and unique keys, and warns if a key keeps all variations out."""

import re
from dataclasses import make_dataclass

import betterproto
import pytest

from orbit_lite.rpc import AlreadyExists, InvalidArgument, NotFound
from orbit_lite.testing import check_services
from tests.testing.check.findings import TEXTS, error_of_pasted, finding_of, service_of, service_with


def message_class(name, **types):
    fields = []
    for number, (field, cls) in enumerate(types.items(), 1):
        declare = betterproto.int64_field if cls is int else betterproto.string_field
        fields.append((field, cls, declare(number)))
    message = make_dataclass(name, fields, bases=(betterproto.Message,), eq=False, repr=False)
    message.__module__ = __name__
    return message


Customer = message_class("Customer", id=int)
Product = message_class("Product", id=str)
Address = message_class("Address", address_id=str)
Card = message_class("Card", id=str)
GiftCard = message_class("GiftCard", id=str)
Supplier = message_class("Supplier", id=str)
Order = message_class(
    "Order", customer_id=int, product_ids=list[str], billing_address_id=str, card_id=str, gift_card_id=str
)
SignUp = message_class("SignUp", email=str, surname=str)

BOB = SignUp(email="bob@example.com", surname="Stone")
ADDRESS = r"[\w.+-]+@example\.com"


@pytest.mark.parametrize("number", range(3))
async def test_each_foreign_key_gets_the_id_of_its_own_table(number):
    rows = [Customer(7001), Product("tea"), Address("home"), Card("visa"), GiftCard("birthday")]
    rows += [Supplier(f"supplier-{serial}") for serial in range(30)]
    placed = []

    def place(order):
        if order != Order(7001, ["tea"] * len(order.product_ids), "home", "visa", "birthday"):
            raise NotFound("no such row")
        placed.append(order)

    await check_services([service_with(place, Order)], known=rows, examples=50, seed=number, timeout=60)
    assert any(order.product_ids for order in placed)


async def test_a_foreign_key_gets_other_values_too_and_no_id_of_another_type():
    orders = []

    def refuse(order):
        orders.append(order)
        raise NotFound("no such row")

    rows = [Card("visa"), message_class("Customer", id=str)("bob")]
    with pytest.warns(UserWarning, match="never answered OK: NOT_FOUND\n"):
        await check_services([service_with(refuse, Order)], known=rows, examples=20, timeout=60)
    assert {order.card_id for order in orders} > {"visa", "bob", ""}


async def test_a_known_id_does_not_crowd_out_the_ids_that_the_service_issues():
    charge = message_class("Charge", card_id=str)
    cards = ["visa"]
    refused = []

    async def replace_card(call):
        card_id = (await call.recv_message()).card_id
        if card_id not in cards:
            refused.append(card_id)
            raise NotFound("no such card")
        cards[0] = "replacement"
        await call.send_message(charge("replacement"))

    await check_services([service_of(replace_card, charge)], known=[Card("visa")], timeout=60)
    assert refused.count("visa") < 30  # of 100 drawn calls, and their variations


def sign_up_service(store, pattern=ADDRESS):
    """Return a service that calls `store` with the surname, if the address has this pattern and is unused."""
    taken = set()

    def sign_up(request):
        if not re.fullmatch(pattern, request.email):
            raise InvalidArgument("the address is invalid")
        if request.email in taken:
            raise AlreadyExists("the address is taken")
        store(request.surname)
        taken.add(request.email)

    return service_with(sign_up, SignUp)


@pytest.mark.parametrize(
    ("value", "pattern"),
    [
        ("bob@example.com", ADDRESS),
        ("users/bob@example.com", f"users/{ADDRESS}"),
        ("users/bob@example.com/keys/main", r"users/bob@example\.com/keys/\w+"),
        ("@bob.stone", r"@[\w.]+"),
        ("parser@1.2", r"parser@[\d.]+"),
    ],
)
async def test_an_unused_value_keeps_its_format(value, pattern):
    surnames = set()
    service = sign_up_service(surnames.add, pattern)
    await check_services([service], known=[SignUp(value, "Stone")], examples=10, timeout=60)
    assert surnames >= TEXTS


async def test_a_bug_behind_a_unique_address_is_found_and_its_program_repeats_it():
    def store(surname):
        return 1 / ("'" not in surname)

    _, code = await finding_of([sign_up_service(store)], known=[BOB], examples=10, timeout=60)
    assert "ZeroDivisionError" in (await error_of_pasted(code, sign_up_service(store))).message


def service_accepting(*requests):
    """Return a service that accepts each of these requests once, and refuses all others."""
    unused = list(requests)

    def use(request):
        if request not in unused:
            raise NotFound("no such invitation")
        unused.remove(request)

    return service_with(use, type(requests[0]))


async def test_the_warning_names_a_method_that_refuses_all_variations():
    expected = "own.Own/Do refused all variations of an accepted request: NOT_FOUND\n"
    with pytest.warns(UserWarning, match=expected) as warned:
        await check_services([service_accepting(BOB)], known=[BOB], examples=10, timeout=60)
    assert "known=" not in str(warned[0].message)


@pytest.mark.parametrize(
    ("accepted", "examples"),
    [
        pytest.param([BOB, BOB], 10, id="the unchanged request passes again"),
        pytest.param([BOB, SignUp(BOB.email, "'")], 10, id="a variation passes"),
        pytest.param([Card("visa")], 10, id="no other field is behind the key"),
        pytest.param([BOB], 0, id="nothing is varied"),
    ],
)
async def test_there_is_no_warning_about_variations_if(accepted, examples, recwarn):
    await check_services([service_accepting(*accepted)], known=accepted[:1], examples=examples, timeout=60)
    assert not [warning for warning in recwarn if warning.category is UserWarning]

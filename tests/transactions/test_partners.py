"""An operation reaches the partner's actor that it names, whatever the kind of its key."""

from datetime import timedelta

import pytest

from orbit_lite import ActorContext, AddressableReference, OrbitError, OrbitNode, TransactionAborted, actor, workflow
from orbit_lite.errors import Executed
from orbit_lite.model import Commit, Int32Key, KeyKind, Prepare, TransactionId, TransactionOperation
from orbit_lite.services.transactions import sender
from orbit_lite.services.transactions.key_kinds import kinds_metadata
from tests.helpers.bank import Account
from tests.helpers.waiting import until

KEYS = [7, Int32Key(7), "7", None, "no-key", "07", -7]


@actor("Numbered", key=KeyKind.INT32)
class Numbered(Account):
    pass


@actor("Rates")
class Rates:
    async def fee(self) -> int:
        return 3


@actor("Order")
class Order:
    context: ActorContext

    @workflow
    async def pay(self) -> int:
        return await self.context.step("pay", self.context.actor(Account, 7).credit, 5)

    @workflow
    async def ask(self) -> int:
        return await self.context.step("ask", self.context.actor(Rates, 1).fee)


@pytest.fixture
async def clusters(request, tmp_path, reserve_port):
    ports = {"bank": reserve_port(), "shop": reserve_port()}

    def cluster(name, actors):
        return OrbitNode(
            data_dir=tmp_path / name,
            node_id=name,
            cluster_id=getattr(request, "param", None) or name,
            port=ports[name],
            partners=[f"{other}@http://127.0.0.1:{port}" for other, port in ports.items()],
            placement={"Account": "bank", "Numbered": "bank", "Rates": "bank"},
            actors=actors,
        )

    async with cluster("bank", [Account, Numbered, Rates]) as bank, cluster("shop", [Order]) as shop:
        yield bank, shop


async def pay(shop, *keys, cents=1, to="Account"):
    """Credit the actors in one transaction, and wait until they have acknowledged."""

    async def enlist():
        for key in keys:
            shop.enlist(AddressableReference.of(to, key), "credit", [cents])

    await shop.transact(enlist)
    await until(lambda: not shop.two_phase.machine.begun)  # the participants finish in the background


async def balances(bank, *keys, of=Account):
    return [await bank.actor(of, key).credit(0) for key in keys]


async def test_each_kind_of_key_reaches_its_own_actor(clusters, caplog):
    bank, shop = clusters
    for cents, key in enumerate(KEYS, 1):
        await pay(shop, key, cents=cents)
    await pay(shop, 7, "07", None, 7, cents=10)
    assert await balances(bank, *KEYS) == [21, 2, 3, 14, 5, 16, 7]
    assert "kind of key" not in caplog.text


async def test_a_declared_kind_decides(clusters):
    bank, shop = clusters
    for key in (7, "7"):
        await pay(shop, key, to="Numbered")
    assert await balances(bank, 7, of=Numbered) == [2]


async def test_a_node_that_does_not_know_the_declared_kind_loses_no_commit(clusters, monkeypatch):
    bank, shop = clusters
    monkeypatch.setattr(bank.transactions._kinds, "_declared", lambda _: None)  # as if another node hosted the type
    with pytest.raises(TransactionAborted, match="keys of Numbered are int32"):
        await pay(shop, 7, to="Numbered")
    await pay(shop, Int32Key(7), to="Numbered")
    assert await balances(bank, 7, of=Numbered) == [1]


async def test_without_its_kind_a_key_is_a_string_and_the_node_warns_once(clusters, monkeypatch, caplog):
    bank, shop = clusters
    monkeypatch.setattr(sender, "kinds_metadata", lambda *_: {})
    await pay(shop, "alice", "07")
    await pay(shop, 7, to="Numbered")
    assert "kind of key" not in caplog.text
    await pay(shop, 7, 8)
    assert await balances(bank, 7, "7") == [0, 1]
    assert caplog.text.count("which kind of key Account has") == 1


@pytest.mark.parametrize("is_prepared_with_kind", [False, True], ids=["upgrade", "rollback"])
async def test_a_transaction_ends_at_the_actor_that_it_has_prepared(
    clusters, monkeypatch, caplog, is_prepared_with_kind
):
    def for_one_phase(targets, message):
        return kinds_metadata(targets, message) if isinstance(message, Prepare) == is_prepared_with_kind else {}

    bank, shop = clusters
    monkeypatch.setattr(sender, "kinds_metadata", for_one_phase)
    await pay(shop, 7)
    assert await balances(bank, 7, "7") == ([1, 0] if is_prepared_with_kind else [0, 1])
    assert "against its state" not in caplog.text


async def test_two_keys_with_one_text_are_refused_in_one_transaction(clusters):
    bank, shop = clusters
    with pytest.raises(TransactionAborted, match="two kinds of key"):
        await pay(shop, 7, "7")
    assert await balances(bank, 7, "7") == [0, 0]


@pytest.mark.parametrize("clusters", [None, "default"], indirect=True, ids=["two names", "one name"])
async def test_a_step_on_a_partners_actor_fails_and_says_what_to_do(clusters):
    bank, shop = clusters
    with pytest.raises(OrbitError, match=r"outside this cluster.*use `enlist`"):
        await shop.actor(Order, "1").pay()
    assert await balances(bank, 7) == [0]


@pytest.mark.parametrize("clusters", ["default"], indirect=True)
async def test_a_partners_actor_takes_part_unless_its_state_would_enter_our_log(clusters):
    async def credit(cents):
        return await shop.actor(Account, 7).credit(cents)

    bank, shop = clusters
    await bank.actor(Account, 7).credit(4)
    assert await shop.actor(Order, "1").ask() == 3
    assert await shop.transact(credit, 0) == 4
    with pytest.raises(TransactionAborted, match="use `enlist`"):
        await shop.transact(credit, 1)
    assert await balances(bank, 7) == [4]


async def test_a_node_prepares_its_own_types_before_its_directory_lists_them(clusters, monkeypatch):
    bank, shop = clusters
    await balances(bank, 7)
    monkeypatch.setattr(bank.directory, "hosts_of", lambda _: ())  # as right after its start
    await pay(shop, 7)
    monkeypatch.undo()  # the actor needs a home again
    assert await balances(bank, 7) == [1]


async def test_an_order_that_was_carried_out_does_not_say_no_if_its_answer_is_refused(clusters):
    """The shop refuses the vote and the acknowledgement, since it does not conduct this transaction."""
    bank, shop = clusters
    account, transaction = AddressableReference.of("Account", "x"), TransactionId.new(shop.node_id)
    credit = TransactionOperation("1", account, "credit", [5])
    for order in Prepare(transaction, [credit], timedelta(seconds=30)), Commit(transaction):
        with pytest.raises(OrbitError, match="has no part in a transaction") as raised:
            await shop.sender.send_message(account, order)
        assert raised.value.executed is Executed.MAYBE
    assert await balances(bank, "x") == [5]

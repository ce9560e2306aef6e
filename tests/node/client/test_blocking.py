"""BlockingClient against a real node, which runs on a thread of the test."""

import asyncio
import contextvars
import gc
import inspect
import re
import signal
import subprocess
import sys
import threading
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from decimal import Decimal
from queue import SimpleQueue
from typing import Annotated
from uuid import uuid4

import pytest

from orbit_lite import (
    BlockingClient,
    ConfigurationError,
    ConnectError,
    Executed,
    IdempotencyKeyReused,
    Indexed,
    InvalidQuery,
    InvocationFailed,
    OrbitClient,
    OrbitError,
    OrbitNode,
    TransactionAborted,
    WorkflowCancelled,
    actor,
    read_only,
    workflow,
)
from orbit_lite.rpc.client.loop_thread import LoopThread
from tests import needs

pytestmark = pytest.mark.quick

PATIENCE = 60
#: What the actors have begun and ended.
seen = SimpleQueue()


class TooPoor(Exception):
    pass


@dataclass
class Money:
    owner: Annotated[str, Indexed] = ""
    balance: Decimal = Decimal(0)


@actor("Till", errors=[TooPoor])
class Till:
    state: Money

    async def open(self, owner: str) -> None:
        self.state.owner = owner
        self.context.publish(owner)

    async def add(self, amount: Decimal) -> Decimal:
        if self.state.balance + amount < 0:
            raise TooPoor
        self.state.balance += amount
        return self.state.balance

    @read_only
    async def balance(self) -> Decimal:
        return self.state.balance

    @workflow
    async def pay_in(self, amount: Decimal) -> Decimal:
        await self.context.wait("go")
        return await self.context.step("add", self.add, amount)

    async def go(self) -> None:
        self.context.signal("go")

    async def hang(self) -> None:
        seen.put("begun")
        try:
            await asyncio.Event().wait()
        finally:
            seen.put("ended")

    async def count(self, last: int | None) -> AsyncIterator[Decimal]:
        number = 0
        try:
            while number != last:
                yield Decimal(number := number + 1)
                await asyncio.sleep(0.001)
        finally:
            if last is None:
                seen.put("ended")


@pytest.fixture(scope="module")
def url():
    node = OrbitNode(port=0, actors=[Till])
    thread = LoopThread(node, "node", "test", "")
    thread.ready()
    yield node.url
    thread.close()


@pytest.fixture
def orbit(url):
    with BlockingClient(url, request_timeout=PATIENCE) as orbit:
        yield orbit


@pytest.fixture
def tills(orbit):
    return [orbit.actor(Till, str(uuid4())) for _ in range(2)]


def move(source, target, amount: int) -> Decimal:
    target.add(Decimal(amount))
    return source.add(Decimal(-amount))


def balances(tills):
    return [till.balance() for till in tills]


def test_it_has_all_that_the_asynchronous_client_has_and_nothing_to_await(orbit, url):
    wanted = {name for name in dir(OrbitClient(url)) if not name.startswith("_")} - {"coordinator", "run_transaction"}
    assert wanted <= set(dir(orbit)), "give BlockingClient each new public name of OrbitClient"
    for name in wanted:
        member = getattr(orbit, name)
        assert callable(member) == callable(getattr(OrbitClient, name, None))
        assert not inspect.iscoroutinefunction(member)
    declared = inspect.getsource(BlockingClient)
    assert [name for name in wanted if not re.search(rf"def {name}\(|\b{name} = ", declared)] == [], (
        "declare these names in the class BlockingClient, so that type checkers see them"
    )
    # The adapter cannot know what a method does with a function, so a new one needs a decision.
    methods = {name: inspect.signature(getattr(OrbitClient, name)) for name in wanted - {"namespace"}}
    assert {name for name, signature in methods.items() if "Callable" in str(signature)} == {
        "transact",
        "launch",
        "get_run",
        "runs",
    }, "decide in BlockingClient on which thread the method's function runs, and then list the method here"
    assert inspect.signature(BlockingClient) == inspect.signature(OrbitClient), (
        "give BlockingClient the arguments of OrbitClient"
    )


def test_proxies_and_references_return_results_and_raise_errors(orbit):
    till, reference = orbit.actor(Till, "plain"), orbit.actor("Till", "plain")
    assert repr(till.add(amount=Decimal("1.50"))) == "Decimal('1.50')"
    assert reference.invoke("balance") == orbit.invoke(reference.reference, "balance", []) == "1.50"
    with pytest.raises(TooPoor):
        till.add(Decimal(-2))
    with pytest.raises(AttributeError, match="callers of Till can use"):
        till.state  # noqa: B018
    assert {till, orbit.actor(Till, "plain"), reference} == {till, reference}
    assert orbit.run(lambda client: client.actor(Till, "plain").balance()) == Decimal("1.50")
    assert [orbit.actor(Till, "plain", idempotency_key="k").add(Decimal(1)) for _ in range(2)] == [Decimal("2.5")] * 2
    with pytest.raises(IdempotencyKeyReused):
        reference.invoke("add", "2", idempotency_key="k")


def test_a_query_is_iterated_counted_and_read_in_pages(orbit):
    for key in "abc":
        orbit.actor(Till, key).open("ann")
    query = orbit.find(Till, owner="ann")
    assert (sorted(key for key, _ in query), query.count()) == (["a", "b", "c"], 3)
    first = query.limit(2).all()
    assert [*first, *query.after(first.cursor).all()] == list(query)
    assert [index.field for index in orbit.indexes(Till)] == ["owner"]


@pytest.mark.parametrize("end", ["close", "with", "drop"])
def test_a_stream_is_an_iterator_and_leaving_it_ends_the_method(tills, end):
    assert list(tills[0].count(3)) == [1, 2, 3]
    values = tills[0].count(None)
    assert next(values) == 1
    if end == "close":
        values.close()
        assert list(values) == []
    elif end == "with":
        with values:
            assert next(values) == 2
    else:
        del values
        gc.collect()
    assert seen.get(timeout=PATIENCE) == "ended"


def test_subscriptions_are_iterators_whose_cursor_follows_the_program(orbit, tills):
    till = tills[0]
    with orbit.watch(till.balance) as values:
        assert next(values) == 0
        with pytest.raises(OrbitError, match=r"nothing came in 0\.01 s") as caught:
            values.next(timeout=0.01)
        assert isinstance(caught.value, TimeoutError)
        till.add(Decimal(1))
        assert values.next(timeout=PATIENCE) == 1
    assert list(values) == []
    for owner in "xyz":
        till.open(owner)
    events = orbit.events(till)
    assert next(events) == (events.cursor, "x")
    assert next(orbit.events(till, after=events.cursor))[1] == "y"


def test_runs_are_launched_awaited_and_cancelled(orbit, tills):
    till = tills[0]
    run, other = (orbit.launch(till.pay_in, Decimal(2), id=name) for name in ("one", "other"))
    other.cancel()
    with pytest.raises(WorkflowCancelled):
        other.result()
    till.go()
    assert repr(orbit.get_run(till.pay_in, run.id).result()) == "Decimal('2')"
    assert run.status() == "completed"
    assert [found.result() for found in orbit.runs(till.pay_in, status="completed")] == [Decimal(2)]
    keyed = orbit.actor(Till, "keyed", idempotency_key="k")
    assert orbit.launch(keyed.pay_in, Decimal(1)).id == orbit.launch(keyed.pay_in, Decimal(1)).id


def test_a_transaction_runs_in_the_callers_thread_and_commits_all_or_nothing(orbit, tills):
    tills[0].add(Decimal(5))
    assert orbit.transact(threading.get_ident) == threading.get_ident()
    with pytest.raises(TooPoor):
        orbit.transact(move, *tills, 6)
    assert [repr(orbit.transact(move, *tills, 2, id="move")) for _ in range(2)] == ["Decimal('3')"] * 2
    assert (balances(tills), orbit.outcome("move").is_committed) == ([3, 2], True)


def test_a_transaction_owns_nested_ones_and_threads_with_its_context(orbit, tills):
    def work():
        orbit.transact(tills[0].add, Decimal(1))
        with ThreadPoolExecutor(1) as pool:
            pool.submit(contextvars.copy_context().run, tills[1].add, Decimal(1)).result()
        assert balances(tills) == [1, 1]
        with pytest.raises(InvalidQuery):
            orbit.find(Till, owner="ann").count()
        with pytest.raises(InvocationFailed, match="stream"):
            next(tills[0].count(1))
        raise LookupError(contextvars.copy_context())

    with pytest.raises(LookupError) as failure:
        orbit.transact(work)
    with pytest.raises(TransactionAborted, match="outlived"):
        failure.value.args[0].run(tills[0].add, Decimal(1))
    assert balances(tills) == [0, 0]


def test_a_function_that_outlasts_its_transaction_changes_nothing(orbit, tills):
    def work():
        while True:
            tills[0].add(Decimal(1))

    with pytest.raises((TransactionAborted, TimeoutError)):
        orbit.transact(work, timeout=0.1)
    assert tills[0].balance() == 0


def test_a_coroutine_function_is_no_transaction(orbit):
    with pytest.raises(TypeError, match="plain function"):
        orbit.transact(asyncio.sleep, 0)


def test_threads_share_one_client_for_conflicting_transactions(orbit, tills):
    for till in tills:
        till.add(Decimal(100))
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda n: orbit.transact(move, tills[n % 2], tills[1 - n % 2], 1 + n % 2), range(16)))
    assert balances(tills) == [108, 92]


async def test_a_coroutine_is_told_what_to_do(orbit, tills):
    for call in (tills[0].balance, lambda: orbit.transact(int), lambda: next(tills[0].count(1))):
        with pytest.raises(ConfigurationError, match="use OrbitClient and await"):
            call()
    assert await asyncio.to_thread(tills[0].balance) == 0


@needs.fork
@pytest.mark.parametrize("in_transaction", [False, True])
def test_ctrl_c_cancels_the_call_and_the_client_goes_on(orbit, tills, in_transaction):
    def interrupt():
        seen.get(timeout=PATIENCE)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

    def work():
        tills[1].add(Decimal(1))
        tills[0].hang()

    handler = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with ThreadPoolExecutor(1) as pool:
            pool.submit(interrupt)
            with pytest.raises(KeyboardInterrupt):
                orbit.transact(work) if in_transaction else work()
    finally:
        signal.signal(signal.SIGINT, handler)
    assert seen.get(timeout=PATIENCE) == "ended"
    assert balances(tills) == [0, 0 if in_transaction else 1]


def test_closing_fails_the_calls_in_flight_and_all_later_ones(orbit, tills):
    with ThreadPoolExecutor(1) as pool:
        call = pool.submit(tills[0].hang)
        assert seen.get(timeout=PATIENCE) == "begun"
        orbit.close()
        error = call.exception(PATIENCE)
    assert isinstance(error, OrbitError)
    assert (error.executed, seen.get(timeout=PATIENCE)) == (Executed.MAYBE, "ended")
    with pytest.raises(ConnectError, match="closed"):
        tills[0].balance()


def test_a_dropped_client_ends_its_thread(url):
    before = set(threading.enumerate())
    orbit = BlockingClient(url, request_timeout=PATIENCE)
    assert orbit.actor(Till, "dropped").balance() == 0
    (thread,) = (one for one in set(threading.enumerate()) - before if one.name == f"orbit-lite {url}")
    del orbit
    while thread.is_alive():  # PyPy may need several collections
        gc.collect()
        thread.join(0.05)


PROGRAM = """
import atexit, os, sys
from orbit_lite import BlockingClient, ConfigurationError

atexit.register(lambda: print(till.invoke("add", "1"), flush=True))
orbit = BlockingClient(sys.argv[1], request_timeout=60)
till = orbit.actor("Till", "forked")
for _ in range(2):  # before the first call, and with an open stream
    if (child := os.fork()) == 0:
        orbit.transact(till.invoke, "add", "1")
        if "values" in globals():
            try:
                next(values)
            except ConfigurationError:
                print("refused")
            orbit.close()
            atexit._clear()
        sys.exit()
    assert os.waitpid(child, 0)[1] == 0
    values = orbit.actor("Till", "stream").stream("count", 3)
    next(values)
print(*values)
"""


@pytest.mark.slow
@needs.fork
def test_a_module_level_client_works_in_forked_children_and_lets_the_program_end(url):
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", PROGRAM, url]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=2 * PATIENCE, check=False)
    assert (ended.returncode, ended.stderr) == (0, "")
    assert ended.stdout.split() == ["2", "refused", "2", "3", "4"]

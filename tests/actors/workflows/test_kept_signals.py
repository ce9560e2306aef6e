"""A failed run keeps the signals that come for it, and gets them when it is retried."""

import asyncio
from contextlib import suppress

import pytest

from orbit_lite import InvocationFailed
from orbit_lite.actors.runs import spaces
from orbit_lite.actors.runs.rows import RunRow
from orbit_lite.actors.workflows.activation import inbox
from orbit_lite.testing import virtual_time

pytestmark = pytest.mark.real_loop


def failing_once(seconds=0):
    """Return a workflow whose first step fails once, and which then returns all signals "paid"."""
    attempts = []

    async def confirm():
        attempts.append(1)
        await asyncio.sleep(seconds)
        if len(attempts) == 1:
            raise ConnectionError("the mail server is down")

    async def order(me):
        await me.context.step("confirm", confirm)
        payments = []
        while (payment := await me.context.wait("paid", timeout=60)) is not None:
            payments.append(payment)
        return payments

    return order


async def failed_run(node, id="7"):
    run = await node.start(failing_once(), id=id)
    with pytest.raises(InvocationFailed, match="ConnectionError"):
        await run.result()
    return run


async def retried(run):
    await run.retry()
    return await run.result()


async def unpaid(me):
    return await me.context.wait("paid", timeout=60)


async def nothing(me):
    pass


@pytest.mark.parametrize("run", [None, "7"])
@pytest.mark.parametrize("sender", ["method", "transaction", "method with a change"])
@virtual_time
async def test_a_retry_gets_the_signals_once_and_in_order(node, run, sender):
    async def note(me):
        me.state.notes.append("paid")
        me.context.signal("paid", 2, run=run)

    failed = await node.start(failing_once(5), id="7")
    await node.job.tell("paid", 1, run)
    await asyncio.sleep(10)
    await node.restart()
    if sender == "method":
        await node.job.tell("paid", 2, run)
    elif sender == "transaction":
        await node.transact(node.job.tell, "paid", 2, run)
    else:
        await node.call(note)
    await node.job.tell("paid", 3, run)
    await node.restart()
    await failed.retry()
    await node.job.tell("paid", 4, run)
    assert await failed.result() == [1, 2, 3, 4]


@virtual_time
async def test_a_method_that_fails_leaves_no_signal(node):
    async def pay_and_fail(me):
        me.context.signal("paid", 1)
        raise node.Declined("no")

    failed = await failed_run(node)
    with pytest.raises(node.Declined):
        await node.call(pay_and_fail)
    assert await retried(failed) == []


@virtual_time
async def test_a_step_of_another_run_reaches_a_failed_run(node):
    async def forward(me):
        await me.context.step("tell", me.tell, "paid", 1, "7")

    failed = await failed_run(node)
    await node.run(forward)
    assert await retried(failed) == [1]


@pytest.mark.parametrize("other", ["open", "completed", "terminated", "failed"])
@virtual_time
async def test_a_signal_without_a_run_is_not_for_a_failed_run_that_another_has_followed(node, other):
    async def linger(me):
        await me.context.sleep("1h")

    failed = await failed_run(node)
    later = await (failed_run(node, "8") if other == "failed" else node.start(linger))
    if other == "completed":
        await later.result()
    elif other == "terminated":
        await later.terminate()
    await node.job.tell("paid", 1)
    await node.job.tell("paid", 2, "7")
    if other == "failed":
        assert await retried(later) == [1]
    assert await retried(failed) == [2]


@pytest.mark.parametrize("run", [None, "7"])
@pytest.mark.parametrize("count", [1, 5])
@virtual_time
async def test_signals_that_are_in_the_inbox_when_the_run_fails_are_kept(node, monkeypatch, run, count):
    monkeypatch.setattr(inbox, "_MAX_COPIES", 1)

    async def pay_slowly(me):
        await asyncio.sleep(5)  # the step fails meanwhile, and the run waits for its actor
        for number in range(count):
            me.context.signal("paid", number, run=run)

    async def late(me):
        await asyncio.sleep(1)
        await node.call(pay_slowly)

    failed = await node.start(failing_once(3), id="7")
    await asyncio.gather(node.call(pay_slowly), late(None))
    with suppress(InvocationFailed):
        await failed.result()
    assert await retried(failed) == [*range(count)] * 2


@pytest.mark.parametrize("run", [None, "7"])
@virtual_time
async def test_a_retry_that_overtakes_the_inbox_gets_its_signals(node, run):
    failed = await failed_run(node)
    await asyncio.gather(node.call(lambda me: asyncio.sleep(1)), node.job.tell("paid", 1, run), failed.retry())
    assert await failed.result() == [1]


@pytest.mark.parametrize("is_followed", [False, True])
@virtual_time
async def test_an_actor_whose_last_run_was_ended_by_release_0_16_0(node, monkeypatch, is_followed):
    await failed_run(node, "6")
    await asyncio.sleep(1)
    with monkeypatch.context() as old:
        old.setattr(spaces, "_NONE_OPEN", b"0")
        failed = await failed_run(node)
        if is_followed:
            await asyncio.sleep(1)
            await node.run(nothing)
    await node.job.tell("paid", 1)
    assert await retried(failed) == ([] if is_followed else [1])


@pytest.mark.parametrize("older_runs", [0, 40])
@virtual_time
async def test_a_signal_that_another_run_has_awaited_in_vain_still_raises(node, older_runs):
    for _ in range(older_runs):
        await node.run(nothing)
    await node.run(unpaid)
    failed = await failed_run(node)
    with pytest.raises(InvocationFailed, match="is too late"):
        await node.job.tell("paid", 1)
    await node.job.tell("paid", 2, "7")
    assert await retried(failed) == [2]


@pytest.mark.parametrize("run", [None, "7"])
@virtual_time
async def test_the_cost_of_a_kept_signal_does_not_grow_with_the_runs(node, monkeypatch, run):
    read = []
    usual = RunRow.read
    monkeypatch.setattr(RunRow, "read", lambda data: read.append(data) or usual(data))

    async def save_and_signal(me):  # no run is searched for a wait in vain if the method saves the fact
        me.state.notes.append("paid")
        me.context.signal("paid", 1)

    async def rows_read(runs):
        for _ in range(runs):
            await node.run(nothing)
        failed = await node.launch(node.job.flow, node.script(failing_once()), id="7", rerun=True)
        await asyncio.sleep(1)
        read.clear()
        await (node.job.tell("paid", 1, run) if run else node.call(save_and_signal))
        await asyncio.sleep(1)
        count = len(read)
        await failed.retry()
        await node.job.tell("paid", 2)
        assert await failed.result() == [1, 2]
        return count

    assert await rows_read(40) == await rows_read(40) <= 3


@pytest.mark.parametrize("ending", ["completed", "failed", "cancelled"])
@virtual_time
async def test_the_status_of_an_ended_run_names_its_unread_signals(node, ending):
    async def order(me):
        await me.context.wait("paid")
        await me.context.sleep(60)
        assert ending == "completed"

    run = await node.start(order)
    for name in "paid", "paid", "paid", "comment":
        await node.job.tell(name)
    assert (await run.status()).problem == ""
    if ending == "cancelled":
        await run.cancel()
    await asyncio.sleep(100)
    for _ in "active", "inactive":
        status = await run.status()
        assert status == ending
        assert status.problem.endswith("unread signals: 1 'comment', 2 'paid'")
        await node.restart()


@virtual_time
async def test_a_status_counts_only_the_first_unread_signals_and_only_those_of_its_run(node):
    run = await node.start(lambda me: me.context.sleep(60))
    paid = await node.start(unpaid, id="paid")
    await node.job.tell("paid", 1, "paid")
    for _ in range(21):
        await node.job.tell("comment", 1, run.id)
    await run.result()
    assert (await run.status()).problem == "unread signals: 20 'comment', and more"
    assert (await paid.status()).problem == ""


@pytest.mark.parametrize("starts_over", [True, False])
@virtual_time
async def test_each_signal_after_a_launch_is_read_if_the_run_starts_over_and_else_is_shown(node, starts_over):
    sent = []

    async def send(message):
        await asyncio.sleep(1)
        sent.append(message)

    async def deliver(me):
        await me.context.step("send", send, await me.context.wait("message"))
        if starts_over:
            me.context.start_over("deliver")

    for number in range(10):
        run = await node.launch(node.job.flow, node.script(deliver), id="outbox")
        await node.job.tell("message", number)
        await asyncio.sleep(0.1 * number if starts_over else 0)
    await asyncio.sleep(60)
    assert sent == ([*range(10)] if starts_over else [0])
    assert (await run.status()).problem == ("" if starts_over else "unread signals: 9 'message'")

"""The laws of calls hold for each client in each situation.

`laws.py` states them. For example, a small call to a healthy server takes at most twenty turns, with its dial.
docs/reference/channels.md and calls.md have the limits that users meet.
`nox -s isolated` installs the libraries of all loops. The table uses only the network layer, and uvicorn.
"""

import multiprocessing
import os
import site
from contextlib import ExitStack
from functools import cache
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.laws.calls import laws
from tests.laws.calls.clients import CLIENTS
from tests.laws.calls.server import running_server
from tests.laws.calls.situations import LIBRARIES, SITUATIONS

SHORT = {"made_at_rest", "long_turns", "subclass-after_shutdown"}


def marks_of(situation):
    if situation.partition("-")[0] in LIBRARIES:
        return [pytest.mark.slow, pytest.mark.repeated(by="isolated")]
    return [] if situation in SHORT else [pytest.mark.slow]


pytestmark = [
    pytest.mark.pypy,
    pytest.mark.parametrize("client", CLIENTS),
    pytest.mark.parametrize("situation", [pytest.param(name, marks=marks_of(name)) for name in SITUATIONS]),
]


@pytest.fixture(scope="module")
def server():
    with running_server() as remote:
        yield remote


@pytest.fixture(scope="module")
def process_for():
    """Forks and each library's loops have a process of their own: pytest has threads, and libraries patch asyncio."""
    root = str(Path(__file__).parents[3])
    with ExitStack() as running:
        yield cache(
            lambda _: running.enter_context(multiprocessing.get_context("spawn").Pool(1, site.addsitedir, [root]))
        )


@pytest.fixture
def check(client, situation, server, process_for):
    kind = situation.partition("-")[0]
    if kind in LIBRARIES and find_spec(kind) is None:
        pytest.skip(f"{kind} is not installed")
    if (kind == "fork" or "kill" in situation) and not hasattr(os, "fork"):
        pytest.skip("this system cannot fork")

    def check(law, **options):
        if client.startswith("blocking") and kind == "fork":
            if law is not laws.succeeds_within_twenty_turns:
                pytest.skip("a BlockingChannel refuses calls in a forked child")
            law = laws.is_refused_after_a_fork
        if kind == "fork" or kind in LIBRARIES:
            process_for(kind).apply(laws.check, (law, client, situation, server), options)
        else:
            laws.check(law, client, situation, server, **options)

    return check


def test_a_call_to_a_healthy_server_succeeds_within_twenty_turns(check):
    check(laws.succeeds_within_twenty_turns)


@pytest.mark.parametrize(
    "wait",
    [
        pytest.param({"timeout_in_turns": 0.5}, id="first_wait"),
        pytest.param({"timeout_in_turns": 8, "is_frozen": True}, id="silence", marks=pytest.mark.slow),
        pytest.param({"timeout_in_turns": 8, "is_frozen": True, "size": 3 << 20}, id="window", marks=pytest.mark.slow),
    ],
)
def test_a_call_ends_within_four_turns_of_its_deadline(check, wait):
    check(laws.ends_within_four_turns_of_its_deadline, **wait)


@pytest.mark.slow
def test_an_answer_that_arrived_in_time_counts(check, situation):
    if situation.startswith(("qasync", "trio_asyncio")):
        pytest.skip("this loop runs its timers before it reads its sockets")
    check(laws.answer_in_time_counts)


def test_we_run_no_loop_of_another_library_and_close_no_open_client(check, situation):
    # Closing a loop of uvloop runs it once more, like a loop of asyncio.
    check(laws.runs_no_loop_and_closes_no_client, may_run_loop=situation.startswith("uvloop"))

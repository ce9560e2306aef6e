"""Turns the committed rows of the outbox into runs.

    claim the row  ->  start the run under the row's `result_id`  ->  delete the row

A start has no effect if its run exists. So a node may be killed anywhere, and any node may repeat the steps. The claim
only spares the other nodes that work: nothing but speed depends on its time, or on the nodes' clocks.

The feeder polls, which works with every database, driver and pooler. It has a thread of its own, because Django's
connections block.
"""

from __future__ import annotations

import asyncio
import json
import logging
import math
import threading
import time
from collections import defaultdict
from concurrent.futures import FIRST_COMPLETED, Future, wait
from typing import Final

from orbit_lite._jobs.feeders import FedNode, Stop
from orbit_lite._jobs.runs import class_path
from orbit_lite._runtime.django import close_connections
from orbit_lite.background import start_thread
from orbit_lite.backoff import Backoff
from orbit_lite.django._actor import start_of
from orbit_lite.django._options import name_in_cluster
from orbit_lite.django._table import Row, Table
from orbit_lite.errors import AddressableNotFound, OrbitError

_log = logging.getLogger("orbit_lite.actors")

#: Seconds between two looks at an empty table.
_POLL: Final = 0.05
#: The starts that one node has under way at most.
_MAX_STARTS: Final = 32
#: Seconds after which another node takes over a claimed row.
_CLAIM: Final = 5.0
#: Seconds of rest while the database or the cluster serves nothing.
_OUTAGE_PAUSE: Final = 1.0
#: Seconds without a round after which a feeder is replaced.
_PATIENCE: Final = 15.0
#: The delays of a row whose run cannot be started.
_RETRY: Final = Backoff(1.0, 30.0, growth=2.0, low=1.0, high=1.0)
#: Seconds between two log lines about the same task, or about the database.
_LOG_INTERVAL: Final = 60.0


def feed(node: FedNode) -> Stop:
    """See `Feeder`."""
    return _Watchdog(node).stop


class _Watchdog:
    """Replaces a feeder whose connection is silent, as after a failover. Django cannot interrupt a statement."""

    def __init__(self, node: FedNode) -> None:
        self._node = node
        self._loop = asyncio.get_running_loop()
        self._stopped = threading.Event()
        self._thread = start_thread(self._run, "watchdog of Django's outbox")

    async def stop(self, limit: float) -> None:
        self._stopped.set()
        await asyncio.to_thread(self._thread.join, limit)  # a test cannot drop a database that has a connection

    def _run(self) -> None:
        feeder = _OutboxFeeder(self._node, self._loop)
        patience = _PATIENCE
        while not self._stopped.wait(patience) and not self._loop.is_closed():
            if feeder.has_advanced:
                feeder.has_advanced = False
                patience = _PATIENCE
            else:
                _log.warning("the outbox's database has not answered for %g s: the node connects again", patience)
                feeder.stop()
                feeder = _OutboxFeeder(self._node, self._loop)
                patience *= 2  # so a locked table collects few connections
        feeder.stop()
        feeder.thread.join()


class _OutboxFeeder:
    """Its coroutines run in the node's event loop, and its other private methods on its thread."""

    def __init__(self, node: FedNode, loop: asyncio.AbstractEventLoop) -> None:
        self._node = node
        self._loop = loop
        #: A round has ended or failed since the watchdog's last look.
        self.has_advanced = False
        self._stopped: Future[bool] = Future()
        #: The starts whose outcomes are not in the table yet.
        self._starts: dict[Row, Future[Exception | None]] = {}
        self._logged_at: dict[str, float] = {}
        self.thread = start_thread(self._run, "Django's outbox")

    def stop(self) -> None:
        self._stopped.set_result(True)

    def _run(self) -> None:
        while self._is_running:
            try:
                self._feed(_own_table())
            except Exception as error:  # noqa: BLE001  # each driver has errors of its own
                self.has_advanced = True
                if not self._stopped.done() and self._may_log(""):
                    _log.warning("the outbox cannot be read; is its database up and migrated? %r", error)
                self._rest(_OUTAGE_PAUSE)
            close_connections()
        for start in self._starts.values():
            start.cancel()

    @property
    def _is_running(self) -> bool:
        return not self._stopped.done() and not self._loop.is_closed()

    def _rest(self, seconds: float) -> None:
        wait([self._stopped], seconds)

    def _feed(self, table: Table) -> None:
        while self._is_running:
            room = _MAX_STARTS - len(self._starts)
            if room and table.has_due_rows() and self._ask_node():
                for row in table.claim(room, _CLAIM, without=[row.id for row in self._starts]):
                    self._starts[row] = asyncio.run_coroutine_threadsafe(self._start(row), self._loop)
            if self._starts:
                wait(self._starts.values(), _POLL)
                self._write_outcomes(table)
            else:
                self._rest(_POLL)
            self.has_advanced = True

    def _ask_node(self) -> bool:
        """Return whether the node takes work. So a node whose loop is stuck claims no row, either."""
        answer: Future[bool] = Future()
        self._loop.call_soon_threadsafe(lambda: answer.set_result(self._node.takes_work()))
        wait([answer, self._stopped], _CLAIM, FIRST_COMPLETED)
        return self._is_running and answer.done() and answer.result()

    async def _start(self, row: Row) -> Exception | None:
        """Save a row's run, or return why that has failed."""
        actor_type = name_in_cluster(row.backend, row.task_path)
        try:
            if not self._node.has_host(actor_type):
                return AddressableNotFound(f"no running node has the task {actor_type}")
            await start_of(row.backend, row.task_path, row.result_id, json.loads(row.payload)).save(self._node.caller)
        except Exception as error:  # noqa: BLE001  # a row may hold anything
            return error
        return None

    def _write_outcomes(self, table: Table) -> None:
        """Delete or postpone the rows whose starts have ended. If that fails, their claims expire."""
        ended = [row for row, start in self._starts.items() if start.done()]
        outcomes = {row: self._starts.pop(row).result() for row in ended}
        started = [row for row, error in outcomes.items() if error is None]
        if started:
            table.delete(started)
        failed = {row: error for row, error in outcomes.items() if error is not None}
        self._postpone(table, failed)
        if not started and any(map(_is_passing, failed.values())):
            self._rest(_OUTAGE_PAUSE)  # under overload, the table is the cheapest place to wait

    def _postpone(self, table: Table, failed: dict[Row, Exception]) -> None:
        groups: dict[tuple[float, str], list[int]] = defaultdict(list)
        for row, error in failed.items():
            problem = f"{class_path(error)}: {error}"
            groups[_RETRY.after(row.failures + 1, 0), problem].append(row.id)
            if self._may_log(row.task_path):
                level = logging.WARNING if _is_passing(error) else logging.ERROR
                template = "the task %s with the id %s cannot start, and stays in the outbox: %s"
                _log.log(level, template, row.task_path, row.result_id, problem)
        for (seconds, problem), ids in groups.items():
            table.postpone(ids, seconds, problem)

    def _may_log(self, subject: str) -> bool:
        now = time.monotonic()
        if now - self._logged_at.get(subject, -math.inf) < _LOG_INTERVAL:
            return False
        self._logged_at[subject] = now
        return True


def _own_table() -> Table:
    """Return the table on a connection that only the feeder uses."""
    table = Table()
    connection = table.connection
    connection.make_debug_cursor = connection.make_cursor  # `DEBUG` would log each poll
    connection.set_autocommit(True)
    return table


def _is_passing(error: Exception) -> bool:
    """Return whether the cluster is at fault, and not the row."""
    return isinstance(error, OrbitError) and error.retryable

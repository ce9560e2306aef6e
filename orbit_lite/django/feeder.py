"""Turns the committed rows of the outbox into runs.

    claim the row  ->  start the run under the row's `result_id`  ->  delete the row

A start has no effect if its run exists. So a node may be killed anywhere, and any node may repeat the steps. The claim
only avoids duplicate work: nothing but speed depends on its duration, or on the nodes' clocks.

The feeder polls, which works with every database, driver and pooler. It has a thread of its own, because Django's
connections block.

If the connection is silent for 15 to 30 s, the node logs that, and opens another. If SQLite's file is deleted or
replaced, the node reads the new file, while the connections of tasks keep the old one unless `CONN_MAX_AGE` is 0. If a
node of another cluster takes rows, this node warns after some tasks, provided that their ids differ and their clocks
agree to a second.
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
from pathlib import Path
from typing import Any, Final

from orbit_lite._base.background import start_thread
from orbit_lite._base.backoff import Backoff
from orbit_lite._base.runtime.django import close_connections
from orbit_lite._base.runtime.outcomes import run_from_thread
from orbit_lite.actors.runs.failures import class_path
from orbit_lite.django.actor import start_of
from orbit_lite.django.claims import Strangers, new_claim
from orbit_lite.django.options import name_in_cluster
from orbit_lite.django.settings import sqlite_file
from orbit_lite.django.table import Row, Table
from orbit_lite.errors import AddressableNotFound, OrbitError
from orbit_lite.model import NodeId
from orbit_lite.node.jobs.feeders import FedNode, Stop

_log = logging.getLogger("orbit_lite.actors")

#: Seconds between two looks at an empty table.
_POLL: Final = 0.05
#: After a slow look, the feeder rests this many times as long, up to `_LONGEST_REST` seconds. While PostgreSQL keeps a
#: snapshot, as for `pg_dump`, a look reads every row that was deleted since.
_REST_FACTOR: Final = 10
_LONGEST_REST: Final = 2.0
#: The starts that one node has under way at most.
_MAX_STARTS: Final = 32
#: Seconds after which another node takes over a claimed row.
_CLAIM: Final = 5.0
#: A claim is new if it was made within so many seconds of now. An older claim may be that of a former member.
_NEW_CLAIM: Final = 1.0
#: Seconds of rest while the database or the cluster serves nothing.
_OUTAGE_PAUSE: Final = 1.0
#: Seconds without a round after which a feeder is replaced.
_PATIENCE: Final = 15.0
#: The delays of a row whose run cannot be started.
_RETRY: Final = Backoff(1.0, 30.0, growth=2.0, low=1.0, high=1.0)
#: Seconds between two log lines about the same task, or about the database.
_LOG_INTERVAL: Final = 60.0


def feed(node: FedNode) -> Stop:
    """Start polling the outbox table for enqueued tasks, and starting those tasks through this node.

    Return a function that stops the polling.
    """
    return _Watchdog(node).stop


class _Watchdog:
    """Runs the outbox's feeder, and replaces it if its database connection hangs, as after a failover.

    Django cannot interrupt a statement, so the old feeder's thread is left behind.
    """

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
    """Polls the outbox table on its own thread, and starts a run for each row.

    Its coroutines run in the node's event loop, and its other private methods on that thread.
    """

    def __init__(self, node: FedNode, loop: asyncio.AbstractEventLoop) -> None:
        self._node = node
        self._loop = loop
        #: A round has ended or failed since the watchdog's last look.
        self.has_advanced = False
        self._stopped: Future[bool] = Future()
        #: The starts whose outcomes are not in the table yet.
        self._starts: dict[Row, Future[Exception | None]] = {}
        self._logged_at: dict[str, float] = {}
        self._strangers = Strangers(node.node_id)
        self.thread = start_thread(self._run, "Django's outbox")

    def stop(self) -> None:
        self._stopped.set_result(True)

    def _run(self) -> None:
        while self._is_running:
            try:
                self._feed(Table())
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
        """Poll the outbox until the feeder stops, or until the SQLite database's file is replaced.

        After a replacement, the open connection would keep using the old file.
        """
        file = sqlite_file(table.connection)
        opened = _identity_of(file)  # before the connection, which would create a missing file
        table.connection.make_debug_cursor = table.connection.make_cursor  # `DEBUG` would log each poll
        table.connection.set_autocommit(True)
        while self._is_running:
            if _identity_of(file) != opened:
                _log.info("%s has been replaced: the outbox opens the new file", file)
                return
            self._poll(table)

    def _poll(self, table: Table) -> None:
        began = time.monotonic()
        until_due = table.seconds_until_due()
        if until_due is not None:
            self._strangers.see(table.claims_ending(_CLAIM - _NEW_CLAIM, _CLAIM + _NEW_CLAIM), began)
        duration = time.monotonic() - began
        self._warn_of_strangers()
        room = _MAX_STARTS - len(self._starts)
        if room and until_due == 0 and self._ask_node() is not None:
            for row in table.claim(room, _CLAIM, [row.id for row in self._starts], new_claim(self._node.node_id)):
                self._starts[row] = run_from_thread(self._start(row), self._loop)
        if self._starts:
            wait(self._starts.values(), _POLL)
            self._write_outcomes(table)
            self.has_advanced = True
        else:
            self.has_advanced = True
            self._rest(min(max(_POLL, duration * _REST_FACTOR), _LONGEST_REST))

    def _warn_of_strangers(self) -> None:
        members = self._ask_node() if self._strangers.has_suspects else None
        if members is not None and self._strangers.are_found(members, time.monotonic()) and self._may_log("strangers"):
            _log.warning(
                "a node outside this node's cluster also takes tasks from the outbox. Each cluster has only the "
                "results of its own tasks, and applies `concurrency` by itself. Stop that node, or start all nodes "
                "with the same --state and --directory"
            )

    def _ask_node(self) -> list[NodeId] | None:
        """Get the cluster's members from the node's event loop. Return None if the node should take no tasks now.

        That is the case if the node accepts no work, or if its event loop does not answer in time. The caller claims no
        rows after None, so a node with a blocked event loop leaves them to other nodes.
        """
        node = self._node
        answer: Future[list[NodeId] | None] = Future()
        self._loop.call_soon_threadsafe(lambda: answer.set_result(node.members() if node.takes_work() else None))
        ends: list[Future[Any]] = [answer, self._stopped]
        wait(ends, _CLAIM, FIRST_COMPLETED)
        return answer.result() if self._is_running and answer.done() else None

    async def _start(self, row: Row) -> Exception | None:
        """Start a workflow run for the task in an outbox row. Return the exception if that fails, else None."""
        actor_type = name_in_cluster(row.backend, row.task_path)
        try:
            if not self._node.has_host(actor_type):
                return AddressableNotFound(f"no running node has the task {actor_type}")
            await start_of(row.backend, row.task_path, row.result_id, json.loads(row.payload)).save(self._node.caller)
        except Exception as error:  # noqa: BLE001  # a row may hold anything
            return error
        return None

    def _write_outcomes(self, table: Table) -> None:
        """Delete the outbox rows whose runs have started, and postpone the rows whose runs could not be started.

        If this write fails, the node's claims on those rows expire by themselves.
        """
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


def _identity_of(file: Path | None) -> tuple[int, int] | None:
    """Return a file's device and inode, which change when the file is replaced; None for None. Raises OSError."""
    if file is None:
        return None
    status = file.stat()
    return status.st_dev, status.st_ino


def _is_passing(error: Exception) -> bool:
    """Return whether a run's start failed for a temporary reason in the cluster, rather than because of its row."""
    return isinstance(error, OrbitError) and error.retryable

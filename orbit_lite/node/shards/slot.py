"""The place of one shard in its node: it starts the shard, watches it, and replaces it when it dies or hangs.

The slot owns the shard's listening sockets. So a replacement has the same addresses, and connections wait in the
kernel's queue meanwhile instead of being refused.

A shard runs on a carrier: a process, a thread, or a subinterpreter in a thread.
All run `shard.run` with the same file descriptors. Only a process can be killed, and only its crash spares the others.
"""

from __future__ import annotations

import asyncio
import importlib.util
import logging
import os
import random
import socket
import subprocess
import sys
import threading
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import KW_ONLY, dataclass
from functools import partial
from time import monotonic
from typing import Any, Final, Protocol

from orbit_lite._base.backoff import Backoff, Redial
from orbit_lite._base.system import need_posix
from orbit_lite._base.system.processes import python_options
from orbit_lite.errors import ConfigurationError, ConnectionLost, IoError, OrbitError
from orbit_lite.node.shards import shard
from orbit_lite.node.shards.link import Link
from orbit_lite.node.shards.proxy import Proxy
from orbit_lite.node.shards.reports import Report, counters, replay
from orbit_lite.rpc.link.sockets import keep_from_children
from orbit_lite.telemetry import Sample
from orbit_lite.telemetry.metrics import merge

_log = logging.getLogger("orbit_lite.shards")

#: The delay between two starts of a shard. It grows while the shard keeps dying soon after its start.
_RESTART: Final = Backoff(1.0, 30.0, growth=2.0)
#: Seconds for a shard to import the user's program, and to end after its link is closed.
_START_TIMEOUT: Final = 120.0
_STOP_TIMEOUT: Final = 5.0
#: Seconds without a report after which the node is not ready. A shard that is replaced sooner fails no probe.
_UNREADY: Final = 5.0
_POLL: Final = 0.01
#: Ctrl-C and systemd signal all processes of a node, but only shard 0 may react: it drains the others. The handlers do
#: nothing, and unlike SIG_IGN they are not inherited by the programs that actors start.
_BOOT: Final = (
    "import signal, sys; "
    "[signal.signal(number, lambda *_: None) for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)]; "
    "sys.path[:] = sys.argv[3:]; "
    "from orbit_lite.node.shards.shard import run_process; "
    "run_process(*map(int, sys.argv[2].split()))"
)


class Carrier(Protocol):
    """The process, thread or interpreter in which one shard runs.

    Attributes:
        pid: the id of the process in which the shard runs.
    """

    pid: int

    def ending(self) -> str:
        """Return how the shard has ended; "" while it runs."""
        ...

    def kill(self) -> None:
        """End the shard by force, if that is possible."""
        ...


class _Process:
    def __init__(self, name: str, descriptors: Sequence[int]) -> None:
        numbers = " ".join(map(str, (os.getpid(), *descriptors)))
        command = [sys.executable, *python_options(), "-c", _BOOT, name, numbers, *sys.path]
        self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, pass_fds=descriptors)  # noqa: S603
        self.pid = self._process.pid

    def ending(self) -> str:
        code = self._process.poll()
        return "" if code is None else f"signal {-code}" if code < 0 else f"exit code {code}"

    def kill(self) -> None:
        self._process.kill()


class _Thread:
    def __init__(self, run: Callable[..., object], name: str, descriptors: Sequence[int]) -> None:
        self.pid = os.getpid()
        self._thread = threading.Thread(target=run, args=list(map(os.dup, descriptors)), name=name, daemon=True)
        self._thread.start()

    def ending(self) -> str:
        return "" if self._thread.is_alive() else "its thread returned"

    def kill(self) -> None:
        """Do nothing: the thread ends when it notices that its link is lost."""


def _run_in_interpreter(*descriptors: int) -> None:
    interpreter = importlib.import_module("concurrent.interpreters").create()
    try:
        interpreter.call(_boot_interpreter, tuple(sys.path), descriptors)
    finally:
        interpreter.close()


def _boot_interpreter(path: tuple[str, ...], descriptors: tuple[int, ...]) -> None:
    """Run a shard in a new subinterpreter, after setting that interpreter's `sys.path` to `path`.

    This function must use no global names. The new interpreter runs it before `sys.path` is set, and cannot import this
    module yet.
    """
    import sys  # noqa: PLC0415

    sys.path[:] = path
    from orbit_lite.node.shards.shard import run  # noqa: PLC0415

    run(*descriptors)


def carrier_of(kind: str) -> Callable[[str, Sequence[int]], Carrier]:
    """Return a function that starts a shard in a new "process", "thread" or "interpreter", as `kind` says.

    That function takes the shard's name and the file descriptors to pass to the shard. The shard gets duplicates of
    those descriptors.

    Raises:
        ConfigurationError: this Python cannot run shards in that way.
    """
    need_posix("shards need Unix sockets, which this system lacks: run one node for each core")
    if kind != "thread" and getattr(sys, "frozen", False):  # sys.executable is the user's program
        raise ConfigurationError("shards need a Python to start, which a frozen program lacks: run several nodes")
    if kind == "process":
        return _Process
    if kind == "interpreter":
        if importlib.util.find_spec("concurrent.interpreters") is None:
            raise ConfigurationError("shard_carrier='interpreter': needs CPython 3.14 or later; 'process' always works")
        return partial(_Thread, _run_in_interpreter)
    if getattr(sys, "_is_gil_enabled", lambda: True)():
        _log.warning("shard_carrier='thread': this Python has a GIL, so all shards share one core")
    return partial(_Thread, shard.run)


@dataclass(eq=False, repr=False)
class Slot:
    """Runs one shard of a node, and replaces the shard when it dies or hangs.

    Call `start` first. Then run `keep_running` in a task, and call `tick` regularly. Call `stop` at the end.

    Attributes:
        index: the shard's number.
        listeners: the shard's listening sockets, which its replacements inherit.
        carry: starts the process, thread or interpreter in which the shard runs.
        set_up: prepares a shard that has just started. It must call this slot's `attach`.
        patience: the shard is replaced if it sends shard 0 no status report for this many seconds.
    """

    index: int
    listeners: Sequence[socket.socket]
    proxy: Proxy
    _: KW_ONLY
    carry: Callable[[str, Sequence[int]], Carrier]
    set_up: Callable[[Slot, Link], Awaitable[None]]
    patience: float

    def __post_init__(self) -> None:
        #: None while the shard takes no commands.
        self.link: Link | None = None
        self.carrier: Carrier | None = None
        self.report = Report()
        self._opened: Link | None = None
        self._is_serving = False
        self._silence = 0.0
        self._restarts = 0
        self._failure = ""
        self._inherited: list[Sample] = []  # what its predecessors have counted

    async def start(self) -> None:
        """Start the shard, and return once it accepts calls. Raises OrbitError.

        Call `stop` at the end, even if this method has failed.
        """
        link = self._opened = Link(f"shard {self.index}")
        link.serve(self.reported, self.log)
        try:
            ours, theirs = socket.socketpair()
            with theirs:
                await link.open(keep_from_children(ours))
                descriptors = [sock.fileno() for sock in (theirs, *self.listeners)]
                self.carrier = self.carry(f"orbit-lite shard {self.index}", descriptors)
            async with asyncio.timeout(_START_TIMEOUT):
                await self.set_up(self, link)
                await link.ask("serve")
        except ConnectionLost as error:
            raise IoError(f"shard {self.index} has ended while it started: see its output on stderr") from error
        except OSError as error:  # a timeout is one, too
            raise IoError(f"shard {self.index} cannot start: {str(error) or 'it does not answer'}") from error
        link.ask("work").add_done_callback(lambda _: link.abort())
        self._is_serving, self._silence = True, 0.0

    def attach(self, link: Link) -> None:
        """Connect a shard that has just started. From now on, shard 0 sends it commands and updates over `link`."""
        self.link = link
        self.proxy.attach(link)

    async def keep_running(self) -> None:
        """Replace the shard whenever it ends, until cancelled."""
        restarts = Redial(_RESTART)
        while self._opened is not None:
            stable = restarts.opened(monotonic(), random.random())
            if self._is_serving:
                await self._opened.lost.wait()
                self._failure = "it does not end"
                self._failure = await self._end(0.0)
                _log.error("shard %d has ended (%s), and is replaced", self.index, self._failure)
            restarts.ended(monotonic(), stable, well=False)
            await asyncio.sleep(restarts.next_dial - monotonic())
            self._restarts += 1
            try:
                await self.start()
            except OrbitError as error:
                self._failure = error.message
                _log.error("shard %d was not replaced, which is retried: %s", self.index, error)
                await self._end(0.0)

    async def stop(self) -> None:
        """End the shard, by force if it takes too long. From now on its addresses refuse connections."""
        for listener in self.listeners:
            listener.close()
        try:
            async with asyncio.timeout(2 * _STOP_TIMEOUT):
                await self._end(_STOP_TIMEOUT if self._is_serving else 0.0)
        except TimeoutError:
            self.carrier = None
            _log.error("shard %d does not end: a method blocks its thread", self.index)

    async def _end(self, grace: float) -> str:
        """Stop the shard, and kill it if it is still running after `grace` seconds.

        Wait until none of the shard's code can run any more. Then return a text that says how the shard has ended.
        """
        self.link, self._is_serving = None, False
        if self._opened is not None:
            await self._opened.close()
        ending, deadline = "", monotonic() + grace
        while self.carrier is not None and not (ending := self.carrier.ending()):
            if monotonic() >= deadline:
                self.carrier.kill()
            await asyncio.sleep(_POLL)
        self.proxy.detach()
        self._inherited = counters(merge([*self._inherited, *self.report.samples()]))
        self.carrier, self.report = None, Report()
        return ending

    def tick(self, seconds: float) -> None:
        """Extend the time for which the shard may run actors. End the shard if it has sent no report for too long.

        Args:
            seconds: the interval between two calls. The time without a report is measured by adding up these intervals,
                and not by a clock. So if shard 0 itself is paused, that time does not count against the shard.
        """
        self._silence += seconds
        if self.link is None or self.carrier is None:
            return
        self.proxy.tick()
        if self._is_serving and self._silence > max(self.patience, _UNREADY):
            _log.error("shard %d has not answered for %.0f s: a method blocks it", self.index, self._silence)
            self.link.abort()
        elif self.carrier.ending():  # a process that it has forked keeps the link open
            self.link.abort()

    @property
    def problem(self) -> str:
        """Why the shard keeps the node from being ready; "" if it does not."""
        if self._silence < _UNREADY:
            return ""
        if self._is_serving:
            return f"shard {self.index} does not answer: a method blocks it, or the machine has too much to do"
        return f"shard {self.index} is down: {self._failure}"

    def samples(self) -> Iterator[Sample]:
        """Yield the metrics of the running shard, and the last counters of the dead shards that it has replaced.

        So the same metric, with the same labels, may be yielded twice. The caller must add up such samples.
        """
        yield from self._inherited
        yield from self.report.samples()
        labels = {"shard": str(self.index)}
        yield Sample("orbit_shard_up", int(self._is_serving and not self.problem), labels)
        yield Sample("orbit_shard_restarts_total", self._restarts, labels)

    # ------------------------------------------------------------ what the shard calls

    def reported(self, report: Report) -> None:
        """Store the report that the shard has sent, which also shows that the shard is alive."""
        self.report, self._silence = report, 0.0

    def log(self, fields: dict[str, Any], error: str, served: Sequence[str]) -> None:
        """Write a log record that the shard has forwarded to shard 0. See `replay` for the arguments."""
        replay(self.index, fields, error, served)

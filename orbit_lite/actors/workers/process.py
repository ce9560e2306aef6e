"""The program of a worker: it answers its node's requests, one at a time, until the node kills it.

A worker's imports do not count towards a step's timeout, and its prints reach the node. It ignores SIGTERM and Ctrl-C,
and is killed with its node. On Linux and macOS, a child that starts its own session or process group survives its
worker.
"""

from __future__ import annotations

import asyncio
import faulthandler
import inspect
import os
import signal
import sys
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import Context
from functools import partial

from orbit_lite._base.runtime import django
from orbit_lite._base.runtime.pauses import limit_pauses
from orbit_lite._base.system.children import attach
from orbit_lite._base.system.signals import HANG_UP, TERMINATE, handling
from orbit_lite.actors.patience import Patience, current_patience
from orbit_lite.actors.step_results import write_step_result
from orbit_lite.actors.values.forms import result_form
from orbit_lite.actors.workers import (
    NodeAddress,
    has_accepted_work,
    is_importing,
    own_node,
    worker_due,
    worker_step_key,
)
from orbit_lite.actors.workers.exceptions import pack_error
from orbit_lite.actors.workers.forks import ForkRelay
from orbit_lite.actors.workers.logs import Forwarder, set_levels
from orbit_lite.actors.workers.messages import Kind, receive, send
from orbit_lite.actors.workers.pickling import Modules, load_module, pack, unpack
from orbit_lite.errors import OrbitError

_Outcome = tuple[Kind, bytes]


def main(pipes: list[str]) -> None:
    """Run a worker process: answer the node's requests until the pipe closes.

    Args:
        pipes: the command-line arguments by which `attach` finds the pipes to the node.
    """
    reader, writer = attach(pipes)
    if sys.implementation.name == "cpython":
        limit_pauses()  # as under `serve`, or a parser would be slower here than on a thread
    sending = threading.RLock()  # the function's threads may log
    pid = os.getpid()

    def tell(kind: Kind, value: bytes) -> None:
        if os.getpid() != pid:
            forks.send(kind, value)
            return
        with sending:
            send(writer, kind, value)

    def read_key(key: str) -> str:
        tell(Kind.KEY_READ, b"")
        return key

    forks = ForkRelay(tell)
    forwarder = Forwarder(partial(tell, Kind.LOG))
    with suppress(RuntimeError, OSError):  # there is no stderr
        faulthandler.enable()
    # systemd signals all processes of a service. Only the node may react: it lets its steps finish.
    with handling((*TERMINATE, *HANG_UP, signal.SIGINT), lambda *_: None), suppress(EOFError, OSError):
        while True:
            kind, request = receive(reader)
            if kind == Kind.LOAD:
                outcome = Context().run(_load, *unpack(request))
                forwarder.take_over()
            else:
                outcome = Context().run(_call, read_key, *unpack(request))
                has_accepted_work.clear()
            for stream in (sys.stdout, sys.stderr):
                with suppress(AttributeError, OSError, ValueError):  # it is missing or closed
                    stream.flush()
            if os.getpid() != pid:  # the function has forked, and returned twice
                return
            forks.flush()
            tell(*outcome)


def _load(
    node: NodeAddress | None, path: list[str], argv: list[str], settings: dict[str, bytes] | None, modules: Modules
) -> _Outcome:
    own_node[:] = [] if node is None else [node]
    sys.path[:] = path
    sys.argv[:] = argv
    is_importing.set()
    what = "set Django up"
    try:
        if settings is not None:
            values = {}
            for name, packed in settings.items():
                with suppress(Exception):  # the module of the settings has it
                    values[name] = unpack(packed)
            django.set_up(values)
        for name, (file, package) in modules.items():
            what = f"import {file}"
            load_module(name, file, package)
    except BaseException as error:  # noqa: BLE001  # the node raises it
        return _refusal(f"a worker process cannot {what}", error)
    finally:
        is_importing.clear()
    return Kind.RETURNED, pack(None)


def _call(
    read_key: Callable[[str], str],
    call: bytes,
    step: tuple[str, int | None],
    kind: tuple[bool, bool],
    levels: dict[str, int] | None,
) -> _Outcome:
    if levels is not None:
        set_levels(levels)
    step_key, due = step
    worker_step_key.set(partial(read_key, step_key))
    worker_due.set(due)
    is_accepted, is_patient = kind
    if is_accepted:
        has_accepted_work.set()
    if is_patient:
        current_patience.set(Patience())
    try:
        function, args, keywords, annotated = unpack(call)
    except Exception as error:  # noqa: BLE001
        return _refusal("a worker process cannot rebuild the function or an argument", error)
    django.close_stale_connections()
    try:
        result = function(*args, **keywords)
        if inspect.isawaitable(result):
            result = asyncio.run(_awaited(result))
    except BaseException as error:  # noqa: BLE001
        return Kind.RAISED, pack(pack_error(error))
    finally:
        django.close_stale_connections()
    if annotated is not None:
        with suppress(OrbitError):  # the step refuses the result itself, in the same words as from a thread
            return Kind.WRITTEN, pack(write_step_result(result, result_form(annotated), "the result"))
    try:
        return Kind.RETURNED, pack(result)
    except Exception as error:  # noqa: BLE001
        return _refusal("the function has run, but its result cannot leave the worker process", error)


async def _awaited(result: Awaitable[object]) -> object:
    async with django.AsyncStep():
        return await result


def _refusal(problem: str, error: BaseException) -> _Outcome:
    return Kind.REFUSED, pack((problem, pack_error(error)))

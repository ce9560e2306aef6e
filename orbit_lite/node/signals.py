"""Signals for a node: SIGTERM and SIGINT drain and stop it, a second one stops it at once, SIGHUP reloads settings."""

from __future__ import annotations

import asyncio
import logging
import signal
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from functools import partial
from types import TracebackType
from typing import Self

from orbit_lite.errors import OrbitError
from orbit_lite.model import NodeId

__all__ = ["Signals"]

_log = logging.getLogger(__name__)


class Signals:
    """Handles signals for a node within the block. No effect outside the main thread."""

    def __init__(
        self,
        node_id: NodeId,
        *,
        drain: Callable[[], Awaitable[object]],
        stop: Callable[[], None],
        reload: Callable[[], object] | None,
    ) -> None:
        self._node_id = node_id
        self._drain = drain
        self._stop = stop
        self._reload = reload
        self._installed = ExitStack()
        self._ending: asyncio.Task[None] | None = None

    def __enter__(self) -> Self:
        handlers = {signal.SIGTERM: self._end, signal.SIGINT: self._end}
        if self._reload is not None and hasattr(signal, "SIGHUP"):  # Windows has none
            handlers[signal.SIGHUP] = partial(self._hang_up, self._reload)
        for number, handle in handlers.items():
            try:
                self._install(number, handle)
            except (RuntimeError, ValueError) as error:
                _log.debug("%s is not handled: %s", number.name, error)
        return self

    def _install(self, number: signal.Signals, handle: Callable[[], None]) -> None:
        loop = asyncio.get_running_loop()
        try:
            loop.add_signal_handler(number, handle)
        except NotImplementedError:  # Windows
            before = signal.signal(number, lambda *_: loop.call_soon_threadsafe(handle))
            self._installed.callback(signal.signal, number, signal.SIG_DFL if before is None else before)
        else:
            self._installed.callback(loop.remove_signal_handler, number)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._installed.close()
        if self._ending is not None:
            self._ending.cancel()

    def _end(self) -> None:
        if self._ending is not None:
            _log.warning("second signal: node %s stops at once", self._node_id)
            self._stop()
            return
        self._ending = asyncio.create_task(self._drain_and_stop(), name="drain on signal")

    async def _drain_and_stop(self) -> None:
        try:
            await self._drain()
        finally:
            self._stop()

    def _hang_up(self, reload: Callable[[], object]) -> None:
        try:
            reload()
        except OrbitError as error:
            _log.error("the configuration was not reloaded, the old one stays: %s", error)

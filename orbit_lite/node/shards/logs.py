"""Carries the log of a shard to shard 0, where the program's handlers and the flight recorder are."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import traceback
from collections.abc import Mapping
from typing import Any

from orbit_lite.node.shards.link import Link
from orbit_lite.telemetry.tracing import present

__all__ = ["Forwarder", "levels", "replay", "set_levels"]

_SCALARS = (type(None), bool, int, float, str)


class ShardTraceback(Exception):
    """The text of an exception that another shard has logged."""


class Forwarder(logging.Handler):
    """Sends the events of all threads over the link."""

    def __init__(self, link: Link) -> None:
        super().__init__()
        self._link = link
        self._loop = asyncio.get_running_loop()

    def emit(self, record: logging.LogRecord) -> None:
        """Send the event. It keeps its format string where possible, by which repeated events are recognised."""
        try:
            fields = {name: _scalar(value) for name, value in vars(record).items()}
            fields |= {"msg": record.getMessage(), "args": (), "exc_info": None, "exc_text": None}
            template, arguments = str(record.msg), tuple(map(_scalar, record.args or ()))
            with contextlib.suppress(TypeError, ValueError):
                if arguments and template % arguments == fields["msg"]:
                    fields |= {"msg": template, "args": arguments}
            fields.update(zip(("trace_id", "span_id"), present() or (), strict=False))
            error = record.exc_info[1] if record.exc_info else None
            text = "" if error is None else "".join(traceback.format_exception(error)).rstrip()
            self._loop.call_soon_threadsafe(self._send, record, fields, text)
        except Exception:  # noqa: BLE001  (as in all handlers, a wrong format string must not fail the caller)
            self.handleError(record)

    def _send(self, record: logging.LogRecord, fields: dict[str, object], error: str) -> None:
        if self._link.is_open:
            self._link.tell("log", fields, error)
        elif record.levelno >= logging.ERROR and logging.lastResort is not None:
            logging.lastResort.handle(record)  # it may say why the link has ended


def _scalar(value: object) -> object:
    return value if type(value) in _SCALARS else str(value)


def replay(shard: int, fields: dict[str, Any], error: str) -> None:
    """Log an event that a `Forwarder` has sent."""
    record = logging.makeLogRecord(fields | {"shard": shard})
    if error:
        record.exc_info = ShardTraceback, ShardTraceback(error), None
    logging.getLogger(record.name).handle(record)


def levels() -> dict[str, int]:
    """Return the levels that the program has set, by logger."""
    loggers = (logging.root, *logging.root.manager.loggerDict.values())
    return {one.name: one.level for one in loggers if isinstance(one, logging.Logger) and one.level}


def set_levels(wanted: Mapping[str, int]) -> None:
    """Take what `levels` has returned in shard 0."""
    for name in levels().keys() | wanted.keys():
        logging.getLogger(name).setLevel(wanted.get(name, logging.NOTSET))

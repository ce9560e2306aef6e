"""A worker's log lines go through the node's loggers, with the node's levels, filters and handlers."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import suppress

from orbit_lite.actors.workers.exceptions import pack_error, unpack_error
from orbit_lite.actors.workers.pickling import SCRIPT, local_name, pack, unpack

_PLAIN = (str, int, float, bool, type(None))


def _loggers() -> Iterator[logging.Logger]:
    yield logging.root
    for logger in list(logging.root.manager.loggerDict.values()):
        if isinstance(logger, logging.Logger):
            yield logger


# ---------------------------------------------------------------- in the node


def levels() -> dict[str, int]:
    """Return the level of each logger that has a level set, by name."""
    return {logger.name: logger.level for logger in _loggers() if logger.level}


def handle_line(data: bytes) -> None:
    """Unpack a log record from a worker process, and pass it to the node's logger of the same name."""
    fields, objects, packed_error = unpack(data)
    for name, packed in objects.items():
        with suppress(Exception):  # its text stays
            fields[name] = unpack(packed)
    record = logging.makeLogRecord(fields | {"name": local_name(fields["name"])})
    if packed_error is not None:
        error = unpack_error(packed_error)
        record.exc_info = type(error), error, error.__traceback__
    logger = logging.getLogger(record.name)
    if logger.isEnabledFor(record.levelno):
        logger.handle(record)


# ---------------------------------------------------------------- in the worker


def set_levels(wanted: dict[str, int]) -> None:
    """Set the worker's log levels to the node's, as `levels` has returned them there."""
    for logger in _loggers():
        if logger.level:
            logger.setLevel(logging.NOTSET)
    for name, level in wanted.items():
        logging.getLogger(SCRIPT if local_name(name) == "__main__" else name).setLevel(level)


class Forwarder(logging.Handler):
    """The log handler of a worker process, which sends each record to the node's `handle_line`."""

    def __init__(self, send: Callable[[bytes], None]) -> None:
        super().__init__()
        self._send = send

    def take_over(self) -> None:
        """Make this the worker process's only log handler, and remove the filters of all its loggers.

        Modules may set up handlers and filters when they are imported. The node has imported the same modules, and
        applies their handlers to the records that this handler sends it. If the worker kept its handlers too, each line
        would be written twice.
        """
        for logger in _loggers():
            logger.handlers.clear()
            logger.filters.clear()
            logger.propagate = True
            logger.disabled = False
        logging.root.addHandler(self)

    def emit(self, record: logging.LogRecord) -> None:
        """Send a log record to the node."""
        try:
            self._send(_pack_line(record))
        except Exception:  # noqa: BLE001  # logging never raises
            self.handleError(record)


def _pack_line(record: logging.LogRecord) -> bytes:
    fields = vars(record) | {"exc_info": None, "args": None}
    if record.args:
        fields["msg"] = record.getMessage()
    objects = {}
    for name, value in fields.items():
        if type(value) not in _PLAIN:
            fields[name] = str(value)
            with suppress(Exception):
                objects[name] = pack(value)
    error = record.exc_info[1] if record.exc_info else None
    return pack((fields, objects, None if error is None else pack_error(error)))

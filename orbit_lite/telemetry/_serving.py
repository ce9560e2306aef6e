"""Shares the logging of `orbit-lite serve` with the application that it loads.

`logging.basicConfig` does nothing if the root logger has a handler. So the node keeps its own handler off the root
while the application loads, and puts it there afterwards only if the application has added none.
"""

from __future__ import annotations

import logging
import sys

from orbit_lite.telemetry.logs import LIBRARY_LOGGER, configure_logging, enable_library_loggers, handlers_of


class NodeLogging:
    """Writes the node's log to stderr. Call `settle` once the application has loaded. Raises ConfigurationError."""

    def __init__(self, level: str, format: str) -> None:
        root = logging.getLogger()
        library = logging.getLogger(LIBRARY_LOGGER)
        handler = configure_logging(level, format)
        handler.addFilter(lambda record: not _is_written_by_other(record, handler))
        root.removeHandler(handler)
        library.addHandler(handler)
        library.setLevel(root.level)  # the application may give the root another level
        self._handler = handler
        self._earlier_handlers = set(root.handlers)
        self._last_resort = logging.lastResort
        logging.lastResort = handler  # for what the application logs while it loads

    def settle(self) -> None:
        """Write the application's events too, unless it has given the root logger a handler."""
        root = logging.getLogger()
        library = logging.getLogger(LIBRARY_LOGGER)
        if logging.lastResort is self._handler:
            logging.lastResort = self._last_resort
        enable_library_loggers()
        is_ours = self._handler in library.handlers  # a configuration that names the logger replaces its handlers
        if self._earlier_handlers.issuperset(root.handlers):
            root.addHandler(self._handler)
            if library.propagate:
                library.removeHandler(self._handler)
        elif is_ours and library.propagate:
            library.propagate = False
            library.addHandler(_Relay())


class _Relay(logging.Handler):
    """Gives the library's events to the root's handlers, except to those that would show them a second time."""

    def emit(self, record: logging.LogRecord) -> None:
        for handler in logging.getLogger().handlers:
            if record.levelno >= handler.level and not _is_console(handler):
                handler.handle(record)


def _is_written_by_other(record: logging.LogRecord, node_handler: logging.Handler) -> bool:
    """Return whether a handler of the application surely writes an event to stdout or stderr."""
    return any(
        handler is not node_handler and _is_console(handler) and record.levelno >= handler.level and not handler.filters
        for _, handler in handlers_of(record.name)
    )


def _is_console(handler: logging.Handler) -> bool:
    if not isinstance(handler, logging.StreamHandler) or type(handler).__module__.startswith(f"{LIBRARY_LOGGER}."):
        return False
    return handler.stream in (sys.stdout, sys.stderr)

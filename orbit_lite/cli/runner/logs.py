"""Shares the logging of `orbit-lite serve` with the application that it loads.

`logging.basicConfig` does nothing if the root logger has a handler. So the node keeps its own handler off the root
while the application loads, and puts it there afterwards only if the application has added none.
"""

from __future__ import annotations

import logging
import sys
from weakref import WeakSet

from orbit_lite.telemetry.logs import LIBRARY_LOGGER, configure_logging, enable_library_loggers, handlers_of


class NodeLogging:
    """Sets up logging so that a node's log is written to stderr.

    Create it before the user's application is loaded, and call `settle` afterwards to finish the setup. Raises
    ConfigurationError for an unknown level or format.
    """

    def __init__(self, level: str, format: str) -> None:
        root = logging.getLogger()
        library = logging.getLogger(LIBRARY_LOGGER)
        handler = configure_logging(level, format)
        #: The events that have passed the filters of one of the application's handlers for stdout or stderr.
        self._written: WeakSet[logging.LogRecord] = WeakSet()
        handler.addFilter(lambda record: record not in self._written and not _is_written_by_other(record, handler))
        self._watch_filters()
        root.removeHandler(handler)
        library.addHandler(handler)
        library.setLevel(root.level)  # the application may give the root another level
        self._handler = handler
        self._earlier_handlers = set(root.handlers)
        self._last_resort = logging.lastResort
        logging.lastResort = handler  # for what the application logs while it loads

    def settle(self) -> None:
        """Finish setting up logging. Call this once the user's application has loaded.

        If the application has added no handler to the root logger, the node's handler is added there. It then writes
        the application's log records, too.
        """
        root = logging.getLogger()
        library = logging.getLogger(LIBRARY_LOGGER)
        if logging.lastResort is self._handler:
            logging.lastResort = self._last_resort
        enable_library_loggers()
        self._watch_filters()
        is_ours = self._handler in library.handlers  # a configuration that names the logger replaces its handlers
        if self._earlier_handlers.issuperset(root.handlers):
            root.addHandler(self._handler)
            if library.propagate:
                library.removeHandler(self._handler)
        elif is_ours and library.propagate:
            library.propagate = False
            library.addHandler(_Relay())

    def _watch_filters(self) -> None:
        """Start tracking which log records the application's console handlers write, so that none is written twice.

        A handler may have filters that drop records, such as Django's filter for `DEBUG`. Calling those filters to find
        out would run them twice. So this method appends one more filter to such a handler. That filter drops nothing,
        and notes each record that has passed the others.
        """
        for logger in (logging.root, *logging.root.manager.loggerDict.values()):
            for handler in getattr(logger, "handlers", ()):
                if _is_console(handler) and handler.filters:
                    handler.removeFilter(self._note_written)
                    handler.addFilter(self._note_written)  # it runs only if all others have passed

    def _note_written(self, record: logging.LogRecord) -> bool:
        self._written.add(record)
        return True


class _Relay(logging.Handler):
    """Hands the library's log records to the root logger's handlers.

    It skips console handlers, which would show each record a second time.
    """

    def emit(self, record: logging.LogRecord) -> None:
        for handler in logging.getLogger().handlers:
            if record.levelno >= handler.level and not _is_console(handler):
                handler.handle(record)


def _is_written_by_other(record: logging.LogRecord, node_handler: logging.Handler) -> bool:
    """Return whether a logging handler other than `node_handler` is certain to write `record` to stdout or stderr.

    A handler with filters does not count, because a filter might drop the record.
    """
    return any(
        handler is not node_handler and _is_console(handler) and record.levelno >= handler.level and not handler.filters
        for _, handler in handlers_of(record.name)
    )


def _is_console(handler: logging.Handler) -> bool:
    if not isinstance(handler, logging.StreamHandler) or type(handler).__module__.startswith(f"{LIBRARY_LOGGER}."):
        return False
    return handler.stream in (sys.stdout, sys.stderr)

"""Logs: one line per event, for people (`text`) or machines (`json`).

The library logs through `logging.getLogger("orbit_lite.<package>")` and leaves handlers to the program, which calls
`configure_logging` once. Without any handler, warnings and errors go to stderr (`LastResort`).

Further facts about an event travel in `extra`:

    log.warning("announcement failed: %s", error, extra={"peer": …, "code": error.orb_code, "duration_ms": 12.5})

Control and bidirectional characters become escapes, so one event stays one line. In JSON these are JSON's own escapes,
which read back as the same text. Beyond that, the application's events are written as they are. Only the library's are
cut, thinned out when they repeat, and lose the values after names such as `authorization` or `api-key`. An event with
the field `reference` is never left out: a caller has that reference.
"""

from __future__ import annotations

import json
import logging
import math
import os
import re
import sys
import time
import traceback
from collections import OrderedDict
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import PurePath
from types import TracebackType
from typing import Any, TextIO

from orbit_lite._base.text import takes_unicode
from orbit_lite.errors import QUOTE_LIMIT, ConfigurationError, escaped, quote, without_tokens
from orbit_lite.telemetry.secrets import REDACTED, redact_urls
from orbit_lite.telemetry.tracing import present

#: Fields with a fixed meaning, in the order of their output; other fields follow in the order given.
FIELDS = ("code", "node", "term", "peer", "method", "tx", "trace_id", "span_id", "duration_ms")

#: The parent of all the library's loggers.
LIBRARY_LOGGER = "orbit_lite"
#: These libraries log header fields of the calls that they carry for this one.
_TRANSPORTS = ("grpclib", "h2", "hpack")

#: Longest message or traceback in the output, in characters.
_LONGEST = 16_384
#: Most exceptions that are shown of one group, as in Python's own tracebacks.
_MAX_MEMBERS = 15

#: Makes a text fit for a log, and keeps at most the given number of characters: `quote` or `_cut`.
_Show = Callable[[str, int], str]

_STANDARD = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime", "taskName"}


# ---------------------------------------------------------------- loggers


def is_library_logger(name: str) -> bool:
    """Return whether a logger is one of this library's."""
    return str(name).partition(".")[0] == LIBRARY_LOGGER  # `logging.makeLogRecord` may leave the name None


def handlers_of(name: str) -> Iterator[tuple[logging.Logger, logging.Handler]]:
    """Yield the handlers that the events of a logger reach, each with the logger that has it."""
    logger: logging.Logger | None = logging.getLogger(name)
    while logger is not None:
        for handler in logger.handlers:
            yield logger, handler
        logger = logger.parent if logger.propagate else None


def enable_library_loggers() -> None:
    """Enable the library's loggers again.

    By default, `logging.config` disables all loggers that it is not told about.
    """
    for name, logger in list(logging.root.manager.loggerDict.items()):
        if is_library_logger(name) and isinstance(logger, logging.Logger):
            logger.disabled = False


def _is_applications(record: logging.LogRecord) -> bool:
    return str(record.name).partition(".")[0] not in (LIBRARY_LOGGER, *_TRANSPORTS)


# ---------------------------------------------------------------- secrets

# `re` compiles these patterns at their first use, which a program that logs nothing never reaches.
_NAME = r"(?:proxy-)?authorization|(?:set-)?cookie|[\w.-]{0,60}?(?:-bin|[-_]key|token|password|passwd|secret)"
_SECRET = (
    rf"(?i)(?<![\w.-])(?P<name>{_NAME})(?P<between>[\"']?\s*[:=]\s*|[\"']\s*,\s*)"
    r"(?:\[redacted\]|b?\"[^\"]*\"|b?'[^']*'|(?:bearer|basic|digest)\s+[^\s,;)}\]]+|[^\s,;)}\]]+)"
)
_PEM = r"(?s)-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(?:-----END [A-Z ]*PRIVATE KEY-----|\Z)"


def redact(text: str) -> str:
    """Return the text with its secrets redacted, including those in URLs.

    Secrets are private keys in PEM format, and the values of fields with certain names. Those names are `authorization`
    and `cookie`, and names with endings such as `-bin`, `-key`, `token` or `password`.

    This is the last line of defence: messages should contain no secrets at all.
    """
    text = re.sub(_PEM, REDACTED, redact_urls(text))
    return re.sub(_SECRET, rf"\g<name>\g<between>{REDACTED}", text)


# ---------------------------------------------------------------- parts of a line


def _moment(record: logging.LogRecord) -> str:
    """Return the record's time as RFC 3339 in UTC, to the millisecond."""
    moment = datetime.fromtimestamp(record.created, UTC)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _cut(text: str, limit: int = QUOTE_LIMIT) -> str:
    """Return a text as `quote` does, but without escapes. JSON has its own."""
    shown = without_tokens(text[: limit + 1])
    return shown if len(text) <= limit else shown[:limit] + "…"


def _shown(record: logging.LogRecord, text: str, limit: int = _LONGEST, show: _Show = quote) -> str:
    """Pass a text of a log record through `show`. For the library's records, also redact and cut it."""
    return show(text, len(text)) if _is_applications(record) else show(redact(text), limit)


def _message(record: logging.LogRecord) -> str:
    try:
        return record.getMessage()
    except Exception as error:  # noqa: BLE001  (a wrong format string must not lose the event)
        return f"{record.msg} (its arguments do not fit: {type(error).__name__})"


def text_of(record: logging.LogRecord) -> str:
    """Return the message of an event, on one line, and without secrets if it is the library's."""
    return _shown(record, _message(record))


def _fields(record: logging.LogRecord, show: _Show = quote) -> Iterator[tuple[str, str | int | float | bool]]:
    """Yield the name and value of each `extra` field of a log record that is not None. Names in FIELDS come first."""
    values = vars(record)
    if (ids := present()) is not None:
        values = {"trace_id": ids[0], "span_id": ids[1]} | values
    others = (name for name in values if name not in _STANDARD and name not in FIELDS)
    for name in (*FIELDS, *others):
        value = values.get(name)
        if value is None:
            continue
        if not _is_applications(record) and re.fullmatch(_NAME, name, re.IGNORECASE):
            yield show(name, QUOTE_LIMIT), REDACTED
        elif isinstance(value, bool | int | float):
            yield show(name, QUOTE_LIMIT), value
        else:
            yield show(name, QUOTE_LIMIT), _shown(record, str(value), QUOTE_LIMIT, show)
    if record.stack_info:
        yield "stack", _shown(record, record.stack_info, show=show)


def _chain(first: BaseException) -> Iterator[tuple[str, BaseException]]:
    """Yield an exception, its causes and the members of groups, each after the word that says how it is related."""
    seen: set[int] = set()
    pending: list[tuple[str, BaseException | None]] = [("", first)]
    while pending:
        relation, error = pending.pop()
        if error is None or id(error) in seen:
            continue
        seen.add(id(error))
        yield relation, error
        cause = error.__cause__ if error.__cause__ is not None or error.__suppress_context__ else error.__context__
        pending.append(("from ", cause))
        if isinstance(error, BaseExceptionGroup):
            pending += [("with ", member) for member in reversed(error.exceptions[:_MAX_MEMBERS])]


#: The folder of this package.
_LIBRARY = str(PurePath(__file__).parents[1]) + os.sep


def _begin(trace: TracebackType | None) -> TracebackType | None:
    """Skip the library's frames at the start of a traceback, and return the rest.

    If all frames belong to the library, return the whole traceback.
    """
    first = trace
    while first is not None and first.tb_frame.f_code.co_filename.startswith(_LIBRARY):
        first = first.tb_next
    return first or trace


class TextFormatter(logging.Formatter):
    """Formats a log record as one line of text.

    For example: `2026-01-31T12:00:00.000Z INFO    orbit_lite.node message peer=… duration_ms=…`. An exception follows
    on the same line, as its text and its stack frames, innermost first.

    Args:
        for_people: show an exception's traceback below the line instead.
    """

    def __init__(
        self,
        fmt: None = None,
        datefmt: None = None,
        style: str = "%",
        validate: bool = True,
        *,
        for_people: bool = False,
    ) -> None:
        if (fmt, datefmt) != (None, None):  # `logging.config` passes the arguments of `logging.Formatter`
            raise TypeError("the lines of a TextFormatter have a fixed form: leave out the format")
        super().__init__()
        self._for_people = for_people

    def format(self, record: logging.LogRecord) -> str:
        """Format a log record as text, without a line break at the end."""
        parts = [_moment(record), f"{record.levelname:<7}", quote(record.name), text_of(record)]
        parts += [f"{name}={_bare(value)}" for name, value in _fields(record)]
        error = record.exc_info[1] if record.exc_info else None
        if error is not None and not self._for_people:
            parts += [f"| {relation}{_compact(record, link)}" for relation, link in _chain(error)]
        line = " ".join(parts)
        return f"{line}\n{_traceback(record, error)}" if error is not None and self._for_people else line


def _bare(value: str | float) -> str:
    if isinstance(value, str) and (not value or any(char in value for char in ' "=')):
        return json.dumps(value, ensure_ascii=False)
    return str(value)


def _compact(record: logging.LogRecord, error: BaseException) -> str:
    try:
        message = str(error)
    except Exception:  # noqa: BLE001  # the record must not be lost with the exception's text
        message = "<exception str() failed>"
    text = _shown(record, f"{type(error).__name__}: {message}".removesuffix(": "))
    frames = traceback.extract_tb(_begin(error.__traceback__))[::-1]
    places = " < ".join(f"{PurePath(frame.filename).name}:{frame.lineno} {frame.name}" for frame in frames[:20])
    return f"{text} @ {quote(places, _LONGEST)}" if places else text


class JsonFormatter(logging.Formatter):
    """One JSON object: ts, level, logger, msg, the fields, and traceback if there is an exception.

    Texts and numbers read back as they were. JSON has no such number as NaN or Infinity, so these are texts.
    """

    #: Whether to escape all characters beyond ASCII, for a stream that lacks some.
    _is_ascii = False

    def format(self, record: logging.LogRecord) -> str:
        """Format a log record as one line of JSON, without a line break at the end."""
        event: dict[str, object] = {
            "ts": _moment(record),
            "level": record.levelname.lower(),
            "logger": _cut(record.name),
            "msg": _shown(record, _message(record), show=_cut),
        }
        for name, value in _fields(record, _cut):
            has_no_number = isinstance(value, float) and not math.isfinite(value)
            event.setdefault(name, json.dumps(value) if has_no_number else value)
        if record.exc_info and record.exc_info[1] is not None:
            event["traceback"] = _traceback(record, record.exc_info[1], _cut)
        return escaped(json.dumps(event, ensure_ascii=self._is_ascii))


class _AsciiJsonFormatter(JsonFormatter):
    _is_ascii = True


class _PlainFormatter(logging.Formatter):
    """Formats a log record as its level, logger and message, with any traceback on the lines below."""

    def format(self, record: logging.LogRecord) -> str:
        """Format a log record as one line, followed by its traceback if it has one. No line break ends the text."""
        text = f"{record.levelname} {quote(record.name)}: {text_of(record)}"
        if record.exc_info and record.exc_info[1] is not None:
            text += "\n" + _traceback(record, record.exc_info[1])
        return text


def _traceback(record: logging.LogRecord, error: BaseException, show: _Show = quote) -> str:
    text = "".join(traceback.format_exception(type(error), error, _begin(error.__traceback__)))
    if not _is_applications(record):
        text = redact(text)[-_LONGEST:]
    return "\n".join(show(line, len(line)) for line in text.removesuffix("\n").split("\n"))


# ---------------------------------------------------------------- repeats


@dataclass(slots=True, eq=False, repr=False)
class _Run:
    """Counts the repeats of one kind of log record within one window of time.

    Attributes:
        first: the window's first record. Its exception is removed, because the traceback would keep many objects alive.
    """

    first: logging.LogRecord
    began: float
    count: int = 0


class RepeatFilter(logging.Filter):
    """Suppresses repeated events: at most `burst` of a kind pass within `window` seconds.

    Events of one kind share logger, level and message template, and the class and origin of their error, if any. After
    each window with suppressed events, `due` returns a record such as `… 312 more in 10 s, such as: …`. Debug events
    always pass.

    Args:
        clock: returns monotonic seconds.
    """

    #: Kinds of events that are counted at the same time.
    MAX_KINDS = 1000

    def __init__(self, *, burst: int = 10, window: float = 10.0, clock: Callable[[], float] = time.monotonic) -> None:
        super().__init__()
        self._burst = burst
        self._window = window
        self._clock = clock
        self._runs: OrderedDict[tuple[object, ...], _Run] = OrderedDict()
        self._over: list[_Run] = []

    def filter(self, record: logging.LogRecord) -> bool:
        """Count a log record, and return whether it may be written. Return False if it repeats too often."""
        if record.levelno <= logging.DEBUG:
            return True
        now = self._clock()
        self._retire(now)
        kind = (record.name, record.levelno, str(record.msg), *_origin(record))
        run = self._runs.get(kind)
        if run is None:
            if len(self._runs) >= self.MAX_KINDS:
                self._over.append(self._runs.popitem(last=False)[1])
            run = self._runs[kind] = _Run(_bare_event(record, text_of(record)), now)
        run.count += 1
        return run.count <= self._burst

    def due(self, *, everything: bool = False) -> list[logging.LogRecord]:
        """Return log records that say how many repeats were suppressed in the time windows that have ended.

        Each such summary is returned only once.

        Args:
            everything: whether to end and summarize the windows that are still open, too.
        """
        self._retire(self._clock())
        if everything:
            self._over += self._runs.values()
            self._runs.clear()
        over, self._over = self._over, []
        return [
            _bare_event(run.first, f"… {run.count - self._burst} more in {self._window:g} s, such as: {run.first.msg}")
            for run in over
            if run.count > self._burst
        ]

    def _retire(self, now: float) -> None:
        while self._runs:
            run = next(iter(self._runs.values()))  # the oldest: runs are sorted by their start
            if now - run.began < self._window:
                return
            self._over.append(self._runs.popitem(last=False)[1])


def _origin(record: logging.LogRecord) -> tuple[object, ...]:
    """Return the class of a log record's exception, and the file and line at which the exception was raised.

    Return an empty tuple if the record has no exception.
    """
    error = record.exc_info[1] if record.exc_info else None
    if error is None:
        return ()
    places = [(frame.f_code.co_filename, line) for frame, line in traceback.walk_tb(error.__traceback__)]
    return type(error), *places[-1:]


def _bare_event(like: logging.LogRecord, text: str) -> logging.LogRecord:
    return logging.LogRecord(like.name, like.levelno, like.pathname, like.lineno, text, (), None)


class _Handler(logging.StreamHandler[TextIO]):
    """A stream handler that suppresses frequent repeats of the library's log records.

    It writes summaries of the suppressed records with a later record, or when it is closed.
    """

    lock: Any  # never None here

    def __init__(self, stream: TextIO, formatter: logging.Formatter, repeats: RepeatFilter) -> None:
        super().__init__(stream)
        self.setFormatter(formatter)
        self._repeats = repeats

    def handle(self, record: logging.LogRecord) -> bool:
        """Write the record unless a filter suppresses it, and return whether it was written."""
        if not self.filter(record):
            return False
        with self.lock:
            may_drop = is_library_logger(record.name) and not hasattr(record, "reference")
            passes = not may_drop or self._repeats.filter(record)
            self._sum_up(everything=False)
            if passes:
                self.emit(record)
        return passes

    def close(self) -> None:
        """Close the handler, after writing the pending summaries of suppressed log records. The stream stays open."""
        with self.lock:
            self._sum_up(everything=True)
        super().close()

    def _sum_up(self, *, everything: bool) -> None:
        for summary in self._repeats.due(everything=everything):
            self.emit(summary)


class Listener(logging.Handler):
    """A base class for logging handlers that observe records, but show them to nobody.

    `LastResort` writes a record to stderr only if no other handler gets it. A `Listener` does not count as such a
    handler.
    """


class LastResort(_Handler):
    """A logging handler that writes warnings and errors to stderr if the program has no handler for them.

    Python's `logging.lastResort` does the same, but writes every repeat of a message. This handler writes each kind of
    message only once within a window of time. Like Python's, it writes nothing if any other handler gets the record,
    even a NullHandler, or if `logging.lastResort` is None.
    """

    def __init__(self) -> None:
        super().__init__(sys.stderr, _PlainFormatter(), RepeatFilter(burst=1))
        self.setLevel(logging.WARNING)

    def handle(self, record: logging.LogRecord) -> bool:
        """Write the record if no other handler gets it, and return whether it was written."""
        return logging.lastResort is not None and not self._has_company(record.name) and super().handle(record)

    def emit(self, record: logging.LogRecord) -> None:
        """Write the record to `sys.stderr`. The stream is looked up each time, since programs and tests replace it."""
        if sys.stderr is not None:  # None under pythonw
            self.stream = sys.stderr
            super().emit(record)

    def _has_company(self, name: str) -> bool:
        return any(handler is not self and not isinstance(handler, Listener) for _, handler in handlers_of(name))


# ---------------------------------------------------------------- programs

#: Below WARNING, these libraries log header fields and other data of calls.
_TALKATIVE = (*_TRANSPORTS, "asyncio")

_handler: _Handler | None = None
#: The levels that this module has given to other loggers than the library's, by their names.
_levels: dict[str, int] = {}


def configure_logging(level: str = "info", format: str = "auto", stream: TextIO | None = None) -> logging.Handler:
    """Write the program's logs to `stream`, by default stderr. For programs, not for libraries.

    A second call replaces the first.

    Args:
        level: debug, info, warning (or warn), error or critical.
        format: text, json, or auto, which means text on a terminal and json elsewhere.

    Raises:
        ConfigurationError: the level or the format is unknown.
    """
    global _handler  # noqa: PLW0603  (the process has one log, as it has one stderr)
    number = _level(level)
    if format not in ("auto", "text", "json"):
        raise ConfigurationError(f"format={quote(format)!r}: must be one of auto, text, json")
    target = sys.stderr if stream is None else stream
    is_terminal = target.isatty()
    is_text = format == "text" or (format == "auto" and is_terminal)
    root = logging.getLogger()
    if _handler is not None:
        root.removeHandler(_handler)
        _handler.close()
    as_json = JsonFormatter() if takes_unicode(target) else _AsciiJsonFormatter()
    _handler = _Handler(target, TextFormatter(for_people=is_terminal) if is_text else as_json, RepeatFilter())
    root.addHandler(_handler)
    _levels.clear()
    _set_level_of_all(number)
    return _handler


def change_level(level: str) -> None:
    """Change the log level while the program runs. Raises ConfigurationError for an unknown level.

    If the program has called `configure_logging`, this changes the level of the whole program, except for loggers whose
    level the program has set itself since that call. Otherwise it changes only the level of this library's logger.
    """
    number = _level(level)
    if _handler in logging.getLogger().handlers:
        _set_level_of_all(number)
    else:
        logging.getLogger("orbit_lite").setLevel(number)


def _set_level_of_all(number: int) -> None:
    wanted = {"": number} | dict.fromkeys(_TALKATIVE, max(number, logging.WARNING))
    for name, level in wanted.items():
        logger = logging.getLogger(name)
        if logger.level == _levels.get(name, logger.level):
            logger.setLevel(level)
            _levels[name] = level
    is_inherited = logging.getLogger().level == number
    logging.getLogger(LIBRARY_LOGGER).setLevel(logging.NOTSET if is_inherited else number)


def _level(name: str) -> int:
    number = logging.getLevelNamesMapping().get(name.upper())
    if number is None:
        raise ConfigurationError(f"level={quote(name)!r}: must be one of debug, info, warning, error, critical")
    return number


logging.getLogger("orbit_lite").addHandler(LastResort())
if not logging.getLogger("hpack").level:
    logging.getLogger("hpack").setLevel(logging.INFO)  # DEBUG logs all metadata, including tokens

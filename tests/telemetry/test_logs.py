from __future__ import annotations

import io
import json
import logging
import re
import sys
import textwrap
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from orbit_lite.errors import ConfigurationError
from orbit_lite.rpc.server.failures import status_of
from orbit_lite.telemetry.logs import (
    FIELDS,
    JsonFormatter,
    LastResort,
    RepeatFilter,
    TextFormatter,
    change_level,
    configure_logging,
    redact,
)
from tests.helpers.programs import run_python

FORMATTERS: list[logging.Formatter] = [TextFormatter(), JsonFormatter()]


def record(message: str, *args: object, levelno: int = logging.INFO) -> logging.LogRecord:
    made = logging.LogRecord("orbit_lite.test", levelno, __file__, 1, message, args, None)
    made.created = 1_767_225_600.0785
    return made


def with_fields(**fields: object) -> logging.LogRecord:
    made = record("m")
    vars(made).update(fields)
    return made


def failing(error: BaseException, cause: BaseException | None = None) -> logging.LogRecord:
    try:
        raise error from cause
    except BaseException:  # noqa: BLE001  (it was raised to be looked at)
        made = record("it failed", levelno=logging.ERROR)
        made.exc_info = sys.exc_info()
        return made


# ---------------------------------------------------------------- text


def test_a_text_line_has_time_level_logger_message_and_fields() -> None:
    made = record("joined by %s", "node-2")
    made.peer, made.duration_ms = "10.0.0.1:5", 1.5
    line = TextFormatter().format(made)
    assert line == "2026-01-01T00:00:00.078Z INFO    orbit_lite.test joined by node-2 peer=10.0.0.1:5 duration_ms=1.5"


def test_fields_come_in_a_fixed_order_before_all_others() -> None:
    fields: dict[str, object] = dict.fromkeys(reversed(FIELDS), 1)
    line = TextFormatter().format(with_fields(**fields, zeta=1, alpha=2))
    assert re.findall(r"(\w+)=", line) == [*FIELDS, "zeta", "alpha"]


def test_fields_that_are_none_are_left_out() -> None:
    assert TextFormatter().format(with_fields(peer=None, code="ORB-1100")).endswith("test m code=ORB-1100")


@pytest.mark.parametrize("value", ["two words", 'a "quote"', "a=b", ""])
def test_ambiguous_values_are_quoted(value: str) -> None:
    assert TextFormatter().format(with_fields(peer=value)).endswith(f"peer={json.dumps(value)}")


def test_an_exception_is_told_on_the_same_line_from_the_inside_out() -> None:
    line = TextFormatter().format(failing(ValueError("two\nlines"), KeyError("k")))
    assert re.search(r"it failed \| ValueError: two\\nlines @ test_logs\.py:\d+ failing \| from KeyError: 'k'$", line)


def test_people_get_the_traceback_below_the_line() -> None:
    line, first, *_, last = TextFormatter(for_people=True).format(failing(ValueError("x"))).splitlines()
    assert line.endswith("it failed")
    assert first == "Traceback (most recent call last):"
    assert last == "ValueError: x"


def test_exceptions_that_are_their_own_cause_come_to_an_end() -> None:
    error = ValueError("x")
    error.__context__ = KeyError("y")
    error.__context__.__context__ = error
    assert TextFormatter().format(failing(error)).count("ValueError") == 1


# ---------------------------------------------------------------- json


def test_a_json_line_is_one_object_with_the_fields_that_have_a_value() -> None:
    made = record("hello %s", "Zoë")
    vars(made).update(node="(default:n)", term=None, duration_ms=2, ok=True)
    line = JsonFormatter().format(made)
    assert json.loads(line) == {
        "ts": "2026-01-01T00:00:00.078Z",
        "level": "info",
        "logger": "orbit_lite.test",
        "msg": "hello Zoë",
        "node": "(default:n)",
        "duration_ms": 2,
        "ok": True,
    }
    assert "Zoë" in line


def test_a_field_cannot_take_the_place_of_the_message() -> None:
    assert json.loads(JsonFormatter().format(with_fields(ts="x", level="high", traceback=1)))["level"] == "info"


def test_an_exception_is_a_field_with_its_traceback() -> None:
    event = json.loads(JsonFormatter().format(failing(ValueError("x"), KeyError("k"))))
    assert event["msg"] == "it failed"
    assert "ValueError: x" in event["traceback"]
    assert "KeyError: 'k'" in event["traceback"]
    assert "test_logs.py" in event["traceback"]


# ---------------------------------------------------------------- hostile text

HOSTILE = "\r\n\x1b\u202e\u2028\x00\x85\ud800"


@pytest.mark.parametrize("formatter", FORMATTERS)
@given(text=st.text(st.characters() | st.sampled_from(HOSTILE)))
def test_any_text_of_a_peer_is_logged_as_one_harmless_line(formatter: logging.Formatter, text: str) -> None:
    made = failing(ValueError(text))
    made.msg, made.args = "%s", (text,)
    made.peer = text
    made.name = text
    vars(made)[f"field {text}"] = text
    line = formatter.format(made)
    assert len(line.splitlines()) == 1
    assert not set(HOSTILE) & set(line)
    line.encode()


@given(text=st.text(st.characters(exclude_categories=["Cs"]) | st.sampled_from(HOSTILE + '\\"\t')))
@example(text=HOSTILE)
def test_the_applications_texts_read_back_from_json_as_they_were(text: str) -> None:
    made = failing(ValueError(f"<{text}>"))
    vars(made).update({"name": "shop", "msg": "%s", "args": (text,), "customer": text, f"<{text[:50]}>": 1})
    event = json.loads(JsonFormatter().format(made))
    assert (event["msg"], event["customer"], event[f"<{text[:50]}>"]) == (text, text, 1)
    assert event["traceback"].endswith(f"ValueError: <{text}>")


def test_a_number_that_json_lacks_is_logged_as_text() -> None:
    line = JsonFormatter().format(with_fields(ratio=float("nan"), low=float("-inf"), exact=0.1))
    event = json.loads(line, parse_constant=pytest.fail)
    assert (event["ratio"], event["low"], event["exact"]) == ("NaN", "-Infinity", 0.1)


@pytest.mark.usefixtures("logging_restored")
@pytest.mark.parametrize("encoding", ["ascii", "cp1252", "utf-8"])
def test_a_log_in_json_is_utf8_and_whole_in_any_encoding(encoding: str) -> None:
    stream = io.TextIOWrapper(io.BytesIO(), encoding, "backslashreplace")  # as stderr
    configure_logging(format="json", stream=stream)
    logging.getLogger("shop").info("Zoë 🦊")
    assert json.loads(stream.buffer.getvalue().decode())["msg"] == "Zoë 🦊"


def test_a_log_in_json_hides_the_secret_of_a_join_token() -> None:
    made = failing(ValueError(f"ORB1-{'a' * 52}-{'secret' * 4}ab"))
    made.name, made.msg, made.peer = "shop", str(made.exc_info[1]), str(made.exc_info[1])
    assert "secretsecret" not in JsonFormatter().format(made)


@pytest.mark.parametrize("formatter", FORMATTERS)
def test_a_message_whose_arguments_do_not_fit_is_still_written(formatter: logging.Formatter) -> None:
    assert "%d apples (its arguments do not fit: TypeError)" in formatter.format(record("%d apples", "no"))


@pytest.mark.parametrize("formatter", FORMATTERS)
def test_endless_text_is_cut(formatter: logging.Formatter) -> None:
    made = failing(ValueError("x" * 1_000_000))
    made.msg = "y" * 1_000_000
    assert len(formatter.format(made)) < 100_000


# ---------------------------------------------------------------- secrets

CANARY = "c4n4ry"


@pytest.mark.parametrize("formatter", FORMATTERS)
@pytest.mark.parametrize(
    "text",
    [
        f"authorization: Bearer {CANARY}",
        f"Authorization: {CANARY}",
        f"{{'authorization': 'Bearer {CANARY}', 'x': 1}}",
        f"[('cookie', '{CANARY} {CANARY}')]",
        f"set-cookie={CANARY}; path=/",
        f"trace-bin: b'{CANARY}'",
        f'"api-key": "{CANARY} {CANARY}"',
        f"x-api_key={CANARY}",
        f"session-token:{CANARY}",
        f"token={CANARY}",
        f"password = {CANARY}",
        f"ETCD_PASSWORD={CANARY}",
        f"-----BEGIN RSA PRIVATE KEY-----\n{CANARY}\n-----END RSA PRIVATE KEY-----",
        f"-----BEGIN PRIVATE KEY-----{CANARY}",
    ],
)
def test_values_after_secret_names_are_not_written(formatter: logging.Formatter, text: str) -> None:
    made = failing(ValueError(text))
    made.msg, made.args = "metadata %s", (text,)
    made.peer = text
    assert CANARY not in formatter.format(made)


@pytest.mark.parametrize("formatter", FORMATTERS)
@pytest.mark.parametrize("name", ["authorization", "cookie", "grpc-trace-bin", "auth_token", "tls_key", "db_password"])
def test_fields_with_secret_names_are_not_written(formatter: logging.Formatter, name: str) -> None:
    line = formatter.format(with_fields(**{name: CANARY}))
    assert CANARY not in line
    assert "[redacted]" in line


@pytest.mark.parametrize(
    "text",
    [
        "mailbox of Account:alice is full",
        "keyboard=1 tokens=5 binary=2",
        "key 'alice': expected an integer",
        "method=/pkg.Service/GetKey",
        "the keys: a, b",
    ],
)
def test_harmless_text_stays_as_it_is(text: str) -> None:
    assert redact(text) == text


@pytest.mark.parametrize("text", ["a-" * 100_000, "authorization" * 50_000, "'" * 200_000, "password=" * 50_000])
def test_redaction_takes_linear_time(text: str) -> None:
    """A pattern that tries every split of hostile text would run for hours, until the test's time limit."""
    assert "hunter2" not in redact(f"{text}\n password=hunter2")


# ---------------------------------------------------------------- repeats


class Clock:
    now = 0.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock() -> Clock:
    return Clock()


def test_only_the_first_of_repeated_events_pass(clock: Clock) -> None:
    repeats = RepeatFilter(burst=3, window=10.0, clock=clock)
    assert [repeats.filter(record("to %s failed", number)) for number in range(6)] == [True] * 3 + [False] * 3


def test_suppressed_events_are_summed_up_once_after_their_window(clock: Clock) -> None:
    repeats = RepeatFilter(burst=1, window=10.0, clock=clock)
    for number in range(313):
        repeats.filter(record("to %s failed", number, levelno=logging.WARNING))
    assert repeats.due() == []
    clock.now = 10.0
    [summary] = repeats.due()
    assert summary.getMessage() == "… 312 more in 10 s, such as: to 0 failed"
    assert (summary.name, summary.levelno) == ("orbit_lite.test", logging.WARNING)
    assert repeats.due() == []


def test_a_new_window_lets_events_pass_again(clock: Clock) -> None:
    repeats = RepeatFilter(burst=1, window=10.0, clock=clock)
    assert repeats.filter(record("m"))
    assert not repeats.filter(record("m"))
    clock.now = 10.0
    assert repeats.filter(record("m"))


def test_a_window_without_repeats_is_not_summed_up(clock: Clock) -> None:
    repeats = RepeatFilter(burst=2, clock=clock)
    repeats.filter(record("m"))
    assert repeats.due(everything=True) == []


def test_other_templates_levels_and_loggers_are_other_events(clock: Clock) -> None:
    repeats = RepeatFilter(burst=1, clock=clock)
    elsewhere = record("m")
    elsewhere.name = "orbit_lite.other"
    assert all(map(repeats.filter, [record("m"), record("n"), record("m", levelno=logging.ERROR), elsewhere]))


def test_debug_events_are_never_held_back(clock: Clock) -> None:
    repeats = RepeatFilter(burst=1, clock=clock)
    assert all(repeats.filter(record("m", levelno=logging.DEBUG)) for _ in range(5))


def test_many_kinds_of_events_need_bounded_memory_and_lose_no_count(clock: Clock) -> None:
    repeats = RepeatFilter(burst=1, clock=clock)
    for _ in range(3):
        repeats.filter(record("the first kind"))
    for number in range(RepeatFilter.MAX_KINDS + 5):
        repeats.filter(record(f"kind {number}"))
    assert [summary.getMessage() for summary in repeats.due()] == ["… 2 more in 10 s, such as: the first kind"]


# ---------------------------------------------------------------- programs


@pytest.fixture
def logging_restored() -> Iterator[None]:
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    yield
    for handler in root.handlers[:]:
        if handler not in handlers:
            root.removeHandler(handler)
            handler.close()
    root.setLevel(level)
    logging.getLogger("orbit_lite").setLevel(logging.NOTSET)


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


@pytest.mark.usefixtures("logging_restored")
def test_a_terminal_gets_text_and_anything_else_json() -> None:
    terminal, pipe = Terminal(), io.StringIO()
    configure_logging(stream=terminal)
    logging.getLogger("orbit_lite.test").info("hello")
    configure_logging(stream=pipe)
    logging.getLogger("orbit_lite.test").info("hello")
    assert terminal.getvalue().endswith(" INFO    orbit_lite.test hello\n")
    assert json.loads(pipe.getvalue())["msg"] == "hello"


@pytest.mark.usefixtures("logging_restored")
def test_a_format_can_be_asked_for_whatever_the_stream_is() -> None:
    terminal, pipe = Terminal(), io.StringIO()
    configure_logging(format="json", stream=terminal)
    logging.getLogger("orbit_lite.test").info("hello")
    configure_logging(format="text", stream=pipe)
    logging.getLogger("orbit_lite.test").info("hello")
    assert json.loads(terminal.getvalue())["msg"] == "hello"
    assert pipe.getvalue().endswith("hello\n")


@pytest.mark.usefixtures("logging_restored")
def test_the_level_counts_for_the_program_and_can_be_changed() -> None:
    stream = io.StringIO()
    log = logging.getLogger("a.users.actors")
    configure_logging("warning", "text", stream)
    log.info("unheard")
    configure_logging("debug", "text", stream)
    log.debug("heard once")
    assert stream.getvalue().count("heard") == 1


@pytest.mark.usefixtures("logging_restored")
@pytest.mark.parametrize("name", ["orbit_lite.test", "a.users.actors"])
def test_a_changed_level_counts_for_the_same_loggers_as_the_first(name: str) -> None:
    stream, log = io.StringIO(), logging.getLogger(name)
    configure_logging("info", "text", stream)
    change_level("debug")
    log.debug("heard")
    change_level("warning")
    log.info("unheard")
    configure_logging("debug", "text", stream)
    log.debug("heard")
    assert [line.split()[-1] for line in stream.getvalue().splitlines()] == ["heard", "heard"]
    logging.getLogger("h2").info("header fields")
    assert "header" not in stream.getvalue()


@pytest.mark.usefixtures("logging_restored")
def test_in_a_program_with_logs_of_its_own_only_the_librarys_level_changes() -> None:
    before = logging.getLogger().level
    change_level("debug")
    assert logging.getLogger("orbit_lite.test").isEnabledFor(logging.DEBUG)
    assert logging.getLogger().level == before
    with pytest.raises(ConfigurationError, match="level='loud'"):
        change_level("loud")


@pytest.mark.usefixtures("logging_restored")
def test_libraries_that_log_headers_never_log_at_debug() -> None:
    stream = io.StringIO()
    configure_logging("debug", "text", stream)
    logging.getLogger("hpack.hpack").debug("Adding authorization to the header table")
    logging.getLogger("h2").info("x")
    assert not stream.getvalue()


@pytest.mark.usefixtures("logging_restored")
def test_repeats_are_summed_up_when_the_next_event_or_the_end_comes(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = Clock()
    monkeypatch.setattr(time, "monotonic", clock)
    stream = io.StringIO()
    handler = configure_logging("info", "text", stream)
    log = logging.getLogger("orbit_lite.test")
    repeats: RepeatFilter = handler._repeats  # type: ignore[attr-defined]
    repeats._clock = clock
    for _ in range(15):
        log.info("again")
    assert stream.getvalue().count("again") == 10
    clock.now = 10.0
    log.info("something else")
    lines = stream.getvalue().splitlines()
    assert lines[10].endswith("… 5 more in 10 s, such as: again")
    assert lines[11].endswith("something else")
    for _ in range(12):
        log.info("again")
    handler.close()
    assert stream.getvalue().splitlines()[-1].endswith("… 2 more in 10 s, such as: again")


@pytest.mark.usefixtures("logging_restored")
@pytest.mark.parametrize("format", ["text", "json"])
@pytest.mark.parametrize("name", ["root", "shop.audit", "orbit_lite_extras", "asyncio"])
def test_the_applications_lines_are_neither_dropped_nor_cut_nor_redacted(format: str, name: str) -> None:
    stream = io.StringIO()
    configure_logging("info", format, stream)
    for number in range(50):
        logging.getLogger(name).error("refund order_key=%s.", number)
    long_text = "x" * 20_000
    error = ValueError(f"sort_key={long_text}")
    logging.getLogger(name).error(long_text, extra={"cache_key": long_text}, exc_info=error, stack_info=True)
    *lines, last = stream.getvalue().splitlines()
    assert [re.findall(r"order_key=(\d+)\.", line) for line in lines] == [[str(number)] for number in range(50)]
    assert last.count(long_text) == 3
    assert "Stack (most recent call last)" in last


@pytest.mark.usefixtures("logging_restored")
def test_a_line_whose_reference_a_caller_has_is_never_dropped() -> None:
    stream = io.StringIO()
    configure_logging("info", "json", stream)
    references = [status_of(ValueError()).message.split()[-1] for _ in range(50)]
    assert [json.loads(line)["reference"] for line in stream.getvalue().splitlines()] == references


@pytest.mark.usefixtures("logging_restored")
def test_a_changed_level_leaves_the_levels_that_the_application_has_set() -> None:
    configure_logging("info", "text", io.StringIO())
    logging.getLogger().setLevel(logging.ERROR)
    change_level("debug")
    assert logging.getLogger("orbit_lite.test").isEnabledFor(logging.DEBUG)
    assert logging.getLogger().level == logging.ERROR


@pytest.mark.usefixtures("logging_restored")
def test_further_filters_on_the_handler_are_heeded() -> None:
    stream = io.StringIO()
    configure_logging("info", "text", stream).addFilter(lambda _: False)
    logging.getLogger("orbit_lite.test").info("hello")
    assert not stream.getvalue()


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ({"level": "loud"}, "level='loud': must be one of debug, info, warning, error, critical"),
        ({"format": "xml"}, "format='xml': must be one of auto, text, json"),
    ],
)
def test_unknown_levels_and_formats_are_refused(options: dict[str, str], problem: str) -> None:
    with pytest.raises(ConfigurationError, match=f"^{re.escape(problem)}$"):
        configure_logging(**options)  # type: ignore[arg-type]


# ---------------------------------------------------------------- programs that configured nothing


@contextmanager
def last_resort(*, propagate: bool = False) -> Iterator[LastResort]:
    """Leave the library's own handler alone in charge: pytest's are on the root."""
    logger, handler = logging.getLogger("orbit_lite"), LastResort()
    before = logger.handlers, logger.propagate
    logger.handlers, logger.propagate = [handler], propagate
    try:
        yield handler
    finally:
        logger.handlers, logger.propagate = before


def raise_and_log(message: str = "x", *, line: int = 1) -> None:
    log = logging.getLogger("orbit_lite.test")
    try:
        if line == 1:
            raise ValueError(message)
        raise ValueError(message)
    except ValueError:
        log.exception("m of Account:%s failed", message)


def test_a_program_without_handlers_sees_errors_with_their_traceback(capsys: pytest.CaptureFixture[str]) -> None:
    with last_resort():
        raise_and_log()
        logging.getLogger("orbit_lite.test").info("nobody asked for this")
    shown = capsys.readouterr().err
    assert shown.startswith("ERROR orbit_lite.test: m of Account:x failed\nTraceback (most recent call last):\n")
    assert "test_logs.py" in shown
    assert shown.endswith("ValueError: x\n")


def test_an_error_that_repeats_a_thousand_times_is_shown_once_and_counted(capsys: pytest.CaptureFixture[str]) -> None:
    with last_resort() as handler:
        for number in range(1_000):
            raise_and_log(str(number))
        raise_and_log("another line is another error", line=2)
        handler.close()
    shown = capsys.readouterr().err
    assert shown.count("Traceback") == 2
    assert "ERROR orbit_lite.test: … 999 more in 10 s, such as: m of Account:0 failed\n" in shown


@pytest.mark.parametrize("name", ["orbit_lite", "orbit_lite.test"])
def test_a_handler_of_the_programs_own_takes_the_librarys_place(capsys: pytest.CaptureFixture[str], name: str) -> None:
    logger, handler = logging.getLogger(name), logging.NullHandler()
    with last_resort():
        logger.addHandler(handler)
        try:
            raise_and_log()
        finally:
            logger.removeHandler(handler)
    assert not capsys.readouterr().err


def test_a_handler_on_the_root_does_so_too(capsys: pytest.CaptureFixture[str]) -> None:
    assert logging.getLogger().handlers, "pytest has some there"
    with last_resort(propagate=True):
        raise_and_log()
    assert not capsys.readouterr().err


def test_the_last_resort_can_be_turned_off(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(logging, "lastResort", None)
    with last_resort():
        raise_and_log()
    assert not capsys.readouterr().err


def test_counted_events_keep_no_traceback(clock: Clock) -> None:
    """A traceback would keep alive all objects in the frames where the error was raised."""
    repeats = RepeatFilter(clock=clock)
    repeats.filter(failing(ValueError("x")))
    [run] = repeats._runs.values()
    assert run.first.exc_info is None
    assert not run.first.args


@pytest.mark.slow
def test_an_actor_that_raises_and_a_worker_that_dies_are_seen_by_a_program_that_configured_nothing() -> None:
    program = """
        import asyncio, os, signal
        from orbit_lite import OrbitNode, actor
        from orbit_lite.rpc.server.workers import run_workers

        @actor("Greeter")
        class Greeter:
            async def greet(self) -> None:
                raise ValueError("no name")

        async def call() -> None:
            async with OrbitNode(bind="127.0.0.1", port=0) as node:
                node.register(Greeter)
                for _ in range(50):
                    try:
                        await node.actor("Greeter", "a").invoke("greet")
                    except Exception as error:
                        assert "ValueError" in str(error)
                        print(str(error).rpartition("(reference ")[2][:8])

        async def crash(worker: object) -> None:
            os.kill(os.getppid(), signal.SIGTERM)
            raise RuntimeError("no configuration")

        asyncio.run(call())
        run_workers(crash, workers=1, host="127.0.0.1")
    """
    done = run_python("-c", textwrap.dedent(program), timeout=60)
    assert "ERROR orbit_lite.actors: greet of Greeter:a raised ValueError" in done.stderr
    assert done.stderr.count("ValueError: no name") == 50
    assert "cell.py" not in done.stderr, "a traceback begins where the user's own code does"
    assert sum(f"(reference {reference})" in done.stderr for reference in set(done.stdout.split())) == 50
    assert "ERROR orbit_lite.rpc: worker 0 failed" in done.stderr
    assert "RuntimeError: no configuration" in done.stderr

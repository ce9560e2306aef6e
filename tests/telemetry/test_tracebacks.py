"""The text of a traceback that is saved."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from orbit_lite.telemetry.tracebacks import MAX_TRACEBACK, traceback_text


def ping(depth, error):
    if not depth:
        raise error
    pong(depth - 1, error)


def pong(depth, error):
    ping(depth, error)


def raised(error, depth=0, cause=None):
    error.__cause__ = cause
    try:
        ping(depth, error)
    except BaseException as caught:  # noqa: BLE001
        return caught


def test_deep_stacks_and_long_texts_keep_both_ends_of_each_exception():
    cause = raised(KeyError("first " + "x" * 50_000), 200)
    text = traceback_text(raised(ValueError("last " + "y" * 50_000), 200, cause))
    assert len(text) <= MAX_TRACEBACK
    for part in ("in raised", "more frames", "raise error"):
        assert text.count(part) == 2
    assert text.index("KeyError: 'first") < text.index("ValueError: last")


def test_a_group_shows_the_lines_of_its_members():
    text = traceback_text(raised(ExceptionGroup("both", [raised(KeyError(1), 300), raised(ValueError(2))])))
    assert text.count("raise error") == 3


def test_secrets_are_redacted():
    assert "hunter2" not in traceback_text(raised(ValueError("password=hunter2")))


def test_an_exception_that_refuses_to_be_read_keeps_its_name():
    class Shy(Exception):
        def __getattribute__(self, name):
            raise RuntimeError(name)

    assert traceback_text(Shy()) == "Shy"


@pytest.mark.slow
@settings(max_examples=20, deadline=None)
@given(st.text(st.characters(), max_size=20), st.integers(1, 500), st.integers(1, 40))
def test_any_chain_gives_bounded_text_that_can_be_sent_and_printed(message, repeats, length):
    error = None
    for _ in range(length):
        error = raised(ValueError(f"{message}\x1b\ud800" * repeats), 3, error)
    text = traceback_text(error)
    assert len(text) <= MAX_TRACEBACK
    assert b"\x1b" not in text.encode()

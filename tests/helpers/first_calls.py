"""Lets a test of the codec check a class's first calls and its later ones in one go."""

import copy
import threading

import betterproto
import pytest

from orbit_lite.codec import compile as compiling
from orbit_lite.codec.plan import raw_state
from orbit_lite.codec.wire import Fault, NotedBuffer

_CALL = compiling._FirstCalls.__call__
_running = threading.local()  # `way` is "shared" or "own" during the outermost call of an encoder or a decoder


@pytest.fixture(autouse=True)
def first_and_later_calls(monkeypatch):
    """Encode and decode both by shared parts and by the classes' own functions, and compare the outcomes."""
    monkeypatch.setattr(compiling._FirstCalls, "__call__", _call_both)


@pytest.fixture
def only_later_calls(first_and_later_calls, monkeypatch):
    """Let classes use their own functions from the first call on, for a test that counts the work of warm calls."""
    monkeypatch.setattr(compiling._FirstCalls, "__call__", _CALL)
    monkeypatch.setattr(compiling, "_FIRST_CALLS", 0)


def _call_both(function, *arguments):
    way = getattr(_running, "way", None)
    if way is not None:
        return _function(function, way)(*arguments)
    first = _outcome(function, "shared", arguments if function._name == "encode" else _copied(*arguments))
    is_merge = len(arguments) == 5 and arguments[4] is not None
    later = _outcome(function, "own", _copied(*arguments) if is_merge else arguments)  # a copy has other buffers
    if not isinstance(first, RecursionError) and not isinstance(later, RecursionError):  # parts take more frames
        assert _shape(first) == _shape(later), "a class's first calls differ from its later ones"
    outcome = _outcome(function, "own", arguments) if is_merge else later
    if isinstance(outcome, Exception):
        raise outcome
    return outcome


def _function(function, way):
    return function.shared if way == "shared" and function._plan.lean else function.own


def _copied(buffer, pos, end, depth, into=None):
    """Return a decoder's arguments, with copies of those that it changes."""
    return NotedBuffer(buffer) if type(buffer) is NotedBuffer else buffer, pos, end, depth, copy.deepcopy(into)


def _outcome(function, way, arguments):
    _running.way = way
    try:
        return _function(function, way)(*arguments)
    except Exception as error:  # noqa: BLE001  # it is compared, and raised again
        return error
    finally:
        _running.way = None


def _shape(value):
    """Return all that a result or an error holds, in a form for `==`."""
    if isinstance(value, Fault):
        return value.problem, value.offset, value.path
    if isinstance(value, betterproto.Message):
        state = raw_state(value)
        return type(value), {name: _shape(item) for name, item in state.items()}
    if isinstance(value, list):
        return list(map(_shape, value))
    if isinstance(value, dict):
        return [(key, _shape(item)) for key, item in value.items()]
    if isinstance(value, float | Exception):
        return repr(value)
    return type(value), value

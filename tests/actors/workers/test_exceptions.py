"""An exception prints the same after it has travelled."""

import json
import subprocess
import threading
import traceback

import pytest

from orbit_lite import AddressableNotFound
from orbit_lite.actors.workers.exceptions import pack_error, unpack_error
from orbit_lite.actors.workers.pickling import pack, unpack
from tests.actors.workers.functions import Declined

pytestmark = pytest.mark.pypy


def local_error():
    class Local(LookupError):
        def __str__(self):
            return "made in a function"

    return Local()


ERRORS = [
    ValueError(),
    KeyError("a"),
    SystemExit(3),
    FileNotFoundError(2, "No such file", "a.txt"),
    UnicodeDecodeError("ascii", b"\xff", 0, 1, "too large"),
    json.JSONDecodeError("Expecting value", "x", 0),
    subprocess.CalledProcessError(1, ["convert"], output=b"no"),
    RuntimeError(threading.Lock()),
    Declined("visa", code=51),
    AddressableNotFound("Account:a"),
    ExceptionGroup("two", [Declined("visa", code=51), OSError(1, "no")]),
    local_error(),
]


def printed(error):
    lines = "".join(traceback.format_exception(error)).splitlines()
    return [line for line in lines if line.strip(" |~^")]


@pytest.mark.parametrize("error", ERRORS, ids=lambda error: type(error).__name__)
def test_an_exception_prints_the_same_in_another_process(error):
    with pytest.raises(type(error)):
        raise error from KeyError("cause")
    copy = unpack_error(unpack(pack(pack_error(error))))
    assert printed(copy) == printed(error)
    assert isinstance(copy, next(cls for cls in type(error).__mro__ if "<" not in cls.__qualname__))

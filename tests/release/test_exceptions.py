"""Runs save the library's own exceptions under names that every release finds, wherever their files lie."""

import json

import pytest

from orbit_lite.actors.queries.search import InDoubt  # noqa: F401  # a node loads it with its first query
from orbit_lite.actors.raised import read_exception, write_exception
from orbit_lite.actors.workflows.execution import attempt  # noqa: F401  # and this with its first run
from orbit_lite.codec.json import JsonError  # noqa: F401  # only loaded classes are found
from orbit_lite.node import OrbitNode  # noqa: F401  # it loads the others

#: As 0.2.0 saves them: each class of a module that has moved, and one of every other module whose errors reach a step.
SAVED = [
    ("actors._workflows.attempts", "_Unsaved"),
    ("actors.routing", "Moved"),
    ("actors.transactions.running", "_Again"),
    ("codec.errors", "DecodeError"),
    ("codec.json_common", "JsonError"),
    ("directory.replicated.directory", "PlacementUnavailable"),
    ("directory.replicated.registration", "NodeSuperseded"),
    ("durable._declared", "Misuse"),
    ("durable._search", "InDoubt"),
    ("durable._state", "BadState"),
    ("errors", "CommitRefused"),
    ("raft.core.errors", "NotLeader"),
    ("raft.proposals", "Overdue"),
    ("rpc.link.endings", "StreamReset"),
    ("rpc.wire.errors", "OutOfRange"),
    ("rpc.wire.metadata", "MetadataError"),
    ("values._plain", "Misfit"),
]


@pytest.mark.parametrize(("module", "name"), SAVED)
def test_an_exception_is_read_and_written_under_its_released_name(module, name):
    saved = [f"orbit_lite.{module}", name]
    error = read_exception(json.dumps(["BaseException", [], {"__classes__": [saved]}]), [BaseException])
    assert type(error).__name__.lstrip("_") == name.lstrip("_")
    assert json.loads(write_exception(error, BaseException))[2]["__classes__"][0] == saved


def test_a_new_exception_of_the_library_is_found_after_its_file_has_moved():
    cls = type("Novel", (Exception,), {"__module__": "orbit_lite._here.errors"})
    text = write_exception(cls(), Exception)
    cls.__module__ = "orbit_lite._there.errors"
    assert type(read_exception(text, [Exception])) is cls

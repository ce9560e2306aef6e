"""The memory of large messages is used again at less cost, unless the user tunes the allocator or the collector."""

import os
import platform
import sys

import pytest

from tests.helpers.programs import run_python

on_glibc = pytest.mark.skipif(
    platform.libc_ver()[0] != "glibc" or sys.implementation.name != "cpython", reason="only glibc has that threshold"
)

#: Prints the KB that stay resident after some copies of 4 MB were freed.
PROGRAM = """
import sys
from orbit_lite._base.runtime.heap import keep_freed_memory

def resident():
    with open("/proc/self/status") as lines:
        return next(int(line.split()[1]) for line in lines if line.startswith("VmRSS"))

before = resident()
keep_freed_memory(int(sys.argv[1]), is_sent="sent" in sys.argv)
for _ in range(2):
    copies = [b"x" * (4 << 20) for _ in range(int(sys.argv[2]))]
    del copies
print(resident() - before)
"""


@on_glibc
@pytest.mark.parametrize(
    ("size", "variables", "is_kept"),
    [(4 << 20, {}, True), (70_000, {}, False), (4 << 20, {"MALLOC_TRIM_THRESHOLD_": "131072"}, False)],
    ids=["large messages", "smaller messages", "turned off"],
)
def test_freed_memory_is_kept_as_far_as_the_messages_need_it(size, variables, is_kept):
    kept = run_python("-c", PROGRAM, str(size), "3", env=os.environ | variables).stdout
    assert (int(kept) > 8000) is is_kept


@on_glibc
@pytest.mark.parametrize(("way", "copies", "is_kept"), [("received", 3, True), ("sent", 2, True), ("sent", 3, False)])
def test_a_sender_keeps_less_than_a_receiver(way, copies, is_kept):
    kept = run_python("-c", PROGRAM, str(4 << 20), str(copies), way).stdout
    assert (int(kept) > 6000) is is_kept


@on_glibc
@pytest.mark.parametrize("way", ["received", "sent"])
def test_at_most_16_mib_are_kept_however_large_a_message_was(way):
    kept = run_python("-c", PROGRAM, str(64 << 20), "5", way).stdout
    assert int(kept) < 16 << 10


@pytest.mark.pypy
@pytest.mark.skipif(sys.implementation.name != "pypy", reason="only PyPy has that collector")
@pytest.mark.parametrize(("variables", "is_rarer"), [({}, True), ({"PYPY_GC_NURSERY": "4MB"}, False)])
def test_pypy_collects_less_often_unless_its_user_has_tuned_it(variables, is_rarer):
    program = """if True:
        import gc
        from orbit_lite._base.runtime.heap import keep_freed_memory

        before = gc.get_stats()._s.total_rawmalloced_memory
        for size in (1 << 20, 2 << 20):
            keep_freed_memory(size)
        print((gc.get_stats()._s.total_rawmalloced_memory - before) >> 20)
    """
    others = {name: value for name, value in os.environ.items() if not name.startswith("PYPY_GC")}
    grown = int(run_python("-c", program, env=others | variables).stdout)
    assert (40 < grown < 70) if is_rarer else grown < 10

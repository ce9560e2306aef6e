"""PyPy can compile the work on commits, whether or not changes have joined them."""

import subprocess
import sys

import pytest

PROGRAM = """
import pypyjit
from orbit_lite.actors.store.commit import Commit
from orbit_lite.model import AddressableReference
from orbit_lite.model.records import Change, ChangeSet

def commit(read):
    return Commit(ChangeSet((Change(AddressableReference.of("Counter", 1), 1, read, read + 1, b"{}"),)), None)

commit(0).encode(1000)
commits = [commit(0) for _ in range(20_000)]
for one in commits:
    assert one.take(commit(1), 1000)
before = pypyjit.get_stats_snapshot().counters["ABORT_BAD_LOOP"]
for one in commits:
    one.encode(1000)
print(pypyjit.get_stats_snapshot().counters["ABORT_BAD_LOOP"] - before)
"""


@pytest.mark.skipif(sys.implementation.name != "pypy", reason="it counts the failures of PyPy's compiler")
def test_a_loop_that_encodes_joined_commits_is_compiled():
    assert int(subprocess.check_output([sys.executable, "-c", PROGRAM])) == 0

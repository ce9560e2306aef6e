"""What the trace of a failed `@simulate` test says about commits."""

from orbit_lite.model import AddressableReference, Key
from orbit_lite.model.records import Change
from orbit_lite.node.testing.scenarios.trace import Trace


def test_a_change_without_a_new_version_is_no_deletion():
    trace, actor = Trace(lambda: 0), AddressableReference("Order", Key.of(1))
    trace.add_commit(Change(actor, 1, 3, 3))
    assert trace.lines() == []
    trace.add_commit(Change(actor, 1, 3, 4))
    assert trace.lines()[0].endswith("commits Order(1): its deletion")

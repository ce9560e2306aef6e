"""What tests of broadcasts share."""

import pytest

from orbit_lite.services import BroadcastFailed


async def missed(broadcast):
    """Return the result of a broadcast that must raise."""
    with pytest.raises(BroadcastFailed) as raised:
        await broadcast
    return raised.value.result


async def outcome_of(broadcast):
    """Return the result of a broadcast, which must raise if, and only if, it has missed a target."""
    try:
        result, has_raised = await broadcast, False
    except BroadcastFailed as error:
        result, has_raised = error.result, True
    assert has_raised is not result.is_complete
    return result

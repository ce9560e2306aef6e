"""A low limit on sub-messages, since millions of them take seconds."""

import pytest

from orbit_lite.rpc.wire import sub_messages

LIMIT = 1000


@pytest.fixture
def low_limit(monkeypatch):
    """Allow LIMIT sub-messages, or one for each 8 bytes of a higher `max_message_size`."""
    monkeypatch.setattr(sub_messages, "_LEAST_LIMIT", LIMIT)
    sub_messages.limited_decoder.cache_clear()
    yield
    sub_messages.limited_decoder.cache_clear()

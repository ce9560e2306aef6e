from __future__ import annotations

import pytest

from tests.http2.wire import Wire

pytestmark = pytest.mark.pypy


@pytest.fixture
def server() -> Wire:
    """A server after the handshake."""
    return Wire()


@pytest.fixture
def client() -> Wire:
    """A client after the handshake."""
    return Wire(client=True)

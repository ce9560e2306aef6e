from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.http2.wire import Wire

pytestmark = pytest.mark.pypy


@pytest.fixture
def wire() -> Callable[..., Wire]:
    """Makes connections of ours: wire(client=…, ready=…, config=…)."""
    return Wire


@pytest.fixture
def server(wire: Callable[..., Wire]) -> Wire:
    """A server after the handshake."""
    return wire()


@pytest.fixture
def client(wire: Callable[..., Wire]) -> Wire:
    """A client after the handshake."""
    return wire(client=True)

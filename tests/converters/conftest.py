from __future__ import annotations

import pytest

from orbit_lite import codec
from tests.converters.codecs import Google, Wire

WIRES = [Wire("codec", codec.encode, codec.decode), Wire("betterproto", bytes, lambda cls, data: cls.FromString(data))]


@pytest.fixture(scope="session", params=WIRES, ids=lambda wire: wire.name)
def wire(request: pytest.FixtureRequest) -> Wire:
    chosen: Wire = request.param
    return chosen


@pytest.fixture(scope="session")
def wires() -> list[Wire]:
    """Both codecs, for a test whose values take longer to draw than to check."""
    return WIRES


@pytest.fixture(scope="session")
def google() -> Google:
    pytest.importorskip("google.protobuf", reason="google.protobuf is the oracle")
    return Google()

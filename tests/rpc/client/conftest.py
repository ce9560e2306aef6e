"""Fixtures for the tests in this folder."""

import asyncio
import sys
import time

import pytest

from orbit_lite.testing.clock import VirtualTimeLoop


@pytest.fixture
def virtual_monotonic(monkeypatch):
    """Let deadlines, breakers and idle times follow the clock of a loop in virtual time."""

    def now():
        loop = asyncio._get_running_loop()
        return loop.time() if isinstance(loop, VirtualTimeLoop) else real()

    real = time.monotonic
    monkeypatch.setattr(time, "monotonic", now)
    for name, module in list(sys.modules.items()):
        if name.startswith("orbit_lite.rpc.") and vars(module).get("monotonic") is real:
            monkeypatch.setattr(module, "monotonic", now)

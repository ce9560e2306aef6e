"""Calls under nest_asyncio. It patches asyncio for good, so nested_app.py has the checks, in a process of its own."""

import asyncio
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from orbit_lite._runtime.nesting import may_nest

APP = Path(__file__).with_name("nested_app.py")
CHECKS = ["channels", "tls", "grpcio", "actors"]


@pytest.mark.skipif(find_spec("nest_asyncio") is None, reason="nest_asyncio is not installed")
@pytest.mark.skipif(sys.version_info >= (3, 14), reason="nest_asyncio breaks asyncio.current_task and asyncio.timeout")
@pytest.mark.parametrize("when", ["first", "late"])
def test_callers_and_handlers_may_run_the_loop_again(when):
    done = subprocess.run([sys.executable, APP, when, *CHECKS], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout.split()) == (0, CHECKS), done.stderr


def test_a_loop_may_nest_only_if_it_has_the_mark_or_could_get_it(monkeypatch):
    monkeypatch.delitem(sys.modules, "nest_asyncio", raising=False)
    with asyncio.Runner() as runner:
        loop = runner.get_loop()
        assert not may_nest(loop)
        loop._nest_patched = True
        assert may_nest(loop)

    monkeypatch.setitem(sys.modules, "nest_asyncio", object())
    assert not may_nest(asyncio.AbstractEventLoop())  # as uvloop, it is no BaseEventLoop

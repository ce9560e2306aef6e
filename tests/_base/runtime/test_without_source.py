"""A program gives the same results as .pyc files, or frozen."""

import os
import py_compile
import subprocess
import sys

import pytest

from orbit_lite._base.runtime import program

SHOP = """
import asyncio, os
from dataclasses import dataclass
from orbit_lite import DurableDict, OrbitNode, actor

FEE = int(os.environ["FEE"])

@dataclass
class Terms:
    fee: int = FEE

@actor("Customer")
class Customer:
    state: Terms
    prices: DurableDict[str, int]

    async def price(self, is_gift: bool) -> int:
        listed = self.prices.get("tea", 100)
        return self.state.fee + (0 if is_gift else await listed)

async def main():
    async with OrbitNode(port=0, data_dir="data", actors=[Customer]) as node:
        print(*[await node.actor(Customer, "ann").price(is_gift) for is_gift in (False, True, True)])

asyncio.run(main())
"""


@pytest.mark.slow
def test_a_default_from_a_setting_stays_and_an_unused_read_only_warns(tmp_path):
    source = tmp_path / "shop.py"
    source.write_text(SHOP, encoding="utf-8")
    py_compile.compile(str(source), str(source.with_suffix(".pyc")))
    source.unlink()
    for fee in "05":
        command, environment = [sys.executable, "shop.pyc"], os.environ | {"FEE": fee}
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
        assert done.stdout.split() == ["100", "0", "0"], done.stderr
        assert done.stderr.count("a read of `self.prices` in Customer.price") == 1


def test_another_frozen_executable_is_a_deploy(tmp_path, monkeypatch):
    def digest_with(content):
        (tmp_path / "program").write_bytes(content)
        program._executable_digest.cache_clear()
        return program.program_digest(type("Order", (), {}))

    monkeypatch.setattr(sys, "frozen", True, raising=False)
    monkeypatch.setattr(sys, "executable", str(tmp_path / "program"))
    assert digest_with(b"first") == digest_with(b"first") != digest_with(b"second")

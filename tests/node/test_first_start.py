"""Wherever a kill interrupts a node's very first start, the same command starts it again."""

import os
import shutil
from contextlib import suppress
from itertools import count

import pytest

from orbit_lite import OrbitNode
from orbit_lite.cli.demo.bank import Account
from orbit_lite.security.signing.tools import can_sign


@pytest.mark.slow
@pytest.mark.parametrize("secure", [False, True])
async def test_the_folder_starts_as_it_was_before_each_sync_and_rename(tmp_path, monkeypatch, secure):
    def copying_first(function):
        def call(*arguments, **options):
            with suppress(OSError):  # another thread has removed a file meanwhile
                copies.append(shutil.copytree(tmp_path / "first", tmp_path / f"copy-{next(numbers)}"))
            return function(*arguments, **options)

        return call

    def node_in(folder):
        return OrbitNode(port=0, data_dir=folder, actors=[Account], secure=secure)

    if secure and not can_sign():
        pytest.skip("needs openssl or cryptography")
    copies = []
    numbers = count()
    with monkeypatch.context() as patch:
        for name in ("fsync", "replace"):
            patch.setattr(os, name, copying_first(getattr(os, name)))
        async with node_in(tmp_path / "first"):
            patch.undo()
    assert len(copies) > 3
    for folder in copies:
        async with node_in(folder) as node:
            assert await node.actor(Account, "ann").credit(1) == 1
            assert node.url.startswith("https") == secure

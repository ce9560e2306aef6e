"""Partitions of real network stacks: Linux's network namespaces, for which root is needed."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.helpers.namespaces import why_not

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


def test_a_leader_cut_off_from_its_followers_answers_nobody(tmp_path: Path) -> None:
    if (reason := why_not()) is not None:
        pytest.skip(reason)
    script = Path(__file__).with_name("networks.py")
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
    done = subprocess.run(
        ["unshare", "--net", sys.executable, script, tmp_path], env=environment, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stderr

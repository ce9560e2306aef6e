"""The programs that build peers, and the folder for what they build."""

import shutil
from pathlib import Path

import pytest

HERE = Path(__file__).parent
CACHE = HERE.parents[2] / ".cache"


def require(peer, *programs):
    for program in programs:
        if shutil.which(program) is None:
            pytest.skip(f"{peer} needs {program}, which is not installed")

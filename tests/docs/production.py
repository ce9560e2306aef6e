"""The project that "Run a service in production" builds."""

import re
from pathlib import Path

import pytest

from orbit_lite.cli.main import main

PAGES = Path(__file__).parents[2] / "docs/grpc"


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    """A folder with the files of the page, and their generated packages."""
    pytest.importorskip("grpc_tools")
    folder = tmp_path_factory.mktemp("production")
    for page in ("first-service.md", "production.md"):
        for name, code in re.findall(r"(?ms)^```(?:python|proto) (\S+)\n(.*?)^```", (PAGES / page).read_text("utf-8")):
            (folder / name).write_text(code, "utf-8")
    for name in ("hello", "clock"):
        assert main(["generate", "-I", str(folder), "-o", f"{folder}/{name}_proto", f"{folder}/{name}.proto"]) == 0
    return folder

"""uv takes the locked versions in a clone, but not in a user's project around that clone. uv needs a package index."""

import os
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
UV = shutil.which("uv") or shutil.which("uv", path=ROOT / ".venv-test" / "bin")

pytestmark = [pytest.mark.slow, pytest.mark.skipif(UV is None, reason="uv is not installed")]


@pytest.fixture
def clone(tmp_path):
    """Return a copy of the files that uv reads. Its lock has an iniconfig that uv would not choose."""
    clone = tmp_path / "orbit-lite"
    for name in ("scripts/pins", "orbit_lite", "gen", "schema"):
        shutil.copytree(ROOT / name, clone / name, ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("pyproject.toml", "hatch_build.py", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, clone)
    lock = (ROOT / "requirements-dev.txt").read_text(encoding="utf-8")
    (clone / "requirements-dev.txt").write_text(re.sub(r"iniconfig==\S+", "iniconfig==2.0.0", lock), encoding="utf-8")
    return clone


def versions_after(project, *command):
    env = {name: value for name, value in os.environ.items() if name != "UV_CONSTRAINT"}
    subprocess.run([UV, *command, "--python", sys.executable], cwd=project, env=env, check=True)
    packages = tomllib.loads((project / "uv.lock").read_text(encoding="utf-8"))["package"]
    return {package["name"]: package.get("version") for package in packages}


def test_a_clone_gets_the_locked_versions(clone):
    assert versions_after(clone, "lock")["iniconfig"] == "2.0.0"


def test_a_project_adds_a_clone_inside_it_and_keeps_its_own_versions(clone):
    project = '[project]\nname = "app"\nversion = "1"\nrequires-python = ">=3.11"\ndependencies = ["iniconfig==2.1.0"]'
    (clone.parent / "pyproject.toml").write_text(project, encoding="utf-8")
    versions = versions_after(clone.parent, "add", "--no-sync", "./orbit-lite")
    assert "orbit-lite" in versions
    assert versions["iniconfig"] == "2.1.0"

"""The README's commands reach launch.py from any folder, with either line end, and with any fit Python or uv."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import launch
import pytest

pytestmark = pytest.mark.quick

ROOT = Path(__file__).parents[2]
SUFFIX = ".cmd" if os.name == "nt" else ""
#: Stands in for launch.py, which would need a package index.
ECHO = "import json, sys; print(json.dumps(sys.argv[1:])); sys.exit(7)"
needs_sh = pytest.mark.skipif(os.name == "nt", reason="Windows has no POSIX shell")


def copy_launchers(folder, line_end):
    scripts = folder / "My Códe" / "scripts"
    scripts.mkdir(parents=True)
    for name in ("demo", "test", "launch.sh", "demo.cmd", "test.cmd", "launch.cmd"):
        (scripts / name).write_text((ROOT / "scripts" / name).read_text(encoding="utf-8"), newline=line_end)
        (scripts / name).chmod(0o755)
    (scripts / "launch.py").write_text(ECHO)
    return scripts


def start(script, *arguments, **variables):
    environment = {name: value for name, value in os.environ.items() if name != "PYTHON"} | variables
    return subprocess.run([f"{script}{SUFFIX}", *arguments], env=environment, capture_output=True, check=False)


@pytest.fixture
def bare_path(tmp_path):
    """A folder for PATH with the programs that the launchers need, and no Python."""
    folder = tmp_path / "few programs"
    folder.mkdir()
    for name in ("dirname", "tr"):
        (folder / name).symlink_to(shutil.which(name))
    return folder


@pytest.mark.parametrize("line_end", ["\n", "\r\n"], ids=["lf", "crlf"])
@pytest.mark.parametrize("command", ["demo", "test"])
def test_a_command_passes_on_its_arguments_and_its_status(tmp_path, command, line_end):
    if line_end == "\r\n" and sys.platform not in ("linux", "win32"):
        pytest.skip("this system reads the CR of a script's first line; there it takes `sh scripts/demo`")
    # Where uv is missing, the Python must have pip's installer.
    pytest.importorskip("ensurepip")
    done = start(copy_launchers(tmp_path, line_end) / command, "--input", "a b.csv", PYTHON=sys.executable)
    assert (done.returncode, json.loads(done.stdout)) == (7, [command, "--input", "a b.csv"])


@needs_sh
def test_the_path_of_the_chosen_python_may_have_blanks(tmp_path, bare_path):
    pytest.importorskip("ensurepip")
    (bare_path / "chosen").symlink_to(Path(sys.executable).resolve())
    done = start(copy_launchers(tmp_path, "\n") / "demo", PATH=str(bare_path), PYTHON=str(bare_path / "chosen"))
    assert done.returncode == 7


@needs_sh
def test_uv_provides_the_python_where_path_has_none(tmp_path, bare_path):
    uv = shutil.which("uv") or shutil.which("uv", path=ROOT / ".venv-test" / "bin")
    if uv is None:
        pytest.skip("uv is not installed")
    (bare_path / "uv").symlink_to(uv)
    variables = {"VIRTUAL_ENV": sys.prefix, "UV_PYTHON_DOWNLOADS": "never", "UV_CACHE_DIR": str(tmp_path / "cache")}
    assert start(copy_launchers(tmp_path, "\n") / "demo", PATH=str(bare_path), **variables).returncode == 7


@needs_sh
def test_without_python_and_uv_a_command_says_what_it_needs(tmp_path, bare_path):
    done = start(copy_launchers(tmp_path, "\n") / "demo", PATH=str(bare_path))
    assert done.returncode == 1
    assert b"Python 3.11 or newer is needed, or uv" in done.stderr


def test_an_editable_installation_names_its_sources_without_their_accents(tmp_path):
    checkout = tmp_path / "Álvaro"
    packages = checkout / ".venv-demo" / "Lib" / "site-packages"
    packages.mkdir(parents=True)
    paths = packages / "_editable_impl_orbit_lite.pth"
    paths.write_text(f"{checkout}\n{checkout / 'gen'}", encoding="utf-8")

    launch.make_source_paths_relative(checkout / ".venv-demo")

    lines = paths.read_text(encoding="ascii").splitlines()
    assert [Path(os.path.normpath(packages / line)) for line in lines] == [checkout, checkout / "gen"]


def test_git_for_windows_checks_out_scripts_and_stored_files_unchanged(tmp_path):
    if shutil.which("git") is None or not (ROOT / ".git").exists():
        pytest.skip("needs git and a clone")
    backup = "tests/storage/earlier/backup"
    checkout = ["git", "-c", "core.autocrlf=true", "checkout-index", f"--prefix={tmp_path.as_posix()}/"]
    subprocess.run([*checkout, "scripts/demo", "scripts/demo.cmd", backup], cwd=ROOT, check=True)
    assert b"\r" not in (tmp_path / "scripts/demo").read_bytes()
    assert (tmp_path / "scripts/demo.cmd").read_bytes().endswith(b"\r\n")
    assert (tmp_path / backup).read_bytes() == (ROOT / backup).read_bytes()

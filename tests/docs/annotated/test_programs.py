"""The annotated programs in `programs` run, and both type checkers refuse only their lines that end in `# wrong`."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from orbit_lite.cli.generator import protoc

pytestmark = pytest.mark.slow

PROGRAMS = Path(__file__).with_name("programs")
NAMES = ["habits.py", "moved.py", "specification.py"]


@pytest.fixture(scope="module")
def python(tmp_path_factory):
    """A function that runs Python beside the programs and their generated package."""
    pytest.importorskip("grpc_tools")
    folder = shutil.copytree(PROGRAMS, tmp_path_factory.mktemp("annotated"), dirs_exist_ok=True)
    for path, content in protoc.generate(["notes.proto"], include=[folder], nullable=True).files.items():
        protoc.write(folder / "notes_proto" / path, content)
    return lambda *words: subprocess.run([sys.executable, *words], cwd=folder, capture_output=True, encoding="utf-8")


@pytest.mark.gate
@pytest.mark.parametrize("name", NAMES)
def test_a_program_runs(python, name):
    done = python(name)
    assert done.returncode == 0, done.stderr
    assert "Warning" not in done.stderr


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "checker", [["mypy", "--strict"], ["pyright", "--pythonpath", sys.executable]], ids=["mypy", "pyright"]
)
def test_a_type_checker_finds_the_wrong_lines_and_no_others(python, checker):
    pytest.importorskip(checker[0])
    if checker[0] == "pyright" and not shutil.which("node"):
        pytest.skip("pyright needs node")
    output = python("-m", *checker, *NAMES, "notes_proto").stdout
    wrong = {
        f"{name}:{number}"
        for name in NAMES
        for number, line in enumerate((PROGRAMS / name).read_text(encoding="utf-8").splitlines(), 1)
        if line.endswith("# wrong")
    }
    assert set(re.findall(r"(\w+\.py:\d+):.* error:", output)) == wrong, output

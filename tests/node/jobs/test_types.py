"""mypy and pyright accept the guides' launches, and find wrong arguments of jobs."""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

HERE = Path(__file__).parent
GUIDES = HERE.parents[2] / "docs/app"


def launching_programs():
    """Yield the name and the text of each program on the pages that launch runs."""
    for page in ("jobs", "celery", "queues", "web-frameworks", "workflows"):
        text = (GUIDES / f"{page}.md").read_text(encoding="utf-8")
        for number, (name, code) in enumerate(
            re.findall(r"^```python ?(\S*)\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)
        ):
            if name or "launch" in code:
                yield name or f"{page}_{number}.py", code


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("checker", ["mypy", "pyright"])
def test_a_type_checker_finds_the_wrong_launches_and_no_others(checker, tmp_path):
    pytest.importorskip(checker)
    if checker == "pyright" and not shutil.which("node"):
        pytest.skip("pyright needs node")
    program = (HERE / "typed_launches.py").read_text(encoding="utf-8")
    programs = {"typed_launches.py": program}
    if checker == "pyright":  # the tests of the manual run mypy
        programs.update(launching_programs())
    for name, code in programs.items():
        (tmp_path / name).write_text(code, encoding="utf-8")
    options = ["--strict", "--output=json"] if checker == "mypy" else ["--pythonpath", sys.executable, "--outputjson"]
    command = [sys.executable, "-m", checker, *options, *programs]
    output = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True).stdout
    if checker == "mypy":
        errors = [error for error in map(json.loads, output.splitlines()) if error["severity"] == "error"]
        found = {(error["file"], error["line"]) for error in errors}
    else:
        errors = json.loads(output)["generalDiagnostics"]
        found = {(Path(error["file"]).name, error["range"]["start"]["line"] + 1) for error in errors}
    lines = enumerate(program.splitlines(), 1)
    assert found == {("typed_launches.py", number) for number, line in lines if line.endswith("# wrong")}, output

"""The noxfile of docs/examples/notes, without new environments. `./scripts/example notes` also runs PyPy."""

import sys
from pathlib import Path
from zipfile import ZipFile

import pytest

from tests import needs


@pytest.mark.slow
@pytest.mark.timeout(600)
@needs.shell
def test_nox_generates_the_classes_and_runs_the_tests_and_the_demo(reader):
    pytest.importorskip("nox")
    pytest.importorskip("grpc_tools")
    reader.run("the copy", "cp -R /path/to/orbit-lite/docs/examples/notes/. .", None)
    shown = "…\n200 of 200 calls were answered\n…\n5 passed in …cpython: success…"
    reader.run("the copy", "nox --no-venv --no-install -s cpython", shown)


@pytest.mark.slow
@pytest.mark.timeout(600)
@needs.shell
def test_the_project_passes_its_checks_and_its_wheel_has_the_ignored_classes(reader):
    for tool in ("build", "grpc_tools", "mypy", "nox", "ruff"):
        pytest.importorskip(tool)
    reader.run("the copy", "cp -R /path/to/orbit-lite/docs/examples/notes/. .", None)
    Path("bank.py").unlink()  # the reader has it for other pages
    Path("example.py").write_text("import sys\nimport os\n\nprint(os.name, sys.platform)\n", encoding="utf-8")
    Path("venv/bin").mkdir(parents=True)
    Path("venv/bin/python").symlink_to(sys.executable)  # an sdist with such a link cannot be unpacked
    reader.run("the copy", "nox --no-venv --no-install -s lint types", None)
    reader.run("the copy", "python -m build", None)
    with ZipFile("dist/notes-1.0-py3-none-any.whl") as wheel:
        files = {name for name in wheel.namelist() if ".dist-info" not in name}
    generated = {f"notes_proto/{name}" for name in ("__init__.py", "descriptors.binpb", "notes/__init__.py")}
    assert files == {"client.py", "server.py", *generated}

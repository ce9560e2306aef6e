"""The noxfile of docs/examples/notes, without new environments. `./scripts/example notes` also runs PyPy."""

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

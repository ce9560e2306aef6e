"""Blocking calls and the grpcio drop-in in Chromium, in a page and in a worker."""

import json
import re
import shutil
from pathlib import Path
from zipfile import ZipFile

import pytest
from google import protobuf

from tests.interop.web.programs import HERE, prepare_pyodide, run_python

CHECKS = re.findall(r"def (check_\w+)", (HERE / "blocking_caller.py").read_text(encoding="utf-8"))

each_place = pytest.mark.parametrize("place", ["run", "runInWorker"], ids=["page", "worker"])


@pytest.fixture(scope="module")
def folder(tmp_path_factory, node_modules, wheels):
    """Build the page, with the stub from grpcio's generator, and with protobuf in pure Python."""
    folder = tmp_path_factory.mktemp("page")
    for name in ("application.py", "blocking_caller.py", "python_host.js"):
        shutil.copy(HERE / name, folder)
    (folder / "node_modules").symlink_to(node_modules)
    prepare_pyodide(folder, wheels)
    run_python(folder, "-m", "grpc_tools.protoc", "-I", HERE, "--python_out=.", "--grpc_python_out=.", "probe.proto")
    library = Path(protobuf.__file__).parent
    with ZipFile(folder / "packages.zip", "a", strict_timestamps=False) as archive:
        for file in folder.glob("*.py"):
            archive.write(file, file.name)
        for file in library.rglob("*.py"):
            archive.write(file, file.relative_to(library.parents[1]))
    return folder


@pytest.fixture
def python(browser, uvicorn):
    def run(place, code, *, entry="runPythonAsync", has_jspi=True):
        job = {"entry": entry, "code": code, "target": f"127.0.0.1:{uvicorn}", "hasJspi": has_jspi}
        outcome = browser.run(f"import('./python_host.js').then(host => host.{place}({json.dumps(job)}))")
        assert not outcome["errors"], "\n".join(outcome["errors"])
        return outcome.get("value")

    return run


@each_place
@pytest.mark.parametrize("check", CHECKS)
def test_each_check_passes_without_a_word_on_stderr(python, place, check):
    assert python(place, f"await {check}()\n'passed'") == "passed"


@each_place
def test_a_call_that_cannot_be_suspended_is_not_sent_and_the_advice_works(python, place):
    text = python(place, "refuse_blocking_calls('runPythonAsync')", entry="runPython")
    assert python(place, f"record({text!r})") == 1


def test_a_browser_without_stack_switching_is_named_and_makes_aio_calls(python):
    text = python("runInWorker", "refuse_blocking_calls('this browser')", has_jspi=False)
    python("runInWorker", "await check_aio_calls()", has_jspi=False)
    assert python("run", f"record({text!r})") == 1

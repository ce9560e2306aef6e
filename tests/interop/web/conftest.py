"""Real peers for calls over plain HTTP: Chromium with the packages of package.json, and web servers."""

import shutil
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import pytest

from tests import needs
from tests.helpers.browser import CHROMIUM, Browser
from tests.interop.web.programs import ROOT, serving

pytestmark = [pytest.mark.server, pytest.mark.timeout(600), needs.shell]


@pytest.fixture(scope="session")
def node_modules():
    modules = ROOT / ".cache/web-peers/node_modules"
    if shutil.which("node") is None or not modules.is_dir():
        pytest.skip("the browser's clients are not installed: `nox -s interop` brings them by npm")
    return modules


@pytest.fixture(scope="session")
def wheels():
    folder = ROOT / ".cache/web-peers/wheels"
    if not folder.is_dir():
        pytest.skip("the wheels for Pyodide are missing: `nox -s interop` brings them by pip")
    return folder


@pytest.fixture(scope="module")
def browser():
    if CHROMIUM is None:
        pytest.skip("no Chromium is installed")
    with Browser(patience=180) as window:  # Pyodide takes long to start on a busy machine
        yield window


@pytest.fixture(scope="module")
def origin(folder, browser):
    """Serve the page in the test file's `folder`, and open it."""
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=folder)) as files:
        Thread(target=files.serve_forever, daemon=True).start()
        origin = f"http://127.0.0.1:{files.server_port}"
        browser.open(origin)
        yield origin
        files.shutdown()


@pytest.fixture(scope="module")
def uvicorn(folder, origin):
    with serving("uvicorn", "application:app", folder, ORIGIN=origin) as port:
        yield port

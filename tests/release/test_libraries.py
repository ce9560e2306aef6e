"""Programs with real libraries begin on each release and on this version, and go on in a process of this version."""

import json
import sqlite3
import threading
from contextlib import closing
from http.server import BaseHTTPRequestHandler, HTTPServer
from importlib.util import find_spec

import pytest

from record_version import run
from releases import RELEASES

MISSING = [name for name in ("httpx", "pydantic", "sqlalchemy", "sqlmodel", "tenacity") if find_spec(name) is None]
pytestmark = [pytest.mark.skipif(bool(MISSING), reason=f"not installed: {MISSING}"), pytest.mark.timeout(300)]

#: The ways to pay whose receipts have their name. The way `lazy_client` pays for rent and power.
WAYS = (
    *("engine", "session", "repository", "orm_row", "sqlmodel_row", "temporary_sqlmodel_row"),
    *("pydantic_model", "http_client", "retrying_function", "retrying_loop"),
)
#: Known faults: the runs that a release stops although their code is right. They go on after `retry` or `resume`.
STOPPED = {
    "0403b967": {
        # It raises TypeError while it looks into SQLAlchemy's objects.
        **dict.fromkeys(("engine", "session", "repository", "orm_row"), "failed"),
        # Its copy of a SQLModel row that no variable holds has no values, so the database refuses it.
        "temporary_sqlmodel_row": "failed",
        # It takes the client for another one once that has logged in.
        "lazy_client": "paused",
    }
}
#: A known fault: these releases give a step a broken copy of a SQLModel row. The step sees 500 cents, and 0 is saved.
LOSES_WRITES = ("0403b967",)


class PaymentService(HTTPServer):
    request_queue_size = 64

    def __init__(self):
        super().__init__(("127.0.0.1", 0), PaymentHandler)
        self.receipts = []
        self.refused = set()

    def answer(self, path, body):
        if path == "/login":
            return 200, "granted"
        charge = json.loads(body)
        label = charge["label"]
        if path == "/busy" and label not in self.refused:
            self.refused.add(label)
            return 503, "try again"
        if path == "/plans?token=granted":
            earlier = [receipt for receipt in self.receipts if receipt.startswith(f"{label} ")]
            charge["label"] = f"{label} {len(earlier) + 1}"
        self.receipts.append(f"{charge['label']}:{charge['cents']}")
        return 200, json.dumps(charge)


class PaymentHandler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        status, text = self.server.answer(self.path, body)
        self.send_response_only(status)
        self.end_headers()
        self.wfile.write(text.encode())


@pytest.fixture
def effects(tmp_path, monkeypatch):
    """Run the service. Return a function that gives the sorted receipts of all that it and the database have booked."""

    def effects():
        with closing(sqlite3.connect(tmp_path / "books.db")) as books:
            rows = books.execute("SELECT label, cents FROM payment UNION ALL SELECT label, cents FROM invoice")
            return sorted(service.receipts + [f"{label}:{cents}" for label, cents in rows])

    with PaymentService() as service:
        monkeypatch.setenv("PAYMENTS_URL", f"http://127.0.0.1:{service.server_port}")
        thread = threading.Thread(target=service.serve_forever, args=[0.05])
        thread.start()
        yield effects
        service.shutdown()
        thread.join()


@pytest.fixture
def start(code_of, tmp_path):
    """Return a function that runs a program on a released commit, or with None on this version."""

    def start(commit, program, *arguments):
        code = None if commit is None else code_of(commit)
        return json.loads(run(code, tmp_path, f"libraries.{program}", *arguments))

    return start


def versions(releases, *marks_of_this_version):
    earlier = [pytest.param(commit, marks=pytest.mark.upgrade) for commit in releases]
    return [*earlier, pytest.param(None, id="this version", marks=marks_of_this_version)]


def receipts(names, rounds):
    return [f"{name} {number}:500" for number in range(1, rounds + 1) for name in names]


@pytest.mark.parametrize("commit", versions(RELEASES[2:], pytest.mark.slow))
def test_an_actor_uses_the_libraries_and_keeps_its_state(commit, start, effects):
    names = ("repository", "orm_row", "sqlmodel_row", "http_client", "retrying_function", "rent")
    assert start(commit, "in_actors") == receipts(names, 1)
    assert start(None, "in_actors") == receipts(names, 2)
    assert effects() == sorted(receipts(names, 2))


@pytest.mark.parametrize("commit", versions(RELEASES[2:]))
@pytest.mark.repeated(by="oldest")
def test_open_runs_whose_steps_use_the_libraries_finish_with_each_effect_once(commit, start, effects):
    results = {way: receipts([way], 3) for way in WAYS}
    results["lazy_client"] = receipts(["rent", "power"], 3)
    booked = dict(results)
    if commit in LOSES_WRITES:
        booked["sqlmodel_row"] = ["sqlmodel_row 1:0", "sqlmodel_row 2:0", "sqlmodel_row 3:500"]

    assert start(commit, "in_steps", "begin") == dict.fromkeys(results, "waiting") | STOPPED.get(commit, {})
    assert start(None, "in_steps", "finish") == results
    assert effects() == sorted(receipt for result in booked.values() for receipt in result)

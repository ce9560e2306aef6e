"""The table of the laws of serving: each way of serving, with each caller that it has a port for.

A law's file names its app, as in `APP = "guarded:app"`. The arguments of a test choose its rows:

- `cell`: each caller of each way. All tests of a file share one server for each way.
- `served`: that server of each way.
- `way` and `caller`: only the names, for a test that starts a `Served` of its own.
- `kind`: each kind of method that the caller can call.

The ways in a file's `SLOW_WAYS` are marked slow. A test's attribute `callers` narrows its callers.
"""

from contextlib import ExitStack
from functools import cache
from itertools import product

import pytest
from grpclib.const import Cardinality

from tests.laws.serving.callers import CALLERS, Cell
from tests.laws.serving.ways import WAYS, Served

pytestmark = pytest.mark.pypy


def pytest_generate_tests(metafunc):
    if "way" not in metafunc.fixturenames:
        return
    columns = {"way": WAYS, "caller": getattr(metafunc.function, "callers", None) or CALLERS, "kind": Cardinality}
    names = [name for name in columns if name in metafunc.fixturenames]
    slow_ways = getattr(metafunc.module, "SLOW_WAYS", {"workers"})
    rows = [
        pytest.param(*row, marks=[pytest.mark.slow] if row[0] in slow_ways else [])
        for row in product(*[columns[name] for name in names])
        if _exists(**dict(zip(names, row, strict=True)))
    ]
    metafunc.parametrize(names, rows, ids=lambda value: getattr(value, "name", value))


def _exists(way, caller=None, kind=None):
    if caller is None:
        return True
    return CALLERS[caller] in WAYS[way] and (caller == "native" or kind is not Cardinality.STREAM_STREAM)


@pytest.fixture(scope="module")
def shared_server(tmp_path_factory):
    """A function that returns the `Served` for a way and an app. Each server runs until the file's tests have ended."""
    with ExitStack() as running:
        yield cache(lambda way, app: running.enter_context(Served(way, app, tmp_path_factory.mktemp(way))))


@pytest.fixture
def app(request):
    """MODULE:NAME of the law's app. Parametrize `app` to give a test another app."""
    return request.module.APP


@pytest.fixture
def served(shared_server, way, app):
    return shared_server(way, app)


@pytest.fixture
async def cell(served, caller):
    async with Cell(served, caller) as cell:
        yield cell

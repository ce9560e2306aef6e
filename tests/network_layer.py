"""On the wheel of the network layer, skips each test that itself asks for more. conftest.py registers these hooks.

If a module of the layer asks for more, the test fails.
"""

import traceback

import pytest

from orbit_lite._base.left_out import NeedsFullInstall

#: The modules that import a name on a program's behalf.
_LOADERS = {"orbit_lite._base.left_out", "orbit_lite._base.lazy", "orbit_lite.testing.plugin"}


def _reason_to_skip(call):
    error = call.excinfo and call.excinfo.value
    while error is not None and not isinstance(error, NeedsFullInstall):
        error = error.__cause__  # pytest wraps the error of a file's import
    if error is None:
        return None
    modules = [frame.f_globals.get("__name__", "") for frame, _ in traceback.walk_tb(error.__traceback__)]
    importer = next(name for name in reversed(modules) if name not in _LOADERS and "importlib" not in name)
    return None if importer.startswith("orbit_lite.") else "needs the full install"


def _skip_if_needed(report, node, call):
    if reason := _reason_to_skip(call):
        report.outcome, report.longrepr = "skipped", (str(node.path), 1, reason)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector):
    report = yield
    return _skip_if_needed(report, collector, report.call)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    return _skip_if_needed((yield), item, call)

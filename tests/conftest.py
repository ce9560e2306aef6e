"""Settings of the whole test run: how hard Hypothesis tries, the seed of all draws, and shared fixtures."""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import random
import re
import shlex
import shutil
import signal
import sys
import time
import uuid
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from functools import cache
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from orbit_lite._base.left_out import LEFT_OUT
from orbit_lite.security.certificates import Subject
from orbit_lite.security.signing.tools import can_sign, sign
from orbit_lite.testing.etcd import LocalEtcd, find_etcd
from orbit_lite.testing.ports import reserve
from orbit_lite.testing.postgres import LocalPostgres, find_postgres

#: The one seed of a run: for Hypothesis, for `random`, and for the order of sets. Python reads the variable when it
#: starts, so noxfile.py sets it, too. The default here reaches workers and other child processes.
SEED = os.environ.setdefault("PYTHONHASHSEED", "0")

# Once a test has used grpcio, its fork handlers crash some children of later tests, also on their way to `exec`.
os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"

# The path of a Unix socket has at most 103 bytes on macOS, whose own temporary folder takes half of them.
if sys.platform == "darwin":
    os.environ.setdefault("PYTEST_DEBUG_TEMPROOT", "/tmp")  # noqa: S108  # pytest makes a private folder there

# Hypothesis mixes the constants of all imported modules into its draws, and has no setting against that. The examples
# of a test would depend on the tests that ran before it.
pytest.MonkeyPatch().setattr(providers, "is_local_module_file", lambda path: False)

# Examples take as long as the machine is busy, so no deadline and no complaint about slow generation:
# the time limit of a test is pytest's. Where CI is set, Hypothesis would derandomize, and ignore the run's seed.
# No database: it would replay the examples of earlier runs.
_COMMON = settings(
    database=None, deadline=None, derandomize=False, print_blob=True, suppress_health_check=[HealthCheck.too_slow]
)
# PyPy compiles what runs often, and few examples are not often: each takes several times as long there.
_EXAMPLES = 10 if sys.implementation.name == "pypy" else 30
settings.register_profile("default", _COMMON, max_examples=_EXAMPLES)
settings.register_profile("quick", _COMMON, max_examples=10)
settings.register_profile("thorough", _COMMON, max_examples=100 * _EXAMPLES)
_PROFILE = os.environ.get("HYPOTHESIS_PROFILE", "default")
settings.load_profile(_PROFILE)

_TESTS = Path(__file__).parent

# A failed `assert` of a helper shows its values, as that of a test does. The simulators word their own failures.
pytest.register_assert_rewrite(
    *(f"tests.{folder.name}" for folder in _TESTS.iterdir() if folder.is_dir() and folder.name != "simulators")
)

#: The markers that the sessions of nox give to `--files-with`.
_SESSION_MARKERS = {"quick", "upgrade", "pypy"}

#: Only fuzzing has this limit, although one command line may start other checks beside it.
_FUZZ_SECONDS = os.environ.get("FUZZ_SECONDS") if _PROFILE == "thorough" else None
_FUZZ_UNTIL = time.monotonic() + float(_FUZZ_SECONDS or "inf")
#: The property of a test whose turn came after that time. Its report carries it out of a worker of pytest-xdist.
_TOO_LATE = ("too_late", True)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--all-seeds", action="store_true", help="run the tests marked `seeds` with all their seeds")
    parser.addoption("--uvloop", action="store_true", help="run async tests under uvloop, unless they choose a loop")
    parser.addoption("--eager-tasks", action="store_true", help="give new event loops asyncio.eager_task_factory")
    parser.addoption("--dormant", action="store_true", help="give running runs no timed recoveries, as on a busy node")
    parser.addoption(
        "--files-with",
        metavar="MARKER,...",
        help="save time for -m: import only the test files that name one of these markers, or whose folders do",
    )
    parser.addoption(
        "--folders",
        metavar="FOLDER,...",
        help="run the tests of these folders below tests/, and those of --repeated-by; `node/.` has no subfolders",
    )
    parser.addoption("--repeated-by", metavar="CHECK", help="run the tests marked `repeated(by=CHECK)`")


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if mark := metafunc.definition.get_closest_marker("seeds"):
        metafunc.parametrize("seed", range(mark.kwargs["of"] if metafunc.config.option.all_seeds else mark.args[0]))


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Spare the garbage collector the tests and their modules: millions of objects, and little garbage."""
    if sys.implementation.name != "cpython":
        return (yield)
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(50_000)
        gc.enable()


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    option = config.option
    is_test_file = collection_path.match("test_*.py")
    if is_test_file and option.files_with and _named_markers(collection_path).isdisjoint(option.files_with.split(",")):
        return True
    if (option.folders or option.repeated_by) and (is_test_file or collection_path.is_dir()):
        return collection_path not in _paths_to_enter(option.folders, option.repeated_by) or None
    return None


@cache
def _files_in(folders: str | None) -> frozenset[Path]:
    """Return the test files that `--folders` chooses."""
    files: set[Path] = set()
    for name in folders.split(",") if folders else ():
        found = set((_TESTS / name).glob("test_*.py" if name.endswith(".") else "**/test_*.py"))
        if not found:
            raise pytest.UsageError(f"--folders: tests/{name} has no tests; if it has moved, correct .ci/checks.py")
        files |= found
    return frozenset(files)


@cache
def _paths_to_enter(folders: str | None, check: str | None) -> frozenset[Path]:
    """Return the files that `--folders` and `--repeated-by` need, and the folders above them."""
    files = set(_files_in(folders))
    if check:
        files.update(file for file in _TESTS.rglob("test_*.py") if check in _named_markers(file))
    return frozenset(path for file in files for path in (file, *file.parents))


def _repeating_checks(item: pytest.Item) -> set[str]:
    return {marker.kwargs["by"] for marker in item.iter_markers("repeated")}


@cache
def _named_markers(path: Path) -> frozenset[str]:
    """Return the markers that a file names, and the conftest.py of each folder above it. `repeated` gives its check."""
    if path == _TESTS or not path.is_relative_to(_TESTS):
        return frozenset()
    file = path / "conftest.py" if path.is_dir() else path
    text = file.read_text(encoding="utf-8") if file.exists() else ""
    return _named_markers(path.parent).union(re.findall(r'pytest\.mark\.(?:repeated\(by=")?(\w+)', text))


@pytest.hookimpl(tryfirst=True)  # before `-m` chooses
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Give each folder the `pytestmark` of its conftest.py. Mark the tests that need etcd or PostgreSQL."""
    for folder in {node for item in items for node in item.listchain() if isinstance(node, pytest.Directory)}:
        conftest = config.pluginmanager.get_plugin(str(folder.path / "conftest.py"))
        markers = getattr(conftest, "pytestmark", [])
        for marker in markers if isinstance(markers, list) else [markers]:
            folder.add_marker(marker)
    for item in items:
        if {"postgres", "etcd_url"} & set(getattr(item, "fixturenames", ())):
            item.add_marker("server")
        _check_markers_are_named(item)
    if config.option.folders or config.option.repeated_by:
        _deselect_others(config, items)


def _deselect_others(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Keep only the tests of `--folders` and `--repeated-by`."""
    files = _files_in(config.option.folders)
    chosen, others = [], []
    for item in items:
        is_chosen = item.path in files or config.option.repeated_by in _repeating_checks(item)
        (chosen if is_chosen else others).append(item)
    config.hook.pytest_deselected(items=others)
    items[:] = chosen


def _check_markers_are_named(item: pytest.Item) -> None:
    """Stop if `--files-with` would lose the test, such as one that has its marker from an imported list of cases."""
    markers = {marker.name for marker in item.iter_markers()} & _SESSION_MARKERS
    hidden = markers - _named_markers(item.path)
    if hidden:
        raise pytest.UsageError(f"{item.nodeid}: write `pytest.mark.{min(hidden)}` in its own file, for --files-with")
    hidden = _repeating_checks(item) - _named_markers(item.path)
    if hidden:
        raise pytest.UsageError(f'{item.nodeid}: write `pytest.mark.repeated(by="{min(hidden)}")` in its own file')


def pytest_runtest_setup(item: pytest.Item) -> None:
    random.seed(f"{SEED} setup {item.name}")
    if time.monotonic() > _FUZZ_UNTIL:
        item.user_properties.append(_TOO_LATE)
        pytest.skip("the time for fuzzing is over")


def pytest_runtest_call(item: pytest.Item) -> None:
    random.seed(f"{SEED} call {item.name}")  # again: a shared fixture draws only for the first test that needs it


@pytest.fixture(scope="session", autouse=True)
def _state(tmp_path_factory: pytest.TempPathFactory) -> None:
    """Keep notes about the clusters of tests out of the user's home, for programs that tests start, too."""
    os.environ["XDG_STATE_HOME"] = str(tmp_path_factory.mktemp("state"))


@pytest.fixture(autouse=True)
def _forget_folders() -> None:
    """Let no test meet the remembered folder of an earlier test's node, whose name and port it may have."""
    shutil.rmtree(Path(os.environ["XDG_STATE_HOME"], "orbit-lite", "nodes"), ignore_errors=True)


@pytest.fixture(autouse=True)
def _restore_log_levels() -> Iterator[None]:
    """Let no test inherit the log level that an earlier test's node or command has set."""
    levels = {logger: logger.level for logger in (logging.getLogger(), logging.getLogger("orbit_lite"))}
    yield
    for logger, level in levels.items():
        if logger.level != level:
            logger.setLevel(level)


@pytest.fixture(name="idle_time")
def _idle_time(request: pytest.FixtureRequest) -> Iterator[None]:
    """Let the clock advance only while the loop waits in vain. uvloop's clock cannot be replaced."""
    with ExitStack() as stack:
        if not request.config.option.uvloop:
            from tests.helpers.idle_time import idle_time

            stack.enter_context(idle_time())
        yield


@pytest.fixture(scope="session", autouse=True)
def _eager_tasks(request: pytest.FixtureRequest) -> Iterator[None]:
    """Reach every loop of asyncio's: those of tests, of virtual time, and of other threads."""
    initialize = asyncio.BaseEventLoop.__init__

    def with_factory(loop):
        initialize(loop)
        loop.set_task_factory(asyncio.eager_task_factory)

    with pytest.MonkeyPatch.context() as patch:
        if request.config.option.eager_tasks:
            patch.setattr(asyncio.BaseEventLoop, "__init__", with_factory)
        yield


@pytest.fixture(scope="session", autouse=True)
def _dormant_recoveries(request: pytest.FixtureRequest) -> Iterator[None]:
    """Reach the nodes of this process."""
    with pytest.MonkeyPatch.context() as patch:
        if request.config.option.dormant:
            patch.setattr("orbit_lite.actors.workflows.activation.recoveries._MAX_TIMED", 0)
        yield


class _Uvloop:
    @pytest.hookimpl(trylast=True)
    def pytest_asyncio_loop_factories(self) -> dict[str, Any]:
        import uvloop

        return {"uvloop": uvloop.new_event_loop}


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Give Hypothesis the run's seed.

    Let ctrl-C interrupt tests, and programs that they start, also where a shell runs all this in the background.
    """
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    _files_in(config.option.folders)  # refuse a wrong name before any worker starts
    if config.option.uvloop:
        config.pluginmanager.register(_Uvloop())
    if LEFT_OUT:
        config.pluginmanager.import_plugin("tests.network_layer")
    if config.option.hypothesis_seed is None:
        config.option.hypothesis_seed = SEED


@pytest.hookimpl(optionalhook=True)  # without pytest-xdist there is no such hook
def pytest_xdist_auto_num_workers() -> int:
    """Run one worker more than there are processors: many tests wait for processes and timers."""
    return int(os.environ.get("PYTEST_XDIST_AUTO_NUM_WORKERS", (os.cpu_count() or 1) + 1))


def pytest_report_header() -> str:
    return f"seed: PYTHONHASHSEED={SEED}"


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    variables = [
        f"{name}={os.environ[name]}" for name in ("PYTHONHASHSEED", "HYPOTHESIS_PROFILE") if name in os.environ
    ]
    for report in terminalreporter.stats.get("failed", ()):
        terminalreporter.write_line(f"to repeat the draws: {shlex.join([*variables, 'pytest', report.nodeid])}")
    if _FUZZ_SECONDS:
        terminalreporter.write_line(_fuzz_summary(terminalreporter.stats))


def _fuzz_summary(stats: dict[str, list[Any]]) -> str:
    """Say how many tests have begun in time. Tests that were skipped for another reason do not count."""
    outcomes = ("passed", "failed", "error", "xfailed", "xpassed")
    begun = {report.nodeid for outcome in outcomes for report in stats.get(outcome, ())}
    late = [report for report in stats.get("skipped", ()) if _TOO_LATE in getattr(report, "user_properties", ())]
    return f"fuzz: {len(begun)} of {len(begun) + len(late)} tests began within {_FUZZ_SECONDS} s"


# ---------------------------------------------------------------- secrets

#: A private key, a join token with its secret, a bearer token.
_SECRET = re.compile(
    r"PRIVATE KEY-----.{20}|ORB1-[a-z0-9]+-[a-z0-9]{8}|(?i:bearer) +(?!\[redacted)[\w.~+/-]{16}", re.DOTALL
)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Fail each test that leaves a secret in the log. `--log-level=DEBUG` shows them all."""
    report = yield
    for title, text in report.sections:
        if "log" in title and (found := _SECRET.search(text)) is not None:
            report.outcome = "failed"
            report.longrepr = f"{item.nodeid}: a secret stands in the log, after {text[: found.start()][-200:]!r}"
    return report


# ---------------------------------------------------------------- certificates


@dataclass(frozen=True)
class Certificate:
    """Files in PEM: a certificate, its key, and the authority's certificate."""

    certificate: Path
    key: Path
    roots: Path


class Authority:
    """A certificate authority that issues whatever a test needs, also what ours never would."""

    def __init__(self, folder: Path, name: str) -> None:
        self._folder = folder
        self._serials = count(1)
        self._pair = sign(Subject(name=name, serial=next(self._serials), expires=_now() + 9 * _DAY), _now())
        self.roots = folder / "roots.pem"
        self.roots.write_text(self._pair.certificate, encoding="utf-8")

    def issue(
        self,
        uri: str = "spiffe://test/someone",
        *,
        dns: str = "localhost",
        days: int = 1,
        serves: bool = True,
        into: Path | None = None,
    ) -> Certificate:
        """Return a certificate for a URI and a host name.

        days: until it expires; -1 = it has expired. serves: a server may use it. into: the folder for the files.
        """
        serial = next(self._serials)
        now, hosts = _now() - (2 * _DAY if days < 0 else 0), (dns,) if dns else ()
        subject = Subject(
            name=f"number {serial}", serial=serial, expires=now + abs(days) * _DAY, uri=uri, hosts=hosts, serves=serves
        )
        pair = sign(subject, now, self._pair)
        folder = into or self._folder / str(serial)
        folder.mkdir(exist_ok=True)
        issued = Certificate(folder / "certificate.pem", folder / "key.pem", self.roots)
        issued.key.touch(0o600)
        issued.key.write_bytes(pair.key.encode())
        issued.certificate.write_bytes(pair.certificate.encode())
        return issued


_DAY = 86_400


def _now() -> int:
    return int(time.time())


@pytest.fixture(scope="session")
def new_authority(tmp_path_factory: pytest.TempPathFactory) -> Callable[..., Authority]:
    """Return a function that makes certificate authorities."""
    if not can_sign():
        pytest.skip("neither openssl nor cryptography is here")
    return lambda name="authority": Authority(tmp_path_factory.mktemp("authority"), name)


@pytest.fixture(scope="session")
def authority(new_authority: Callable[[], Authority]) -> Authority:
    """Return an authority that the tests of a run share."""
    return new_authority()


# ---------------------------------------------------------------- traces


@cache
def _finished_spans() -> Any:
    from opentelemetry import trace
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import SimpleSpanProcessor
    from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

    memory = InMemorySpanExporter()
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(memory))
    trace.set_tracer_provider(provider)  # OpenTelemetry takes only one in the life of a process
    return memory


@pytest.fixture
def spans() -> Iterator[Any]:
    """The spans that finished during the test, as OpenTelemetry's SDK keeps them in memory."""
    pytest.importorskip("opentelemetry.sdk")
    memory = _finished_spans()
    memory.clear()
    yield memory
    memory.clear()


@pytest.fixture(scope="session")
def postgres() -> Iterator[LocalPostgres]:
    """A real server, which the tests of one process share."""
    pytest.importorskip("pg8000")
    if sys.platform == "win32":
        pytest.skip("the tests control their PostgreSQL by signals, which Windows lacks")
    if find_postgres() is None:
        pytest.skip("PostgreSQL is not installed")
    with LocalPostgres(fsync="off") as server:
        yield server


@pytest.fixture
def database_url(postgres: LocalPostgres) -> str:
    """The `state` for a cluster with a schema of its own."""
    return f"{postgres.url}?schema=test_{uuid.uuid4().hex}"


@pytest.fixture
async def etcd_url(tmp_path):
    if sys.platform == "win32":
        pytest.skip("the tests control their etcd by signals, which Windows lacks")
    if find_etcd() is None:
        pytest.skip("etcd is not installed")
    (tmp_path / "etcd").mkdir()
    async with LocalEtcd(tmp_path / "etcd") as server:
        yield server.url


@pytest.fixture(scope="module")
def reserve_port() -> Iterator[Callable[[], int]]:
    """Return a free port for a node. The system gives it to nobody else, also while the node is down."""
    with ExitStack() as held:
        yield lambda: held.enter_context(reserve()).port

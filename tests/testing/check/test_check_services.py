"""`check_services` finds planted faults, shows how to repeat them, and leaves healthy services alone."""

import asyncio
import itertools
import linecache
import logging
import re
import runpy
import sys
import threading
import time

import pytest

from orbit_lite.errors import ConfigurationError
from orbit_lite.rpc import Internal, ServerApp, ServerConfig, Unauthenticated, in_thread
from orbit_lite.testing import check_services
from orbit_proto.grpc.health.v1 import HealthBase, HealthCheckResponse
from tests.helpers.programs import run_python
from tests.testing.check.findings import HERE, error_of_pasted, finding_of, generate, service_of

pytestmark = pytest.mark.pypy

#: The class in carts.py → the start of its finding, and the number of calls that it needs.
FAULTS = {
    "UnsetMessage": ("AttributeError", 2),
    "EmptyStream": ("ZeroDivisionError", 1),
    "Overflow": ("EncodeError in carts.Carts/Price", 1),
    "UnknownEnum": ("KeyError", 1),
    "Hang": ("carts.Carts/Price gives no reply", 1),
    "SecondMessage": ("UnicodeEncodeError", 1),
    "UseAfterDelete": ("KeyError", 3),
    "StoredZero": ("ZeroDivisionError", 3),
    "Duplicate": ("LookupError", 2),
    "PoisonedList": ("UnicodeEncodeError", None),
}
SLOW = [pytest.mark.slow, pytest.mark.same_everywhere]


@pytest.fixture(scope="module")
def carts(tmp_path_factory):
    folder = tmp_path_factory.mktemp("carts")
    generate("carts", folder)
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(folder)
        return runpy.run_path(str(HERE / "carts.py"), run_name="__main__")  # else 3.15 warns in tracebacks


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "number"),
    [
        pytest.param(fault, number, marks=() if (fault, number) == ("StoredZero", 0) else SLOW)
        for fault, number in itertools.product(FAULTS, range(5))
    ],
)
async def test_a_planted_fault_is_shown_once_and_its_code_fails_on_a_new_service(carts, caplog, request, fault, number):
    start, calls = FAULTS[fault]
    headline, code = await finding_of([carts[fault]()], seed=number, timeout=2 if fault == "Hang" else 60)
    assert headline.startswith(start)
    assert not caplog.records
    if "/" not in start:
        file, line = re.search(r" at (.+?):(\d+)", headline).groups()
        assert linecache.getline(file, int(line)).endswith(f"# {fault}\n")
    error = await error_of_pasted(code, carts[fault]())
    assert error.code.name == "DEADLINE_EXCEEDED" if fault == "Hang" else start.split()[0] in error.message
    if (sys.implementation.name, fault, number) == ("pypy", "StoredZero", 2):
        request.applymarker(pytest.mark.xfail(reason="PyPy draws a chain of ids there, which shrinking cannot cut"))
    assert calls in (None, code.count("(channel)"))


@pytest.mark.slow
async def test_a_correct_service_passes_and_a_seed_repeats_its_requests(carts):
    async def stored(seed):
        service = carts["Carts"]()
        service.new_id = itertools.count().__next__
        await check_services(iter([service]), seed=seed, examples=25, timeout=60)
        return repr([service.owners, service.lines])

    assert await stored(1) == await stored(1) != await stored(2)


class Healthy(HealthBase):
    async def check(self, request):
        return HealthCheckResponse()

    async def watch(self, request):
        while True:
            yield HealthCheckResponse()

    def __mapping__(self):
        return {path: handler for path, handler in super().__mapping__().items() if not path.endswith("/List")}


async def echo(call):
    await call.send_message(await call.recv_message())


@pytest.mark.parametrize("error", [Internal("KeyError in the handler; reference 00000000"), NotImplementedError()])
async def test_a_refusal_or_a_missing_method_is_only_listed(error):
    async def refuse(call):
        raise error

    with pytest.warns(UserWarning, match=r"(?s)Health has not implemented .*Own/Do never answered OK"):
        await check_services([service_of(refuse), HealthBase()], examples=2)


async def test_the_methods_that_a_service_has_not_implemented_take_one_line_and_get_no_advice():
    with pytest.warns(UserWarning, match="not implemented") as warned:
        await check_services([HealthBase()], examples=2)
    assert str(warned[0].message).splitlines()[1:] == ["grpc.health.v1.Health has not implemented Check, List, Watch"]


async def test_endless_and_quiet_streams_are_no_findings():
    class Quiet(Healthy):
        async def watch(self, request):
            await asyncio.Event().wait()
            yield

    await check_services([Healthy()], examples=3, timeout=60)
    with pytest.warns(UserWarning, match="Watch never answered OK"):
        await check_services([Quiet()], examples=3, timeout=0.1, skip="Check")


async def test_a_missing_reply_is_found_without_a_stub_and_without_logging(caplog):
    caplog.set_level(logging.CRITICAL, "orbit_lite.rpc")
    service = service_of(lambda call: call.recv_message())
    headline, code = await finding_of([service], examples=2)
    assert "without a reply" in headline
    assert "without a reply" in (await error_of_pasted(code, service)).message


@pytest.mark.slow
async def test_a_finding_that_needs_many_calls_names_one_call_that_reproduces_it():
    def new_services():
        texts = set()

        class Filling(HealthBase):
            async def check(self, request):
                texts.add(request.service)
                if len(texts) > 20 and len(request.service) > 255:
                    raise MemoryError
                return HealthCheckResponse()

        return [Filling()]

    finding = await finding_of(new_services(), seed=3, examples=60, skip="Watch", timeout=60)
    [call] = re.findall(r"To reproduce it on new services: await (.*)", finding[1])

    assert await eval(call, {"check_services": finding_of, "services": new_services()}) == finding  # noqa: S307
    assert max(map(len, finding[1].splitlines())) < 150


async def test_a_handler_that_blocks_the_loop_hangs():
    async def block(call):
        time.sleep(0.1)  # noqa: ASYNC251
        await echo(call)

    headline, _ = await finding_of([service_of(block)], timeout=0.05)
    assert headline == "own.Own/Do gives no reply within 0.05 s"


async def test_a_crash_in_a_thread_is_found_at_its_line():
    class Blocking(Healthy):
        @in_thread
        def watch(self, request):
            yield HealthCheckResponse(status=1 // len(request.service))

    headline, _ = await finding_of([Blocking()], examples=3, timeout=60)
    line = re.match(rf"ZeroDivisionError at {re.escape(__file__)}:(\d+)", headline)[1]
    assert "1 // len" in linecache.getline(__file__, int(line))


async def test_a_row_that_the_handler_cannot_decode_is_found():
    class Damaged(Healthy):
        async def check(self, request):
            return HealthCheckResponse.FromString(b"\xff\xff")

    headline, _ = await finding_of([Damaged()], examples=3, timeout=60, skip=["Watch"])
    assert headline.startswith("DecodeError")


async def test_a_hanging_thread_is_found_and_does_not_hold_up_the_check():
    released = threading.Event()

    class Blocking(Healthy):
        @in_thread
        def check(self, request):
            released.wait()
            return HealthCheckResponse()

    app = ServerApp([Blocking()], config=ServerConfig(cancel_grace=0.01))
    try:
        headline, _ = await finding_of(app, skip="Watch", timeout=0.05)
    finally:
        released.set()
    assert "Check gives no reply" in headline


async def test_the_guard_of_an_app_gets_the_metadata_and_its_crash_is_found():
    def guard(call) -> bool:
        if call.metadata["token"] != "sesame":
            raise Unauthenticated("wrong token")
        return True

    app = ServerApp([service_of(echo)], guard=guard)
    await check_services(app, examples=2, metadata={"token": "sesame"})
    with pytest.warns(UserWarning, match=r"never answered OK: UNAUTHENTICATED\n.*\n.*metadata="):
        await check_services(app, examples=2, metadata={"token": "open"})
    with pytest.raises(AssertionError, match=r"(?s)KeyError at .*test_check_services.py.*Do never answered OK"):
        await check_services(app, examples=2)


async def test_a_foreign_request_class_is_said_to_get_only_empty_requests():
    from google.protobuf.wrappers_pb2 import Int32Value

    with pytest.warns(UserWarning, match="only empty requests"):
        await check_services([service_of(echo, Int32Value)])


@pytest.mark.parametrize("name", ["Do", "own.Own", "own.Own/Do", "/own.Own/Do"])
async def test_a_skipped_method_is_not_called(name):
    calls = []
    await check_services([service_of(calls.append), Healthy()], examples=0, skip=[name])
    assert not calls


@pytest.mark.parametrize("options", [{"skip": ["do"]}, {"skip": ["Do"]}, {"examples": -1}, {"timeout": 0}])
async def test_a_wrong_argument_is_refused_before_any_call(options):
    calls = []
    with pytest.raises(ConfigurationError):
        await check_services([service_of(calls.append)], **options)
    assert not calls


@pytest.mark.slow
def test_only_the_network_layer_is_imported():
    program = "import sys; from orbit_lite.testing import check_services; print(*sys.modules)"
    loaded = run_python("-c", program).stdout
    assert not re.findall(r"orbit_lite\.(?:actors|node|cli|testing\.simulation)", loaded)

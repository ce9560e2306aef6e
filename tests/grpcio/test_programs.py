"""Whole programs: how they get this package, and the places where grpcio cannot run."""

from importlib.util import find_spec
from textwrap import dedent

import pytest

from tests import needs
from tests.helpers.programs import run_python

ECHO = """
import grpc, os, threading, time
from concurrent.futures import ThreadPoolExecutor
both = threading.Barrier(2)
def echo(request, context):
    if request == b"meet":
        both.wait(30)
    return request
server = grpc.server(ThreadPoolExecutor(4))
server.add_registered_method_handlers("a", {"b": grpc.unary_unary_rpc_method_handler(echo)})
target = f"localhost:{server.add_insecure_port('localhost:0')}"
server.start()
channel = grpc.insecure_channel(target)
method = channel.unary_unary("/a/b")
"""


@pytest.fixture
def run(tmp_path):
    def run(*parts, by=("-m", "orbit_lite.grpcio")):
        (tmp_path / "program.py").write_text("".join(map(dedent, parts)))
        ended = run_python("-Wignore::DeprecationWarning", *by, "program.py", "-x", cwd=tmp_path, timeout=50)
        assert ended.stderr == ""
        return ended.stdout.splitlines()

    return run


@pytest.mark.slow
def test_nothing_changes_before_install_which_refuses_to_replace_grpcio(run):
    program = """
        import importlib.metadata, sys
        import orbit_lite.grpcio as ours
        assert "grpc" not in sys.modules
        sys.modules["grpc"] = sys
        try:
            ours.install()
        except Exception as error:
            print(error)
        del sys.modules["grpc"]
        ours.install()
        ours.install()
        import grpc.aio, grpc.experimental.aio
        assert grpc is ours and grpc.experimental.aio is ours.aio
        assert importlib.metadata.version("grpcio") == grpc.__version__
        from grpc._cython import cygrpc
        try:
            cygrpc.channelz_get_servers
        except AttributeError as error:
            print(error)
    """
    refusal, missing = run(program, by=())
    assert "grpcio is already imported" in refusal
    assert "For channelz" in missing


@pytest.mark.slow
def test_an_unedited_program_and_its_children_get_the_package(run):
    program = """
        import grpc, multiprocessing, sys
        print(grpc.__name__, *sys.argv[1:], sys.flags.optimize, flush=True)
        if __name__ == "__main__":
            multiprocessing.get_context("spawn").Process().start()
    """
    assert run(program, by=("-Om", "orbit_lite.grpcio")) == ["orbit_lite.grpcio -x 1"] * 2


@pytest.mark.slow
@pytest.mark.skipif(find_spec("grpc_tools") is None, reason="needs grpcio-tools")
def test_generated_files_run_unchanged(run, tmp_path):
    proto = 'syntax = "proto3"; message Order { int32 number = 1; } service Shop { rpc Buy(Order) returns (Order); }'
    (tmp_path / "shop.proto").write_text(proto)
    program = """
        from grpc_tools import protoc
        protoc.main(["", "-I.", "--python_out=.", "--grpc_python_out=.", "shop.proto"])
        messages, services = grpc.protos_and_services("shop.proto")
        assert services.GRPC_GENERATED_VERSION
        class Shop(services.ShopServicer):
            Buy = staticmethod(echo)
        services.add_ShopServicer_to_server(Shop(), server)
        print(services.ShopStub(channel).Buy(messages.Order(number=7)).number)
    """
    assert run(ECHO, program) == ["7"]


@pytest.mark.slow
@needs.fork
@pytest.mark.parametrize("has_gevent", [False, True])
def test_parent_and_child_go_on_using_a_channel_after_a_fork(run, has_gevent):
    if has_gevent and find_spec("gevent") is None:
        pytest.skip("needs gevent")
    program = """
        import gc
        running = method.future(b"meet")
        while not both.n_waiting:
            time.sleep(0.01)
        if not (child := os.fork()):
            print(running.code().name, method(b"child"), flush=True)
            channel.close()
            server.stop(None)
            del running, method, channel, server
            gc.collect()
            os._exit(0)
        os.waitpid(child, 0)
        print(method(b"meet"), running.result())
    """
    patch = "from gevent import monkey; monkey.patch_all()" * has_gevent
    assert run(patch, ECHO, program) == ["CANCELLED b'child'", "b'meet' b'meet'"]


@pytest.mark.slow
@pytest.mark.skipif(find_spec("gevent") is None, reason="needs gevent")
def test_under_gevent_a_call_blocks_only_its_greenlet(run):
    patch = """
        import gevent.monkey, grpc.experimental.gevent
        gevent.monkey.patch_all()
        grpc.experimental.gevent.init_gevent()
    """
    program = """
        stream = channel.stream_stream("/a/b")
        calls = [gevent.spawn(method, b"meet"), gevent.spawn(lambda: list(stream(iter([b"meet"]))))]
        print(*(call.get() for call in calls))
    """
    assert run(patch, ECHO, program) == ["b'meet' [b'meet']"]


@pytest.mark.slow
def test_the_first_call_may_be_made_at_exit(run, ours):
    program = f"""
        import atexit, grpc
        method = grpc.insecure_channel("localhost:{ours.serve(lambda request, _: request)}").unary_unary("/test.Any/Do")
        atexit.register(lambda: print(method(b"last")))
    """
    assert run(program) == ["b'last'"]


@pytest.mark.slow
@pytest.mark.server
def test_every_name_that_grpcio_exports_is_there(run):
    grpc = pytest.importorskip("grpc")
    names, aio_names = run("import grpc; print(*grpc.__all__); print(*dir(grpc.aio))")
    assert set(grpc.__all__) - set(names.split()) == set(grpc.aio.__all__) - set(aio_names.split()) == set()


@pytest.mark.slow
def test_an_agent_sees_the_import_of_private_modules_and_its_patches_see_each_call(run):
    agent = """
        import sys
        class Finder:
            def find_spec(self, name, *_):
                if name in ("grpc._channel", "grpc._server"):
                    print("import", name)
        sys.meta_path.insert(0, Finder())
    """
    program = """
        def patch(owner, name):
            original = getattr(owner, name)
            setattr(owner, name, lambda *args, **options: print(name) or original(*args, **options))
        patch(grpc._channel._UnaryUnaryMultiCallable, "with_call")
        patch(grpc._server, "_unary_response_in_pool")
        class Interceptor(grpc.UnaryUnaryClientInterceptor):
            def intercept_unary_unary(self, continuation, details, request):
                return continuation(details, request)
        grpc.intercept_channel(channel, Interceptor()).unary_unary("/a/b").with_call(b"")
    """
    expected = ["import grpc._channel", "import grpc._server", "with_call", "_unary_response_in_pool"]
    assert run(agent, ECHO, program) == expected


@pytest.mark.slow
@pytest.mark.server
def test_public_classes_are_also_in_the_modules_where_grpcio_defines_them(run):
    grpc = pytest.importorskip("grpc")
    classes = [member for member in map(vars(grpc.aio).get, grpc.aio.__all__) if isinstance(member, type)]
    lines = [f"from {kind.__module__} import {kind.__name__} as kind\n" for kind in classes]
    checks = [f"{line}assert kind is grpc.aio.{kind.__name__}\n" for line, kind in zip(lines, classes, strict=True)]
    assert run("import grpc\n", *checks, "print('all')") == ["all"]

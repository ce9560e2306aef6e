"""Our classes, functions and objects have grpcio's shapes, so that mocks, copies and `isinstance` behave alike."""

import abc
import asyncio
import copy
import enum
import importlib
import inspect
import pickle
from collections import abc as protocols
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from operator import attrgetter
from typing import Generic
from unittest import mock

import pytest

import orbit_lite.grpcio as ours

theirs = pytest.importorskip("grpc")
pytestmark = pytest.mark.server

NAMES = [*theirs.__all__, *(f"aio.{name}" for name in theirs.aio.__all__ if name not in ("EOF", "ChannelArgumentType"))]
CLASSES = [name for name in NAMES if inspect.isclass(attrgetter(name)(theirs))]
SHAPES = "unary_unary", "unary_stream", "stream_unary", "stream_stream"
STANDARD = (abc.ABC, Generic, Exception, tuple, int, enum.Enum, AbstractContextManager, AbstractAsyncContextManager)
STANDARD += (protocols.Iterable, protocols.Iterator, protocols.AsyncIterable, protocols.Awaitable, protocols.Callable)
STANDARD += (protocols.Collection, protocols.Mapping, protocols.Hashable)
SPECIAL = {"__call__", "__enter__", "__exit__", "__aenter__", "__aexit__", "__await__", "__aiter__", "__next__"}

#: These functions refuse every call, whatever its arguments are.
REFUSING = {"alts_channel_credentials", "alts_server_credentials", "xds_channel_credentials", "xds_server_credentials"}
#: The constructors of these classes take objects of grpcio's core there. Programs get instances from functions.
OPAQUE = {"CallCredentials", "ChannelCredentials", "ServerCredentials", "ServerCertificateConfiguration"}
OPAQUE |= {"aio.InterceptedUnaryUnaryCall"}
#: grpcio's outcomes of interceptors have other parameter names than their own base classes. Ours have the bases'.
RENAMED = {"ignored_timeout": "timeout", "unused_callback": "callback"}
#: grpcio calls these methods itself. They are not in its abstract classes or its documentation.
INTERNAL = {"start of ready"}


def parameters(function):
    return [
        (
            RENAMED.get(parameter.name, parameter.name),
            parameter.kind,
            getattr(parameter.default, "name", parameter.default),
        )
        for parameter in inspect.signature(function).parameters.values()
    ]


def methods(owner):
    names = [name for name in dir(owner) if name in SPECIAL or not name.startswith("_")]
    return {name: getattr(owner, name) for name in names if inspect.isroutine(getattr(owner, name, None))}


def ancestors(kind, grpc):
    public = {name for name in CLASSES if attrgetter(name)(grpc) in kind.__mro__}
    return public | {base.__name__ for base in STANDARD if issubclass(kind, base)}


def is_python(method):
    return inspect.isfunction(getattr(method, "__func__", method))


@pytest.mark.parametrize("name", sorted({*NAMES} - {*CLASSES} - REFUSING))
def test_functions_have_the_same_parameters(name):
    function = attrgetter(name)(ours)
    assert inspect.isfunction(function)
    assert parameters(function) == parameters(attrgetter(name)(theirs))


def shape_of_class(name, grpc):
    kind = attrgetter(name)(grpc)
    defined = {name: method for name, method in methods(kind).items() if is_python(method)}
    has_constructor = is_python(kind.__init__) and not inspect.isabstract(kind) and Generic not in kind.__mro__
    return {
        "ancestors": ancestors(kind, grpc),
        "has ABCMeta": isinstance(kind, abc.ABCMeta),
        "type parameters": len(getattr(kind, "__parameters__", ())),
        "abstract": set(getattr(kind, "__abstractmethods__", ())),
        "async": {name for name, method in defined.items() if inspect.iscoroutinefunction(method)},
        "parameters": {name: parameters(method) for name, method in defined.items()},
        "constructor": parameters(kind.__init__) if has_constructor and name not in OPAQUE else None,
        "members": {member.name: member.value for member in kind} if issubclass(kind, enum.Enum) else None,
        "fields": getattr(kind, "_fields", None),
    }


@pytest.mark.parametrize("name", CLASSES)
def test_classes_have_the_same_shape(name):
    assert shape_of_class(name, ours) == shape_of_class(name, theirs)


def outcome(function, *args):
    """Return the name of the exception that the function raises, or None."""
    try:
        result = function(*args)
        if inspect.iscoroutine(result):
            with pytest.raises(StopIteration):
                result.send(None)
    except (Exception, pytest.fail.Exception) as error:  # noqa: BLE001
        return type(error).__name__
    return None


@pytest.mark.parametrize("name", [name for name in CLASSES if inspect.isabstract(attrgetter(name)(theirs))])
def test_mocks_and_inherited_methods_behave_alike(name):
    def behaviour(grpc):
        kind = attrgetter(name)(grpc)
        double = mock.create_autospec(kind, instance=True)
        seen = {}
        for method_name, method in methods(kind).items():
            arguments = [None] * sum(default is inspect.Parameter.empty for *_, default in parameters(method))
            mocked = getattr(double, method_name)
            seen[method_name] = (
                isinstance(mocked, mock.AsyncMock),
                outcome(mocked, *arguments[1:]),
                outcome(mocked, *[None] * 9),
                outcome(method, *arguments),
            )
        return seen

    assert behaviour(ours) == behaviour(theirs)


def serve(grpc, server, objects, prefix, echo):
    """Return the target of a server whose methods are named after their shapes."""
    handlers = {shape: getattr(grpc, f"{shape}_rpc_method_handler")(echo(shape)) for shape in SHAPES}
    objects["handler"] = handlers["unary_unary"]
    objects["service"] = grpc.method_handlers_generic_handler("a", handlers)
    objects[f"{prefix}server"] = server
    server.add_generic_rpc_handlers([objects["service"]])
    return f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"


def request_of(shape):
    return iter([b"x"]) if shape.startswith("stream") else b"x"


def collect_synchronous(grpc, objects, pool):
    def echo(shape):
        def behavior(request, context):
            objects["context"] = context
            if shape.startswith("stream"):
                objects["requests"] = request
                list(request)
            return iter([b"x"]) if shape.endswith("stream") else b"x"

        return behavior

    class Interceptor(grpc.UnaryUnaryClientInterceptor, grpc.ServerInterceptor):
        def intercept_unary_unary(self, continuation, details, request):
            objects["client's details"] = details
            if not request:
                raise ValueError
            return continuation(details, request)

        def intercept_service(self, continuation, details):
            objects["server's details"] = details
            return continuation(details)

    server = grpc.server(pool, interceptors=[Interceptor()])
    target = serve(grpc, server, objects, "", echo)
    server.start()
    with grpc.insecure_channel(target) as channel:
        objects["channel"] = channel
        for shape in SHAPES:
            method = objects[f"method {shape}"] = getattr(channel, shape)(f"/a/{shape}")
            call = objects[f"call {shape}"] = getattr(method, "future", method)(request_of(shape))
            assert (list(call) if shape.endswith("stream") else [call.result()]) == [b"x"]
        for shape in "unary_unary", "stream_unary":
            with pytest.raises(grpc.RpcError) as caught:
                getattr(channel, shape)("/a/none")(request_of(shape))
            objects[f"error {shape}"] = caught.value
        objects["error of a future"] = channel.unary_unary("/a/none").future(b"").exception()
        intercepted = objects["intercepted channel"] = grpc.intercept_channel(channel, Interceptor())
        method = objects["intercepted method"] = intercepted.unary_unary("/a/unary_unary")
        objects["outcome"] = method.with_call(b"x")[1]
        objects["failed outcome"] = method.future(b"")
        objects["ready"] = grpc.channel_ready_future(channel)
        objects["ready"].result()
    server.stop(None)


async def collect_aio(grpc, objects):
    def echo(shape):
        async def behavior(request, context):
            objects["aio context"] = context
            if shape.startswith("stream"):
                assert [message async for message in request] == [b"x"]
            return await context.write(b"x") if shape.endswith("stream") else b"x"

        return behavior

    async def proceed(self, continuation, details, request):
        objects["aio details"] = details
        return await continuation(details, request)

    def interceptor(shape):
        base = getattr(grpc.aio, shape.title().replace("_", "") + "ClientInterceptor")
        return type("Interceptor", (base,), {f"intercept_{shape}": proceed})()

    server = grpc.aio.server()
    target = serve(grpc, server, objects, "aio ", echo)
    await server.start()
    for prefix, interceptors in ("aio", None), ("aio intercepted", [interceptor(shape) for shape in SHAPES]):
        async with grpc.aio.insecure_channel(target, interceptors=interceptors) as channel:
            objects[f"{prefix} channel"] = channel
            for shape in SHAPES:
                method = objects[f"{prefix} method {shape}"] = getattr(channel, shape)(f"/a/{shape}")
                call = objects[f"{prefix} call {shape}"] = method(request_of(shape))
                assert ([reply async for reply in call] if shape.endswith("stream") else [await call]) == [b"x"]
            with pytest.raises(grpc.RpcError) as caught:
                await channel.unary_unary("/a/none")(b"")
            objects[f"{prefix} error"] = caught.value
    await server.stop(None)


@pytest.fixture(scope="module")
def objects():
    """The objects that a program gets from each implementation, by name."""
    collected = {}
    for grpc in ours, theirs:
        collected[grpc] = {"metadata": grpc.aio.Metadata(("a", "b")), "credentials": grpc.ssl_channel_credentials()}
        with ThreadPoolExecutor(2) as pool:
            collect_synchronous(grpc, collected[grpc], pool)
        asyncio.run(collect_aio(grpc, collected[grpc]))
    return collected


#: What our objects are in addition, because grpcio's are plain classes with the same methods.
MORE_ANCESTORS = {"aio context": {"aio.ServicerContext", "ABC", "Generic"}, "requests": {"ABC"}}


@pytest.mark.slow
def test_objects_are_instances_of_the_same_classes(objects):
    for name, their_object in objects[theirs].items():
        added = MORE_ANCESTORS.get(name, set())
        assert ancestors(type(objects[ours][name]), ours) - added == ancestors(type(their_object), theirs) - added, name


def test_the_methods_of_objects_take_the_same_calls(objects):
    """Ours may take more: a default where grpcio has none, and a keyword argument by its position."""
    for name, their_object in objects[theirs].items():
        our_methods = methods(objects[ours][name])
        for method_name, method in methods(their_object).items():
            where = f"{method_name} of {name}"
            if where in INTERNAL:
                continue
            assert method_name in our_methods, where
            if is_python(method):
                our_method = our_methods[method_name]
                assert inspect.iscoroutinefunction(our_method) == inspect.iscoroutinefunction(method), where
                for our_parameter, parameter in zip(parameters(our_method), parameters(method), strict=True):
                    assert our_parameter[0] == parameter[0], where
                    assert parameter[2] in (our_parameter[2], inspect.Parameter.empty), where


def repickle(value):
    return pickle.loads(pickle.dumps(value))  # noqa: S301


@pytest.mark.parametrize("name", ["error unary_unary", "error stream_unary", "error of a future", "aio error"])
def test_errors_have_the_same_name_arguments_and_text(objects, name):
    def shape(error):
        return type(error).__name__, len(error.args), str(error).partition("debug_error_string")[0]

    assert shape(objects[ours][name]) == shape(objects[theirs][name])


@pytest.mark.parametrize(
    ("name", "duplicate"),
    [
        ("error unary_unary", copy.copy),  # grpcio's holds a lock, so it has no deep copy; ours has
        *(
            (name, duplicate)
            for name in ("aio error", "metadata")
            for duplicate in (copy.copy, copy.deepcopy, repickle)
        ),
    ],
)
def test_what_grpcio_can_copy_or_pickle_so_can_we(objects, name, duplicate):
    for grpc in ours, theirs:
        original = objects[grpc][name]
        assert type(duplicate(original)) is type(original)
        assert repr(duplicate(original)) == repr(original)


@pytest.mark.parametrize(
    "name", ["StatusCode.OK", "Compression.Gzip", "ChannelConnectivity.IDLE", "LocalConnectionType.UDS"]
)
def test_members_of_enums_can_be_pickled(name):
    member = attrgetter(name)(ours)
    assert repickle(member) is member
    assert repr(member) == repr(attrgetter(name)(theirs))


def test_each_private_name_is_one_of_grpcio():
    importlib.import_module("grpc.experimental.aio")  # a member of its package from now on
    for name, module in ours._private.make_modules().items():
        names = {member for member in vars(module) if not member.startswith("__")}
        assert names - set(dir(importlib.import_module(name))) == set(), name

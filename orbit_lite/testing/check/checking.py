"""The entry point: serve the services, explore them, and raise or warn."""

import warnings
from collections.abc import Iterable
from dataclasses import replace

from orbit_lite.config import Duration, seconds_of
from orbit_lite.errors import ConfigurationError
from orbit_lite.rpc import Channel, Server, ServerApp
from orbit_lite.rpc.server.failures import _bug_listener
from orbit_lite.rpc.server.routes import Servable
from orbit_lite.rpc.wire.metadata import MetadataLike, as_metadata
from orbit_lite.testing.check.caller import Caller
from orbit_lite.testing.check.exploring import Explorer
from orbit_lite.testing.check.memory import Memory
from orbit_lite.testing.check.report import describe_finding, describe_gaps


async def check_services(
    services: Iterable[Servable] | ServerApp,
    *,
    known: Iterable[object] = (),
    examples: int = 100,
    skip: Iterable[str] = (),
    metadata: MetadataLike | None = None,
    seed: int = 0,
    timeout: Duration = 2,
) -> None:
    """Call every method with empty and drawn requests. The calls are real, so give the services a test's database.

    Raft's services, and the others that a `RaftApp` adds, are left out.

    Args:
        known: messages whose values the requests reuse, such as a fixture's row. A request is also sent as it is.
        examples: how many drawn calls each method gets. Up to six times as many vary its accepted requests.
        skip: what to leave out, as `Method`, `package.Service` or `package.Service/Method`.
        metadata: sent with every call, such as a token.
        seed: the same seed sends the same requests to services that answer the same.
        timeout: the seconds after which a method with one reply counts as hanging.

    Raises:
        AssertionError: a handler crashes, hangs, or gives a reply that cannot be encoded. The error, or else a
            warning, also lists the methods that never answered OK, or refused all variations.
        ConfigurationError: an argument is out of range, `skip` has an unknown name, or no method is left.
        TypeError: `known` has something else than a message.
    """
    __tracebackhide__ = True  # for pytest
    import orbit_lite.testing.protos  # noqa: F401, PLC0415  # without Hypothesis, first say what to install

    seconds = seconds_of(timeout, "timeout")
    if examples < 0 or seconds <= 0:
        raise ConfigurationError(f"examples={examples} must be 0 or more, and timeout={timeout} more than 0")
    known = _only_messages(known)
    skip = [skip] if isinstance(skip, str) else list(skip)
    memory = Memory(known)
    app = services if isinstance(services, ServerApp) else ServerApp(list(services))
    app = replace(app, services=[service for service in app.services if _is_users(service, app)])
    classes = {path: type(service) for service in app.services for path in service.__mapping__()}
    caller = Caller(classes, memory, as_metadata(metadata), seconds)

    listening = _bug_listener.set(caller.note_bug)
    try:
        async with Server(app) as server:
            served = [path for path in classes if path in server.methods]
            methods = [server._routes[path].method for path in _without_skipped(served, skip)]
            explorer = Explorer(methods, caller, memory, examples=examples, seed=seed)
            await server.start("127.0.0.1", 0)
            async with Channel("127.0.0.1", server.port, proxy=False) as channel:
                await channel.connect()
                caller.channel = channel
                await explorer.explore()
    finally:
        _bug_listener.reset(listening)

    history = caller.history
    given = {"known=known": known, f"skip={skip}": skip, "metadata=metadata": metadata}  # values may be secret
    arguments = ["services", f"seed={seed}", f"examples={examples}", f"timeout={seconds:g}", *filter(given.get, given)]
    check = f"check_services({', '.join(arguments)})"
    findings = [
        describe_finding(call, history, caller.program_options(call.method), check) for call in explorer.failures()
    ]
    gaps = describe_gaps(methods, history)
    if findings:
        paragraphs = [f"check_services failed with seed={seed}", *findings, gaps]
        raise AssertionError("\n\n".join(paragraphs).strip())
    if gaps:
        warnings.warn(f"check_services has not tested everything:\n{gaps}", stacklevel=2)


def _is_users(service: Servable, app: ServerApp) -> bool:
    """Return whether a service is neither Raft's, whose calls change the cluster, nor one that a `RaftApp` adds."""
    is_rafts = any(cls.__module__.startswith("orbit_lite.services.raft.") for cls in type(service).__mro__)
    return not is_rafts and service.__mapping__().keys().isdisjoint(getattr(app, "own_paths", ()))


def _only_messages(known: Iterable[object]) -> list[object]:
    """Return the items of `known`. Raises TypeError if an item is no message."""
    messages = list(known)
    for message in messages:
        if not hasattr(type(message), "SerializeToString"):
            raise TypeError(f"known takes a list of messages, but has a value of type {type(message).__name__}")
    return messages


def _without_skipped(paths: list[str], skip: Iterable[str]) -> list[str]:
    """Return the paths that are not skipped. Raises ConfigurationError for an unknown name, or if no path is left."""
    skipped = set(skip)
    hint = f"the methods are {[path[1:] for path in paths]}"
    unknown = skipped - {spelling for path in paths for spelling in _spellings(path)}
    if unknown:
        raise ConfigurationError(f"skip has the unknown name {min(unknown)!r}; {hint}")
    chosen = [path for path in paths if skipped.isdisjoint(_spellings(path))]
    if not chosen:
        raise ConfigurationError(f"no method is left to check; {hint}")
    return chosen


def _spellings(path: str) -> set[str]:
    """Return the texts that skip a method: `/shop.Shop/Buy`, `shop.Shop/Buy`, `shop.Shop` and `Buy`."""
    full_name = path.removeprefix("/")
    return {path, full_name, *full_name.split("/")}

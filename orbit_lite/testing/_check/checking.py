"""Call all methods of some services in turn, shrink the calls that meet a bug, and report them."""

import asyncio
import sysconfig
import traceback
import warnings
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from itertools import chain, islice
from time import monotonic
from typing import Any

import betterproto

from orbit_lite.config import Duration, seconds_of
from orbit_lite.errors import ConfigurationError, OrbitError, quote
from orbit_lite.rpc import Channel, Server, ServerApp, current_call
from orbit_lite.rpc.method import Method
from orbit_lite.rpc.server.failures import _bug_listener
from orbit_lite.rpc.server.routes import Servable
from orbit_lite.rpc.wire.metadata import Metadata, MetadataLike, as_metadata
from orbit_lite.testing._check.calls import Call, Name, Requests, Source, names_in, renamed, script_of, simpler, walk

_NUMBER = "check-services-call"  # the metadata by which a handler's exception finds its call
_MOST_REPLIES = 50  # a stream may be endless
_MOST_HANGS = 3  # of one method, since each costs the whole timeout
_MOST_SHOWN = 40  # calls of a finding
_VARYING_CALLS = 6  # for each method and example
_SHRINKING_CALLS = 1000  # for each finding
_LIBRARIES = ("<", *map(sysconfig.get_path, ("stdlib", "purelib", "platlib")))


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

    Args:
        known: messages whose values the requests reuse, such as a fixture's row. A request is also sent as it is.
        examples: how many drawn calls each method gets. Up to six times as many vary its accepted requests.
        skip: what to leave out, as `Method`, `package.Service` or `package.Service/Method`.
        metadata: sent with every call, such as a token.
        seed: the same seed sends the same requests to services that answer the same.
        timeout: the seconds after which a method with one reply counts as hanging.

    Raises:
        AssertionError: a handler crashes, hangs, or gives a reply that cannot be encoded. The error, or else a
            warning, also lists the methods that never answered OK.
        ConfigurationError: an argument is out of range, `skip` has an unknown name, or no method is left.
        TypeError: `known` has something else than a message.
    """
    __tracebackhide__ = True  # for pytest
    seconds = seconds_of(timeout, "timeout")
    if examples < 0 or seconds <= 0:
        raise ConfigurationError(f"examples={examples} must be 0 or more, and timeout={timeout} more than 0")
    known = list(known)
    if others := [type(value).__name__ for value in known if not hasattr(type(value), "SerializeToString")]:
        raise TypeError(f"known takes a list of messages, but has a value of type {others[0]}")
    app = services if isinstance(services, ServerApp) else ServerApp(list(services))
    app = replace(app, services=list(app.services))
    owners = {path: type(service) for service in app.services for path in service.__mapping__()}
    check = _Check(owners, as_metadata(metadata), seconds, Requests(seed, known))
    listening = _bug_listener.set(check.note_bug)
    try:
        async with Server(app) as server:
            paths = _choose([path for path in owners if path in server.methods], skip)
            methods = [server._routes[path].method for path in paths]
            await server.start("127.0.0.1", 0)
            async with Channel("127.0.0.1", server.port, proxy=False) as check.channel:
                await check.channel.connect()
                await check.explore(methods, examples)
    finally:
        _bug_listener.reset(listening)
    gaps = "\n".join(check.gaps(methods))
    gaps += "\nPass rows of the test's database, or valid requests, as known=[…]." if gaps else ""
    if findings := list(check.findings()):
        raise AssertionError("\n\n".join([f"check_services failed with seed={seed}", *findings, gaps]).strip())
    if gaps:
        warnings.warn(f"check_services has not tested everything:\n{gaps}", stacklevel=2)


def _choose(paths: list[str], skip: Iterable[str]) -> list[str]:
    """Return the paths that are not skipped."""
    skipped = {skip} if isinstance(skip, str) else set(skip)
    names = {path: {path, path[1:], *path[1:].split("/")} for path in paths}
    unknown = skipped.difference(*names.values())
    chosen = [path for path in paths if not skipped & names[path]]
    if unknown or not chosen:
        problem = f"skip has the unknown name {min(unknown)!r}" if unknown else "no method is left to check"
        raise ConfigurationError(f"{problem}; the methods are {[path[1:] for path in paths]}")
    return chosen


class _Check:
    """One run of `check_services`. `services` has the class of each method, by its path."""

    channel: Channel

    def __init__(self, services: Mapping[str, type], metadata: Metadata, timeout: float, requests: Requests) -> None:
        self._services = services
        self._metadata = list(metadata.items())
        self._timeout, self._requests = timeout, requests
        self._calls: list[Call] = []
        self._timeouts: Counter[Method] = Counter()
        self._shrunk: dict[str, Call] = {}  # by fault

    async def explore(self, methods: list[Method], examples: int) -> None:
        budgets = dict.fromkeys(methods, _VARYING_CALLS * examples)
        varied: defaultdict[Method, set[object]] = defaultdict(set)
        for stage, method, requests in self._requests.draw(methods, examples, done=varied):
            pending = [await self._call(method, requests)]
            for call in pending:
                traits = {stage, *call.shape}  # a new shape shows that the request has reached further work
                if call.fault and call.fault not in self._shrunk:
                    self._shrunk[call.fault] = await self._shrink(call)
                elif stage and call.status == "OK" and call.method == method and not traits <= varied[method]:
                    varied[method] |= traits
                    pending += await self._vary(call, budgets[method] - len(pending) + 1)
            budgets[method] -= len(pending) - 1

    async def _vary(self, call: Call, most: int) -> list[Call]:
        """Repeat an accepted call with one change at a time. Return the calls that this took, which `most` limits."""
        end = len(self._calls) + most
        # A second Create may need an unused name, and a second Delete needs the call that made its resource.
        setups = [[], *([old] for old in script_of(call, self._calls, sharing=False)[-2:-5:-1])]
        ways = [(setup, [name]) for setup in setups for name in [("", ""), *names_in([*setup, call][0].requests)][:10]]
        for setup, fresh in [*ways, ways[0]]:
            if len(self._calls) + 2 > end or (await self._replay([*setup, call], fresh)).status == "OK":
                break
        for requests in islice(self._requests.vary(call), (end - len(self._calls)) // (len(setup) + 1)):
            if call.method.server_streaming or not self._timeouts[call.method]:  # shrinking needs the further hangs
                await self._replay([*setup, replace(call, requests=requests)], fresh)
        return self._calls[end - most :]

    async def _replay(self, script: list[Call], fresh: list[Name]) -> Call:
        """Repeat calls with unused values for the `fresh` names, which meet no old state, and return the last call."""
        suffix = {str: str(len(self._calls)), bytes: b"%d" % len(self._calls), int: len(self._calls)}
        names = {(word, value): value + suffix[type(value)] for word, value in fresh if value}
        for old in script:
            call = await self._call(old.method, renamed(old.requests, names))
            values = {path: value for _, value, path in walk(call.replies)} if old is not script[-1] else {}
            names |= {name: values[path] for name, path in old.new.items() if path in values}
        return call

    async def _call(self, method: Method, requests: list[Any]) -> Call:
        sent = set(names_in(requests))
        known = {name for name in sent if name[1] in self._requests.known_values}
        call = Call(self._services[method.path], method, requests, sent, known)
        if not method.server_streaming and self._timeouts[method] >= _MOST_HANGS:
            return call  # unsent
        self._calls.append(call)
        # A quiet subscription is no bug, and must not cost the whole timeout again and again.
        patience = self._timeout / 100 if method.server_streaming and self._timeouts[method] else self._timeout
        end = monotonic() + patience
        try:
            async with asyncio.timeout(patience):
                await self._exchange(call)
        except OrbitError as error:
            call.status = error.code.name
        except TimeoutError:
            call.is_cut, end = True, 0
        if monotonic() > end:  # also if the handler has blocked the loop, and then answered
            self._timeouts[method] += 1
            if not method.server_streaming:
                call.fault = call.fault or f"{method.path[1:]} gives no reply within {self._timeout:g} s"
        if call.status == "OK":
            self._requests.learn(call)
        return call

    async def _exchange(self, call: Call) -> None:
        method = call.method
        options: Any = {"timeout": 2 * self._timeout, "metadata": [*self._metadata, (_NUMBER, str(len(self._calls)))]}
        stream: Any = self.channel.request(method.path, method, method.request_type, method.reply_type, **options)
        async with stream:
            await (stream.send_all(call.requests) if method.client_streaming else stream.send_message(*call.requests))
            async for reply in stream:
                call.status = "OK"
                call.replies.append(reply)
                if len(call.replies) == _MOST_REPLIES:
                    call.is_cut = True
                    await stream.cancel()
                    break
        call.status = "OK"

    def note_bug(self, error: BaseException) -> bool:
        """Record a bug that the server has met, and return whether it belongs to a call of this check."""
        context = current_call()
        if context is None or _NUMBER not in context.metadata:
            return False
        call = self._calls[int(context.metadata[_NUMBER]) - 1]
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        place = f"in {call.method.path[1:]}"  # a reply is encoded after its handler has returned
        own_package = call.service.__module__.partition(".")[0]
        for frame, line in traceback.walk_tb(error.__traceback__):
            package = frame.f_globals.get("__name__", "").partition(".")[0]
            is_users = package == own_package or not frame.f_code.co_filename.startswith(_LIBRARIES)
            if is_users and package != "orbit_lite" and not frame.f_code.co_name.startswith("__rpc_"):
                place = f"at {frame.f_code.co_filename}:{line}"
        if not call.fault and not isinstance(error, NotImplementedError):
            call.fault, call.detail = f"{type(error).__name__} {place}", quote(str(error), 300)
        return True

    async def _shrink(self, best: Call) -> Call:
        """Return a call with the same fault, whose script is as short as we can find."""
        end = len(self._calls) + _SHRINKING_CALLS
        size, variants = self._size(best), self._variants(best)
        while len(self._calls) < end and (variant := next(variants, None)):
            call = await self._replay(*variant)
            if call.fault == best.fault and call.known <= best.known and self._size(call) < size:
                best, size, variants = call, self._size(call), self._variants(call)
        return best

    def _variants(self, call: Call) -> Iterator[tuple[list[Call], list[Name]]]:
        """Yield each simpler script with the names that shall get unused values, and then without any."""
        whole = script_of(call, self._calls)
        least = script_of(call, whole, sharing=False) if call.status != "no answer" else [call]  # hangs are dear
        used = [name for step in whole for name in step.sent - step.known if step is not call or str(name[1]).isalnum()]
        short = ([step for step in whole if step in least or step is other] for other in reversed(whole))
        for script in filter(None, chain(short if len(whole) > len(least) else (), simpler(whole))):
            yield from ((script, used), (script, []))

    def _size(self, call: Call) -> tuple[int, int]:
        return len(script := script_of(call, self._calls)), sum(len(repr(step.requests)) for step in script)

    def findings(self) -> Iterator[str]:
        first_calls = {call.fault: call for call in reversed(self._calls) if call.fault}
        for fault, call in sorted((first_calls | self._shrunk).items()):
            options = ", metadata=metadata" if self._metadata else ""
            options += f", timeout={self._timeout:g}" if self._timeouts[call.method] else ""
            script = script_of(call, self._calls)
            earlier = [old for old in self._calls[: self._calls.index(first_calls[fault])] if old.status == "OK"]
            if len(script) == 1 and any((old.method, old.requests) == (call.method, call.requests) for old in earlier):
                script = [*earlier, call]  # the fault depends on a state to which no name leads
            shown = set(script_of(call, script, sharing=False)[-_MOST_SHOWN:])  # each call with the origins of its ids
            likely = sorted(script, key=lambda old: (bool(old.sent & call.sent), any(old.new.values())))
            for more in (script_of(old, script, sharing=False) for old in reversed(likely[-5 * _MOST_SHOWN :])):
                shown.update(more if len(shown.union(more)) <= _MOST_SHOWN else ())
            lines = Source([old for old in script if old in shown], options).lines
            if cut := len({old for old in earlier for new in shown if old.known & new.known}.union(script) - shown):
                lines.insert(0, f"# Left out: {cut} earlier calls that may matter. The seed repeats them all.")
            yield "\n    ".join([f"{fault}: {call.detail}" if call.detail else fault, *lines])

    def gaps(self, methods: list[Method]) -> Iterator[str]:
        for method in methods:
            statuses = {call.status for call in self._calls if call.method == method}
            if "OK" not in statuses:
                yield f"{method.path[1:]} never answered OK: {', '.join(sorted(statuses))}"
            if not issubclass(method.request_type, betterproto.Message):
                yield f"{method.path[1:]} got only empty requests and known requests: their class is not betterproto's"

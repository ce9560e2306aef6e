"""Make the calls of a check, and record how each ends: accepted, refused, crashed or hanging."""

import asyncio
import sysconfig
import traceback
from collections import Counter
from collections.abc import Mapping
from time import monotonic
from typing import Any

from orbit_lite.errors import OrbitError, quote
from orbit_lite.rpc import Channel, current_call
from orbit_lite.rpc.method import Method
from orbit_lite.rpc.wire.metadata import Metadata
from orbit_lite.testing.check.calls import OK, Call
from orbit_lite.testing.check.memory import Memory
from orbit_lite.testing.check.names import Name, names_in, renamed, unused_value, walk

_NUMBER_KEY = "check-services-call"  # the metadata by which a handler's exception finds its call
_MOST_REPLIES = 50  # a stream may be endless
_MOST_HANGS = 3  # of one method, since each costs the whole timeout
_QUIET_STREAM_SHARE = 0.01  # of the timeout: a quiet subscription is no bug, and must not cost all of it each time
_MOST_DETAIL_CHARACTERS = 300  # an exception may quote a whole request
_LIBRARY_PATHS = ("<", *map(sysconfig.get_path, ("stdlib", "purelib", "platlib")))  # "<" begins code without a file


class Caller:
    """Makes one call at a time.

    Args:
        services: the class that serves each method, by the method's path.
        memory: learns from each accepted call.
        metadata: sent with every call.
        timeout: the seconds that a call may take.

    Attributes:
        channel: leads to the services. Set it before the first call.
        history: all calls that were sent, in their order.
    """

    channel: Channel

    def __init__(self, services: Mapping[str, type], memory: Memory, metadata: Metadata, timeout: float) -> None:
        self.history: list[Call] = []
        self._services = services
        self._memory = memory
        self._metadata = list(metadata.items())
        self._timeout = timeout
        self._timeouts: Counter[Method] = Counter()

    async def call(self, method: Method, requests: list[Any]) -> Call:
        """Make a call, and return its record. If the method has hung too often, the call is not sent."""
        sent = set(names_in(requests))
        call = Call(self._services[method.path], method, requests, sent, self._memory.known_among(sent))
        if self.hangs(method) >= _MOST_HANGS:
            return call
        self.history.append(call)
        is_in_time = await self._exchange_in_time(call)
        if not is_in_time:
            self._timeouts[method] += 1
            if not method.server_streaming and not call.fault:
                call.fault = f"{method.path[1:]} gives no reply within {self._timeout:g} s"
        if call.is_accepted:
            self._memory.learn(call)
        return call

    async def replay(self, script: list[Call], fresh: list[Name]) -> Call:
        """Make the calls of a script again, and return the new record of the last call.

        Args:
            script: the calls. If the service now issues other names, the later calls send those.
            fresh: the names that get unused values, so that they meet no old state.
        """
        replacements = {name: unused_value(name, len(self.history)) for name in fresh}
        *earlier, last = script
        for original in earlier:
            repeated = await self.call(original.method, renamed(original.requests, replacements))
            replied = {part.path: part.value for part in walk(repeated.replies)}
            replacements |= {name: replied[path] for name, path in original.issued.items() if path in replied}
        return await self.call(last.method, renamed(last.requests, replacements))

    def hangs(self, method: Method) -> int:
        """Return how often a method has hung. A stream of replies may stay open, so it never hangs."""
        return 0 if method.server_streaming else self._timeouts[method]

    def program_options(self, method: Method) -> list[str]:
        """Return the arguments, as Python, that a program needs to call a method as the check has done."""
        options = []
        if self._metadata:
            options.append("metadata=metadata")  # its values may be secret
        if self._timeouts[method]:
            options.append(f"timeout={self._timeout:g}")
        return options

    def note_bug(self, error: BaseException) -> bool:
        """Record a bug that the server has met, and return whether it belongs to a call of this check."""
        context = current_call()
        if context is None or _NUMBER_KEY not in context.metadata:
            return False
        number = int(context.metadata[_NUMBER_KEY])
        call = self.history[number - 1]
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        if not call.fault and not isinstance(error, NotImplementedError):
            call.fault = f"{type(error).__name__} {_place_of(error, call)}"
            call.detail = quote(str(error), _MOST_DETAIL_CHARACTERS)
        return True

    async def _exchange_in_time(self, call: Call) -> bool:
        """Exchange the messages of a call, and return whether it has ended within its time."""
        seconds = self._timeout
        if call.method.server_streaming and self._timeouts[call.method]:
            seconds *= _QUIET_STREAM_SHARE
        deadline = monotonic() + seconds
        try:
            async with asyncio.timeout(seconds):
                await self._exchange(call)
        except OrbitError as error:
            call.status = error.code.name
        except TimeoutError:
            call.is_cut = True
            return False
        return monotonic() <= deadline  # a handler may block the loop, and answer before the timer can fire

    async def _exchange(self, call: Call) -> None:
        method = call.method
        stream: Any = self.channel.request(
            method.path,
            method,
            method.request_type,
            method.reply_type,
            timeout=2 * self._timeout,  # the check's own timer must fire first, or a hang would look like a refusal
            metadata=[*self._metadata, (_NUMBER_KEY, str(len(self.history)))],
        )
        async with stream:
            if method.client_streaming:
                await stream.send_all(call.requests)
            else:
                await stream.send_message(call.requests[0])
            async for reply in stream:
                call.status = OK  # even if the stream never ends
                call.replies.append(reply)
                if len(call.replies) == _MOST_REPLIES:
                    call.is_cut = True
                    await stream.cancel()
                    break
        call.status = OK


def _place_of(error: BaseException, call: Call) -> str:
    """Return the innermost line of the user's code in an error's traceback, or else the method of the call."""
    place = f"in {call.method.path[1:]}"  # a reply is encoded after its handler has returned
    service_package = call.service.__module__.partition(".")[0]
    for frame, line in traceback.walk_tb(error.__traceback__):
        package = frame.f_globals.get("__name__", "").partition(".")[0]
        is_generated = frame.f_code.co_name.startswith("__rpc_")
        is_library = package != service_package and frame.f_code.co_filename.startswith(_LIBRARY_PATHS)
        if package != "orbit_lite" and not is_generated and not is_library:
            place = f"at {frame.f_code.co_filename}:{line}"
    return place

"""Fast path of a unary call: one coroutine from request to reply, for calls without any complication.

It sends the request at once or not at all, and looks at the reply once, when all of it should have arrived. In all
other cases a ClientCall takes over the stream as it is, so that the rules of a call are written only there.
"""

from __future__ import annotations

from time import monotonic
from typing import Any

from orbit_lite.errors import OrbitError, Status
from orbit_lite.fast import FAST
from orbit_lite.http2.errors import ErrorCode
from orbit_lite.rpc.client.call import Caller, ClientCall
from orbit_lite.rpc.client.target import UnaryMethod
from orbit_lite.rpc.context import current_deadline
from orbit_lite.rpc.deadline import Deadline
from orbit_lite.rpc.link.endings import forget_frames, undecodable
from orbit_lite.rpc.link.stream import Stream
from orbit_lite.rpc.method import Method
from orbit_lite.rpc.wire.headers import OK, Outcome, read_outcome, read_response
from orbit_lite.rpc.wire.metadata import NOTHING, Metadata

__all__ = ["reply_of"]


async def reply_of(
    channel: Caller, unary: UnaryMethod, request: object, timeout: float, metadata: Metadata = NOTHING
) -> Any:
    """Return the reply to `request`. timeout: seconds; the current deadline applies as well.

    Raises what ClientCall raises.
    """
    target, method = channel.target, unary.method
    now = monotonic()
    at = now + timeout
    outer = current_deadline()
    if outer is not None and outer.at < at:
        at = outer.at
    if not FAST or target.interceptors or at <= now:
        return await _the_long_way(channel, method, request, at, metadata)
    try:
        framed = unary.frame(request)
        stream = channel.open_at_once(target.request_headers(method.path, at - now, metadata), framed)
    except OrbitError:  # the ClientCall raises it again, with the details of the call
        stream = None
    if stream is None:
        return await _the_long_way(channel, method, request, at, metadata)
    stream.expire_at(at)
    try:
        if not stream.receive_ended:
            await stream.change()
        message = _whole_reply(stream, target.max_reply_size)
    except BaseException:  # the task was cancelled
        channel.call_ended(None, stream)
        stream.reset(ErrorCode.CANCEL)
        stream.release()
        raise
    if message is None:
        stream.expires = None
        call: ClientCall[object, object] = ClientCall(channel, method, metadata, Deadline(at))
        call.take_over(stream, framed)
        del framed  # the call holds it, and drops it when an answer arrives
        async with call:
            return await call.recv_message()
    stream.release()
    try:
        reply = unary.decode(message)
    except OrbitError as error:
        channel.call_ended(Status.INTERNAL, stream)
        del framed, message  # otherwise the error's traceback would keep them alive
        forget_frames(error)
        raise undecodable(error).at(peer=target.url, method=method.path) from error
    channel.call_ended(OK, stream)
    return reply


def _whole_reply(stream: Stream, max_size: int) -> bytes | None:
    """Return the reply if the call ended with OK in the usual way, else None; then everything stays in place."""
    head, tail = stream.head, stream.tail
    if head is None or tail is None or not stream.receive_ended:
        return None
    # Repeated header blocks keep the result of reading them.
    outcome = tail.memo if type(tail.memo) is Outcome else read_outcome(tail)
    if outcome.status is not OK:
        return None
    if type(head.memo) is not Metadata:
        try:
            read_response(head)
        except OrbitError:
            return None
    return stream.take_whole(max_size)


async def _the_long_way(channel: Caller, method: Method, request: object, at: float, metadata: Metadata) -> object:
    call: ClientCall[object, object] = ClientCall(channel, method, metadata, Deadline(at))
    async with call:
        await call.send_message(request, end=True)
        return await call.recv_message()

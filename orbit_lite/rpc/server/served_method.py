"""What all calls of one method on one server share: its codecs, its size limits, its statistics and its threads."""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable
from typing import Any

from orbit_lite.rpc.log_limit import LogLimit
from orbit_lite.rpc.method import Method
from orbit_lite.rpc.rpc_config import LARGEST_MESSAGE
from orbit_lite.rpc.server.threads.call_jobs import Threads
from orbit_lite.rpc.wire.framing import RESULT_PATHS, Framed, framer
from orbit_lite.rpc.wire.serialization import encoder
from orbit_lite.rpc.wire.sub_messages import limited_decoder
from orbit_lite.telemetry.metrics import BATCH, Histogram, MethodStats


def _measured(read: Callable[[bytes], Any], sizes: Histogram) -> Callable[[bytes], Any]:
    """Wrap the decoder `read`, so that it records the size of each message in `sizes`."""
    record = sizes.new.append

    def measure(data: bytes) -> Any:
        record(len(data))
        return read(data)

    return measure


class ServedMethod:
    """A method with the functions that decode its requests and encode its replies.

    Create it on the method's first call: creating the codecs of all methods would delay the server's start.

    Args:
        max_size: the largest request, in bytes.
        max_send_size: the largest reply, except for the results of actors. None means `max_size`.
        encodings: those in which replies may be compressed, the best first.
        stats: counts the method's calls, and measures its messages. None keeps no statistics.
        threads: where `in_thread` runs the method. None takes the threads that the whole process shares.
    """

    __slots__ = (
        "_failure_log",
        "decode",
        "frame",
        "max_send_size",
        "max_size",
        "method",
        "packers",
        "stats",
        "threads",
    )

    def __init__(
        self,
        method: Method,
        max_size: int,
        *,
        max_send_size: int | None = None,
        encodings: Iterable[str] = (),
        stats: MethodStats | None = None,
        threads: Threads | None = None,
    ) -> None:
        self.method = method
        self.stats = stats
        self.threads = threads
        self._failure_log = LogLimit(lines=10)  # for the errors that its handler lets pass
        self.max_size = max_size
        self.max_send_size = max_send_size or max_size
        self.decode: Callable[[bytes], Any] = limited_decoder(method.request_type, max_size)
        write, record = encoder(method.reply_type), None
        if stats is not None:
            self.decode = _measured(self.decode, stats.requests)
            record = stats.replies.new.append
        largest = LARGEST_MESSAGE if method.path in RESULT_PATHS else self.max_send_size
        #: Encodes a reply and adds its prefix.
        self.frame: Callable[[object], Framed] = framer(write, largest, record=record)
        #: The same for callers that accept compressed messages, by encoding.
        self.packers = {encoding: framer(write, largest, packed=encoding, record=record) for encoding in encodings}

    def encoding_for(self, accepted: Container[str]) -> str:
        """Return the best encoding of `packers` that a caller accepts, or "" if there is none."""
        for encoding in self.packers:
            if encoding in accepted:
                return encoding
        return ""

    def sort_in(self) -> None:
        """Add the recently recorded message sizes to the method's histograms, if enough of them have piled up.

        Recording a size only appends it to a list. A streaming call uses this method now and then to keep that list
        short.
        """
        if self.stats is not None and len(self.stats.requests.new) + len(self.stats.replies.new) >= BATCH:
            self.stats.sort_in()

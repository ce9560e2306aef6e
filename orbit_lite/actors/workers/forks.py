"""Carries the messages of a worker's forked children, such as those of a process pool, to the node.

A child must not hold the worker's own pipe, or the node would miss the worker's crash. So all children share a second
pipe, and a thread of the worker forwards what they write. A message is sent in pieces that the system never mixes.
"""

from __future__ import annotations

import os
import struct
import threading
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from orbit_lite._base.system.forks import keep_private
from orbit_lite.actors.workers.messages import Kind, receive, send

#: The ids of a piece's process and thread.
_SENDER: Final = struct.Struct("!QQ")
#: With its heads, a piece stays within the 512 bytes that each POSIX system writes at once.
_PIECE_BYTES: Final = 480


class ForkRelay:
    """Forwards the messages of a worker's forked children to the node, for as long as the worker runs.

    Args:
        tell: sends a message to the node.
    """

    def __init__(self, tell: Callable[[Kind, bytes], None]) -> None:
        self._tell = tell
        reader, writer = os.pipe()
        self._reader = os.fdopen(keep_private(reader), "rb", closefd=False)
        self._writer = os.fdopen(writer, "wb", buffering=0, closefd=False)
        self._flushed = threading.Semaphore(0)
        threading.Thread(target=self._pass_on, name="messages of forks", daemon=True).start()

    def send(self, kind: Kind, value: bytes) -> None:
        """In a forked child, send a message to the node. Raises OSError."""
        sender = _SENDER.pack(os.getpid(), threading.get_ident())
        for start in range(0, len(value), _PIECE_BYTES):
            send(self._writer, Kind.PIECE, sender + value[start : start + _PIECE_BYTES])
        send(self._writer, kind, sender)

    def flush(self) -> None:
        """In the worker, wait until the node has been sent all messages so far."""
        self.send(Kind.FLUSH, b"")
        self._flushed.acquire()

    def _pass_on(self) -> None:
        pieces: defaultdict[bytes, list[bytes]] = defaultdict(list)
        with suppress(EOFError, OSError):  # the node has ended
            while True:
                kind, data = receive(self._reader)
                sender = data[: _SENDER.size]
                if kind == Kind.PIECE:
                    pieces[sender].append(data[_SENDER.size :])
                elif kind == Kind.FLUSH:
                    self._flushed.release()
                else:
                    self._tell(Kind(kind), b"".join(pieces.pop(sender, ())))

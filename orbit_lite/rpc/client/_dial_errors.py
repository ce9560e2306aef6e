"""The errors of a channel's failed dial. Each is a ConnectError, and has the class that grpclib raises in its place.

So the `except` clauses of a program for grpclib go on matching. None is a TimeoutError, which callers take for the end
of their deadline. The classes are not made on demand, and this file keeps its path, because pickles name them.
"""

from __future__ import annotations

import errno
import socket
from typing import Any, NamedTuple

import grpclib.const  # noqa: F401  # first, as in betterproto, or two importing threads can deadlock
from grpclib.exceptions import StreamTerminatedError

from orbit_lite._base.runtime.host import HAS_SSL, ssl
from orbit_lite.errors import ConnectError
from orbit_lite.rpc.link.endings import ConnectionEnded

#: The attributes in which an OSError or an SSLError describes its cause.
_FACTS = ("errno", "strerror", "library", "reason", "verify_code", "verify_message")


class _DialFailed(ConnectError, OSError):
    """A dial has failed. The subclasses tell why."""


class _DialRefused(_DialFailed, ConnectionRefusedError):
    """Nothing listens at the address."""


class _DialReset(_DialFailed, ConnectionResetError):
    """The peer has closed the connection in the TLS handshake."""


class _DialMissed(_DialFailed, FileNotFoundError):
    """The Unix socket does not exist."""


class _DialMisled(_DialFailed, NotADirectoryError):
    """The path of the Unix socket leads through a file."""


class _DialForbidden(_DialFailed, PermissionError):
    """The system does not let this process connect."""


class _DialUnresolved(_DialFailed, socket.gaierror):
    """The host name has no address."""


class _DialEnded(_DialFailed, StreamTerminatedError):
    """The connection has ended before the peer spoke HTTP/2. grpclib has sent its call by then."""


#: The class of the error, by the class of the dial's cause.
_KINDS: dict[type, type[_DialFailed]] = {
    object: _DialFailed,
    ConnectionRefusedError: _DialRefused,
    ConnectionResetError: _DialReset,
    FileNotFoundError: _DialMissed,
    NotADirectoryError: _DialMisled,
    PermissionError: _DialForbidden,
    socket.gaierror: _DialUnresolved,
    ConnectionEnded: _DialEnded,
}

if HAS_SSL:

    class _DialInsecure(_DialFailed, ssl.SSLError):
        """The TLS handshake has failed."""

    class _DialUntrusted(_DialInsecure, ssl.SSLCertVerificationError):
        """The server's certificate is not trusted, or has another name."""

    _KINDS |= {ssl.SSLError: _DialInsecure, ssl.SSLCertVerificationError: _DialUntrusted}

for _kind in _KINDS.values():
    _kind.__name__ = ConnectError.__name__  # for logs, and for programs that compare it


class DialFailure(NamedTuple):
    """What a channel remembers of a failed dial. The exception itself would keep the dial's frames alive.

    Attributes:
        kind: the class of the errors that calls get.
        facts: the attributes of those errors, such as `errno`.
    """

    kind: type[_DialFailed] = _DialFailed
    facts: tuple[tuple[str, Any], ...] = ()

    @classmethod
    def caused_by(cls, cause: BaseException | None) -> DialFailure:
        """Describe a dial that has failed with a ConnectError whose `__cause__` is `cause`."""
        kind = next(_KINDS[base] for base in type(cause).__mro__ if base in _KINDS)
        facts = {name: getattr(cause, name) for name in _FACTS if isinstance(cause, OSError) and hasattr(cause, name)}
        if kind is _DialRefused:
            facts["errno"] = errno.ECONNREFUSED  # Windows has another number
        return cls(kind, tuple(facts.items()))

    def error(self, message: str, peer: str) -> ConnectError:
        """Return a new error for one call."""
        error = self.kind(message, peer=peer)
        for name, value in self.facts:
            setattr(error, name, value)
        return error

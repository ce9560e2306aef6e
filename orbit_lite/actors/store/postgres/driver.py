"""A session with one server, on pg8000. No other module knows that driver.

**The session keeps no settings.** Behind a pooler each transaction may run in another session of the server, which
others use too; and a reload of the server's configuration changes a session at any time. So each statement is a
transaction that first makes its own settings. Both travel together, in one round trip. Its answer also identifies the
server, because a new one may have lost changes.
"""

from __future__ import annotations

import hashlib
import logging
import secrets
import socket
import ssl
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

from pg8000 import converters, core, native

from orbit_lite.actors.store.postgres.address import Address
from orbit_lite.actors.store.postgres.login import Login, Refused, raw

_log = logging.getLogger("orbit_lite.records")

_MOST_PREPARED: Final = 64
_TLS_REQUEST: Final = (8).to_bytes(4) + (80877103).to_bytes(4)
_CANCEL_CODE: Final = (80877102).to_bytes(4)
#: Each server gets the settings that it knows.
_SETTINGS: Final = {
    # A commit waits for the disk and for synchronous standbys. Only a warning reports that this wait was cancelled.
    "synchronous_commit": "CASE current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply'"
    " ELSE 'on' END",
    "client_min_messages": "'warning'",
    # How values are written.
    "bytea_output": "'hex'",
    "array_nulls": "'on'",
    "standard_conforming_strings": "'on'",
    # A plan is made once, perhaps for empty tables, and must suit full ones.
    "plan_cache_mode": "'force_generic_plan'",
    **dict.fromkeys(("jit", "enable_seqscan", "enable_hashjoin", "enable_mergejoin", "enable_bitmapscan"), "'off'"),
    # Lets CockroachDB change different rows of a table in several parts of a statement.
    "enable_multiple_modifications_of_table": "'on'",
}
_ASKED: Final = (*_SETTINGS, "statement_timeout", "fsync", "transaction_read_only", "default_transaction_isolation")
_SURVEY: Final = f"SELECT name, setting FROM pg_settings WHERE name IN {_ASKED} UNION ALL SELECT 'version', version()"
#: As for pg_dump: no limit of the server ends a slow export, and a policy that would hide rows is an error.
_SNAPSHOT: Final = """
BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY;
SELECT set_config(name, '0', true) FROM pg_settings
WHERE name IN ('idle_in_transaction_session_timeout', 'transaction_timeout', 'lock_timeout', 'row_security')
"""
_START: Final = "concat(extract(epoch FROM pg_postmaster_start_time()), pg_is_in_recovery())"
_BACKEND: Final = "SELECT pg_backend_pid(), extract(epoch FROM clock_timestamp())::TEXT"
#: Returns a row while the backend exists. Its pid alone could be that of a later session.
_TERMINATE: Final = """
SELECT pg_terminate_backend(pid) FROM pg_stat_activity
WHERE pid = :pid AND pid <> pg_backend_pid() AND extract(epoch FROM backend_start) <= :seen::NUMERIC
AND usename = session_user AND application_name = current_setting('application_name')
"""


class Server(NamedTuple):
    """Identifies the server that ran a statement.

    Attributes:
        start: A text that changes with each restart, failover or promotion.
        fsync: The server's setting `fsync`; empty if it has no such setting.
    """

    start: str
    fsync: str


class Backend(NamedTuple):
    """Identifies the PostgreSQL server process that serves one session.

    Attributes:
        server: A text that identifies the server. It changes with each restart, failover or promotion.
        seen: A time at which the process was running, by the server's clock.
    """

    server: str
    pid: int
    seen: str


def start_tls(
    sock: socket.socket, context: Callable[[], ssl.SSLContext], host: str, *, is_direct: bool
) -> ssl.SSLSocket | None:
    """Negotiate TLS with a PostgreSQL server, and return the wrapped socket, or None if the server has no TLS.

    `context` is called only if the server has TLS. Raises its errors, OSError or Refused.
    """
    if not is_direct:
        sock.sendall(_TLS_REQUEST)
        answer = sock.recv(1)
        if answer == b"N":
            return None
        if answer in (b"", b"E"):
            raise ConnectionError("it does not take connections now")
        if answer != b"S":
            raise Refused("this is not the port of a PostgreSQL server")
    return context().wrap_socket(sock, server_hostname=host)


def server_error(error: Exception) -> tuple[str, str] | None:
    """Return SQLSTATE and message of an error that the server has sent; None for any other."""
    if isinstance(error, native.DatabaseError) and isinstance(told := error.args[0], dict):
        return told.get("C", ""), told.get("M", "")
    return None


class _Statement:
    """A SQL statement whose parameters are written with a colon, as in `:limit`.

    Attributes:
        is_prepared: Whether the server has it as a prepared statement, as far as the client knows. The prepared
            statement's name is the attribute `name`.
    """

    def __init__(self, text: str) -> None:
        sql, self.order = native.to_statement(text)
        self.sql: bytes = sql.encode()
        # A pooler may give us a session in which another client has used the name. So it always means the same.
        self.name = b"orbit_" + hashlib.sha256(self.sql).hexdigest()[:32].encode()
        self.is_prepared = False


class Driver(native.Connection):  # type: ignore[misc]  # it has no types
    """A PostgreSQL session over a connected socket, on which TLS is already set up if it is to be used.

    The constructor logs in. Call `survey` next, and `close` at the end. The methods raise Refused, or anything that
    pg8000 raises.
    """

    _sock: Any = None

    def __init__(self, sock: socket.socket, address: Address, password: bytes) -> None:
        certificate = sock.getpeercert(binary_form=True) if isinstance(sock, ssl.SSLSocket) else None
        self._login = Login(address, password, certificate, secrets.token_urlsafe().encode())
        self._opening: list[_Statement] = []
        self._statements: dict[str, _Statement] = {}  # the least recently used first
        self._keeps_prepared = True
        #: Whether a statement was sent, and the server has not finished it.
        self.is_busy = False
        try:
            super().__init__(
                raw(address.user),
                database=raw(address.dbname) or None,
                application_name=raw(address.application_name),
                startup_params={"client_encoding": "UTF8", "options": raw(address.options) or None},
                sock=sock,
                ssl_context=False,
            )
            if not self._login.is_done:
                raise Refused("it has skipped the login")
        except BaseException:
            self.close()  # the driver does not close itself if its first write fails
            raise

    def handle_AUTHENTICATION_REQUEST(self, data: bytes, _: object) -> None:  # noqa: N802  # pg8000 calls it
        if answer := self._login.answer(data):
            self._send(_message(b"p", answer))

    def survey(self, statement_timeout: float) -> bool:
        """Ask the server for its settings, choose ours to suit it, and return whether the server accepts writes.

        Args:
            statement_timeout: Seconds after which the server is to cancel a statement.
        """
        context = core.Context(_SURVEY)
        self._exchange(_message(b"Q", _SURVEY.encode(), b"\0"), context)
        known = dict(context.rows)
        wanted, start = {**_SETTINGS, "statement_timeout": f"'{int(statement_timeout * 1000)}'"}, _START
        if "CockroachDB" in known["version"]:
            del wanted["plan_cache_mode"]  # its generic plans use no index for a set of keys
            start = "''"
        settings = ", ".join(f"set_config('{name}', {value}, true)" for name, value in wanted.items() if name in known)
        fsync = "current_setting('fsync')" if "fsync" in known else "''"
        self._opening = [_Statement(f"SELECT {start}, {fsync}, concat({settings})")]
        if known.get("default_transaction_isolation") != "read committed":  # other levels only cause more conflicts
            self._opening.insert(0, _Statement("SET transaction_isolation = 'read committed'"))
        return bool(known["transaction_read_only"] == "off")

    def backend(self) -> Backend | None:
        """Return the server process of this session. Return None behind a connection pooler, whose pid is made up."""
        server, [(pid, seen)] = self.transact(_BACKEND, {})
        is_own = server.start and pid == int.from_bytes((self._backend_key_data or b"")[:4])
        return Backend(server.start, pid, seen) if is_own else None

    def terminate(self, backend: Backend) -> bool:
        """Ask the server to end the earlier session `backend`, and return whether that session still existed.

        A session that this database user is not permitted to see counts as ended.
        """
        try:
            return bool(self.transact(_TERMINATE, {"pid": backend.pid, "seen": backend.seen})[1])
        except native.DatabaseError:
            return False

    @property
    def cancel_request(self) -> bytes:
        """PostgreSQL's CancelRequest message, which cancels this session's running statement.

        Send it over a new socket, without logging in.
        """
        return _message(b"", _CANCEL_CODE, self._backend_key_data or bytes(8))

    def begin_snapshot(self) -> None:
        """Let all later statements be part of one read-only transaction with repeatable reads."""
        self._exchange(_message(b"Q", _SNAPSHOT.encode(), b"\0"), core.Context(_SNAPSHOT))
        self._opening = self._opening[-1:]

    def transact(self, text: str, values: Mapping[str, object]) -> tuple[Server, list[Any]]:
        """Run a SQL statement in a transaction of its own. Return the identity of the server, and the statement's rows.

        Args:
            text: The statement. Other statements may precede it if they have no parameters and return no rows. Each of
                those must end with a semicolon and a newline.
            values: The values of its parameters. Lists and tuples are sent as arrays.
        """
        try:
            return self._transact(text, values)
        except native.DatabaseError as error:
            if not self._keeps_prepared or error.args[0].get("C") != "26000":  # no such prepared statement
                raise
        _log.info("the pooler loses prepared statements, so each statement is planned anew: that is slower")
        self._keeps_prepared = False
        return self._transact(text, values)

    def _transact(self, text: str, values: Mapping[str, object]) -> tuple[Server, list[Any]]:
        messages = []
        *earlier, text = text.split(";\n")
        statement = self._statements.pop(text) if text in self._statements else _Statement(text)
        self._statements[text] = statement
        if len(self._statements) > _MOST_PREPARED:
            messages.append(_close(self._statements.pop(next(iter(self._statements))).name))
        for opening in (*self._opening, *map(_Statement, earlier)):
            messages += self._bind(opening, {}), _EXECUTE
        messages += self._bind(statement, values), _DESCRIBE, _EXECUTE, _SYNC
        context = core.Context(text, columns=(), input_funcs=(str, str))  # for the first row, which is the opening's
        self._exchange(b"".join(messages), context)
        for one in (*self._opening, statement):
            one.is_prepared = self._keeps_prepared
        while self.notices:
            if self.notices.pop().get(b"R") == b"SyncRepWaitForLSN":  # the server reports success all the same
                raise native.InterfaceError("the wait for its synchronous standby was cancelled")
        return Server(*context.rows[0]), context.rows[1:]

    def _bind(self, statement: _Statement, values: Mapping[str, object]) -> bytes:
        """Return PostgreSQL's Bind message, which supplies the values of a statement's parameters.

        If the server does not have the statement prepared, the messages that prepare it come first.
        """
        name, prepare = statement.name if self._keeps_prepared else b"", b""
        if not (name and statement.is_prepared):
            prepare = (name and _close(name)) + _message(b"P", name, b"\0", statement.sql, b"\0\0\0")
        encoded = [self._encode(value) for value in statement.order(values)]
        return prepare + _message(b"B", b"\0", name, b"\0\0\0", len(encoded).to_bytes(2), *encoded, b"\0\0")

    def _encode(self, value: object) -> bytes:
        text = _array(value) if isinstance(value, list | tuple) else converters.make_param(self.py_types, value)
        if text is None:
            return b"\xff\xff\xff\xff"
        data: bytes = text.encode(self._client_encoding)
        return len(data).to_bytes(4) + data

    def _exchange(self, messages: bytes, context: Any) -> None:
        self.is_busy = True
        self._send(messages)
        try:
            self.handle_messages(context)
        except native.DatabaseError:
            self.is_busy = False
            raise
        except native.InterfaceError as error:
            if context.error is None:
                raise
            raise context.error from error  # the server said why it closes the connection
        self.is_busy = False

    def _send(self, messages: bytes) -> None:
        self._sock.write(messages)
        self._sock.flush()

    def close(self) -> None:
        """Close the PostgreSQL session, and also the file object that wraps its socket.

        The file object is closed explicitly for PyPy. There, each failed login would otherwise keep a descriptor open
        until the next garbage collection.
        """
        if (file := self._sock) is None:
            return
        # The connection may have broken. PyPy's `ssl` reports a write to a socket that is shut down as RuntimeError.
        with suppress(native.Error, OSError, RuntimeError):
            super().close()
        with suppress(OSError, RuntimeError):
            file.close()


def _message(kind: bytes, *parts: bytes) -> bytes:
    """Return a message of the protocol; see "Message Formats" in PostgreSQL's manual."""
    return b"".join((kind, (4 + sum(map(len, parts))).to_bytes(4), *parts))


def _close(name: bytes) -> bytes:
    """Return the message that drops a prepared statement, if it exists."""
    return _message(b"C", b"S", name, b"\0")


#: The first two name the unnamed portal. The last one commits. Without a message Flush, all answers come at once.
_DESCRIBE, _EXECUTE, _SYNC = _message(b"D", b"P\0"), _message(b"E", bytes(5)), _message(b"S")


def _array(values: Iterable[int | bytes | None]) -> str:
    """Return PostgreSQL's literal for an array. pg8000 would be slower: it inspects each character for quoting."""
    items = [
        '"\\\\x' + one.hex() + '"' if isinstance(one, bytes) else "NULL" if one is None else str(one) for one in values
    ]
    return "{" + ",".join(items) + "}"

"""One connection to the database, with the thread that waits for it. No other module knows the driver, pg8000.

Each statement is a transaction of its own. So a node that freezes or is cut off holds no lock for which others wait.
"""

from __future__ import annotations

import asyncio
import random
import socket
import ssl
import time
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any, Final, TypeAlias

from pg8000 import native

from orbit_lite.backoff import Backoff
from orbit_lite.errors import ConfigurationError, Executed, OrbitError, StateUnavailable
from orbit_lite.records.postgres.address import Address

__all__ = ["Conflict", "Connection", "Run"]

#: Runs SQL without parameters in the connection's thread, and returns the rows.
Run: TypeAlias = Callable[[str], list[Any]]

_CONNECT: Final = 5.0  # seconds
_REDIAL: Final = Backoff(0.05, longest=1.0, growth=2.0)
_MOST_PREPARED: Final = 64
#: SQLSTATEs of a lost race: serialization failure, deadlock, and a key or object that exists.
_CONFLICTS: Final = ("40001", "40P01", "23505", "42P06", "42P07", "42710")
#: The statement was rolled back: read-only server, refused statement, no lock. A timeout (57014) proves nothing:
#: CockroachDB reports it in place of any other result.
_ROLLED_BACK: Final = ("25", "42", "55P03")
#: Waiting does not help: wrong login, unknown database, missing privilege.
_MISCONFIGURED: Final = ("28", "3D", "42501")
#: A prepared statement is unknown, or exists already: the session is not this connection's own.
_POOLED: Final = ("26000", "42P05")
#: Each server gets the settings that it knows. A plan is made once, perhaps for empty tables, and must suit full ones.
#: The second to last lets CockroachDB change different rows of a table in several parts of a statement. That server's
#: generic plans use no index for a set of keys, so it keeps its own choice of plans.
_SETTINGS: Final = """
SELECT set_config(name, wanted, false) FROM pg_settings JOIN (VALUES
    ('statement_timeout', '{limit}'), ('idle_in_transaction_session_timeout', '{limit}'), ('bytea_output', 'hex'),
    ('default_transaction_isolation', 'read committed'), ('plan_cache_mode', 'force_generic_plan'), ('jit', 'off'),
    ('enable_seqscan', 'off'), ('enable_hashjoin', 'off'), ('enable_mergejoin', 'off'), ('enable_bitmapscan', 'off'),
    ('enable_multiple_modifications_of_table', 'on'), ('synchronous_commit', 'on')
) AS ours (name, wanted) USING (name) WHERE (name <> 'synchronous_commit' OR setting = 'off')
    AND (name <> 'plan_cache_mode' OR position('CockroachDB' IN version()) = 0)
"""


class Conflict(StateUnavailable):
    """A statement conflicted with another transaction, and had no effect."""


class _Driver(native.Connection):  # type: ignore[misc]  # it has no types
    _sock: Any = None

    def __init__(self, user: str, **options: object) -> None:
        try:
            super().__init__(user, **options)
        except BaseException:
            self.close()  # the driver does not close itself if its first write fails
            raise

    def check_replicated(self) -> None:
        """Raise if the server has stopped waiting for its standby. It reports success then, with a warning."""
        while self.notices:
            if self.notices.pop().get(b"R") == b"SyncRepWaitForLSN":
                raise native.InterfaceError("the wait for its synchronous standby was cancelled")

    def close(self) -> None:
        """Close the socket's file, too. Else PyPy keeps a descriptor of each failed login until it collects garbage."""
        if (file := self._sock) is None:
            return
        with suppress(native.Error, OSError):  # the connection has broken
            super().close()
        with suppress(OSError):
            file.close()


class Connection:
    """Connects when it is needed, and again after a failure. Call `close` at the end.

    Args:
        schema: replaces `$schema` in statements.
        check: runs first on each new connection; raises OrbitError if the database must not be used.
        timeout: seconds of silence after which the connection counts as broken.
    """

    def __init__(self, address: Address, schema: str, check: Callable[[Run], None], timeout: float) -> None:
        #: Why the last statement failed; None: it did not.
        self.failure: OrbitError | None = None
        self._address = address
        self._schema = f'"{schema}"'
        self._check = check
        self._timeout = timeout
        self._thread = ThreadPoolExecutor(1, "database")
        self._driver: Any = None
        self._socket: socket.socket | None = None
        self._prepared: dict[str, Any] = {}
        self._hosts = list(address.hosts)
        self._failures = 0
        self._next_dial = 0.0
        self._is_closed = False

    async def run(self, statement: str, /, **values: object) -> list[Any]:
        """Run a statement, and return its rows. Lists and tuples among the values are arrays.

        Raises Conflict; StateUnavailable, whose `executed` says whether it may have taken effect; ConfigurationError
        if the database refuses this node.
        """
        if self._is_closed:
            raise StateUnavailable("the node is shutting down")
        return await asyncio.get_running_loop().run_in_executor(self._thread, self._run, statement, values)

    def close(self) -> None:
        """Interrupt the running statement, without waiting for the server."""
        if self._is_closed:
            return
        self._is_closed = True
        if (sock := self._socket) is not None:
            with suppress(OSError):  # it is already broken
                sock.shutdown(socket.SHUT_RDWR)
        self._thread.submit(self._disconnect)
        self._thread.shutdown(wait=False)

    # ------------------------------------------------------------ in the thread

    def _run(self, statement: str, values: Mapping[str, object]) -> list[Any]:
        texts = {name: _array(value) if isinstance(value, list | tuple) else value for name, value in values.items()}
        if self._driver is None:
            self._connect()
        try:
            rows = self._prepare(statement).run(**texts)
            self._driver.check_replicated()
        except Exception as error:  # on a broken stream, the driver may raise anything
            problem = self._translate(error)
            if not isinstance(problem, Conflict):
                self._fail(problem)
            raise problem from error
        self.failure, self._failures = None, 0
        return rows or []

    def _prepare(self, statement: str) -> Any:
        prepared = self._prepared.pop(statement, None)
        if prepared is None:
            if len(self._prepared) >= _MOST_PREPARED:
                self._prepared.pop(next(iter(self._prepared))).close()
            prepared = self._driver.prepare(statement.replace("$schema", self._schema))
        self._prepared[statement] = prepared
        return prepared

    def _connect(self) -> None:
        """Connect to the first host that accepts writes."""
        if self.failure is not None and (self._is_closed or time.monotonic() < self._next_dial):
            raise type(self.failure)(self.failure.message)
        problems: list[OrbitError] = []
        for _ in range(len(self._hosts)):
            try:
                self._dial(*self._hosts[0])
                self._run_text(_SETTINGS.format(limit=int(self._timeout * 800)))  # the server gives up first
                if self._run_text("SHOW transaction_read_only") != [["off"]]:
                    raise StateUnavailable(f"the database at {self._address} is read-only")
                self._check(self._run_text)
                return
            except Exception as error:  # noqa: BLE001  # as in `_run`; one of them is raised
                problem = error if isinstance(error, OrbitError) else self._translate(error)
                problem.executed = Executed.NO
                self._fail(problem)
                problems.append(problem)
        self.failure = next((one for one in problems if isinstance(one, ConfigurationError)), problems[0])
        raise self.failure

    def _dial(self, host: str, port: int) -> None:
        address, is_local = self._address, host.startswith("/")
        try:
            password, tls = address.read_password(), False if is_local else address.tls()
        except OSError as error:
            raise ConfigurationError(f"state: cannot read the password or the certificates: {error}") from error
        if is_local:
            sock = self._socket = socket.socket(socket.AF_UNIX)
            sock.settimeout(_CONNECT)
            sock.connect(f"{host}/.s.PGSQL.{port}")
        else:
            sock = self._socket = socket.create_connection((host, port), _CONNECT)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self._is_closed:
            raise StateUnavailable("the node is shutting down")
        sock.settimeout(self._timeout)
        theirs = sock.dup()  # TLS takes a socket over, and `close` needs one
        try:
            self._driver = _Driver(
                address.user,
                host=host,
                database=address.dbname or None,
                password=password or "-",  # without any, the driver fails before the server can say what is wrong
                ssl_context=tls,
                application_name="orbit-lite",
                startup_params={"options": address.options} if address.options else None,
                sock=theirs,
            )
        except BaseException:
            theirs.close()
            raise

    def _run_text(self, text: str) -> list[Any]:
        try:
            return self._driver.run(text.replace("$schema", self._schema)) or []
        except native.DatabaseError as error:
            raise self._translate(error) from error

    def _translate(self, error: Exception) -> OrbitError:
        cause = error.__cause__ or error
        code, text = "", str(cause) or type(cause).__name__
        if isinstance(error, native.DatabaseError) and isinstance(told := error.args[0], dict):
            code = told.get("C", "")
            text = f"{told.get('M')} (SQLSTATE {code})"
        message = f"the database at {self._address}: {text}"
        if code in _CONFLICTS:
            return Conflict(message)
        if code in _POOLED:
            advice = "connect directly, or put the pooler in session mode (PgBouncer: pool_mode = session)"
            return ConfigurationError(f"{message}: {advice}", executed=Executed.NO)
        if code.startswith(_MISCONFIGURED) or isinstance(error, ssl.SSLCertVerificationError):
            return ConfigurationError(message, executed=Executed.NO)
        return StateUnavailable(message, executed=Executed.NO if code.startswith(_ROLLED_BACK) else Executed.MAYBE)

    def _fail(self, problem: OrbitError) -> None:
        self._disconnect()
        self.failure = problem
        self._hosts.append(self._hosts.pop(0))
        if self._failures:
            self._next_dial = time.monotonic() + _REDIAL.after(self._failures, random.random())
        self._failures += 1

    def _disconnect(self) -> None:
        driver, sock, self._driver, self._socket = self._driver, self._socket, None, None
        self._prepared.clear()
        if sock is not None:
            with sock, suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)  # else the driver's goodbye message could wait for a frozen server
        if driver is not None:
            driver.close()


def _array(values: Iterable[int | bytes | None]) -> str:
    """Return the text of an array. The driver would look at each character to find what needs quotes."""
    items = [
        '"\\\\x' + one.hex() + '"' if isinstance(one, bytes) else "NULL" if one is None else str(one) for one in values
    ]
    return "{" + ",".join(items) + "}"

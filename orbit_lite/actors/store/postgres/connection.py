"""One connection to the database, with the thread that waits for it.

Each statement is a transaction of its own. So a node that freezes or is cut off holds no lock for which others wait.

**The server, too, sees only one session for it.** A closed socket does not end a session that waits for a synchronous
standby, nor a session whose network has failed. So a running statement is cancelled before its socket is closed. And a
new session first ends the previous session, and runs nothing while that still exists.
"""

from __future__ import annotations

import asyncio
import math
import random
import re
import socket
import ssl
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from functools import cache, partial
from typing import Any, Final, TypeAlias

from orbit_lite._base.backoff import Backoff
from orbit_lite._base.system import need_posix, unix_family
from orbit_lite._base.text import is_loopback
from orbit_lite.actors.store.postgres.address import Address
from orbit_lite.actors.store.postgres.credentials import read_password, tls_context, with_default_files
from orbit_lite.actors.store.postgres.driver import Backend, Driver, Server, server_error, start_tls
from orbit_lite.actors.store.postgres.login import Refused
from orbit_lite.errors import ConfigurationError, Executed, OrbitError, StateUnavailable

#: Runs SQL without parameters in the connection's thread, and returns the rows.
Run: TypeAlias = Callable[[str], list[Any]]

_CONNECT: Final = 5.0  # seconds
#: Seconds without an answer after which the database counts as having an outage.
_STALL: Final = 0.5
#: Seconds for each step of cancelling a statement, and for a session to end. A lease may be running out meanwhile.
_PARTING: Final = 0.5
#: How often to check within that time whether the previous session has ended.
_LOOKS: Final = 10
#: SQLSTATE of an unknown column: another node has upgraded the schema.
_OUTDATED: Final = "42703"
_REDIAL: Final = Backoff(0.05, longest=1.0, growth=2.0)
#: SQLSTATEs of a lost race: serialization failure, deadlock, and a key or object that exists.
_CONFLICTS: Final = ("40001", "40P01", "23505", "42P06", "42P07", "42710")
#: The statement was rolled back: read-only server, refused statement, no lock. A timeout (57014) proves nothing:
#: CockroachDB reports it in place of any other result.
_ROLLED_BACK: Final = ("25", "42", "55P03")
#: Waiting does not help: wrong login, unknown database, missing privilege.
_MISCONFIGURED: Final = ("28", "3D", "42501")
#: A text has a character that the database's encoding lacks, or a NUL. Only names are sent as text.
_UNFIT_TEXT: Final = ("22P05", "22021")
#: Waiting does not help either if a login fails with these: an unsupported feature, or a wrong setting in `options`.
_WRONG_OPTIONS: Final = ("0A", "22", "42", "55P02")
#: Poolers have one SQLSTATE for all their errors. So only the text tells a refused login from a server that is down.
_POOLERS: Final = ("08P01", "XX000")
_POOLER_REFUSES: Final = re.compile(
    r"(?i)auth(entication)? failed|wrong password|password too long|no such (database|user)|does not exist"
    r"|user not found|SSL required|unsupported (options )?startup parameter|login rejected|not allowed$"
    r"|no authentication method|no pg_hba.conf entry|bouncer config error"
)
#: With TLS 1.3, a server refuses a client's certificate after the handshake, and its reset may overtake its alert.
_TLS_FAILURES: Final = (ssl.SSLError, ConnectionResetError)
#: OpenSSL's reasons for a handshake that will fail again: the server refuses our certificate, or the versions differ.
_TLS_REFUSED: Final = re.compile(r"CERTIFICATE|UNKNOWN_CA|PROTOCOL|HANDSHAKE_FAILURE|WRONG_VERSION")


class Conflict(StateUnavailable):
    """A statement conflicted with another transaction, and had no effect."""


@dataclass(eq=False, repr=False)
class Connection:
    """A database connection that connects when it is needed, and again after a failure. Call `close` at the end.

    Args:
        schema: The name that replaces `$schema` in statements.
        check: Runs first on each new connection. It raises OrbitError if the database must not be used.
        timeout: Seconds of silence after which the connection counts as broken.
        on_server: Called in the event loop after each statement, with the server that has run it.
        redial: The pauses between failed attempts to connect.
    """

    address: Address
    schema: str
    check: Callable[[Run], None]
    timeout: float
    on_server: Callable[[Server], None] = lambda _: None
    redial: Backoff = _REDIAL

    def __post_init__(self) -> None:
        #: Why the last statement failed; None: it did not.
        self.failure: OrbitError | None = None
        #: The `Server.start` of the last answer.
        self.server = ""
        self._schema = f'"{self.schema}"'
        self._thread = ThreadPoolExecutor(1, "database")
        self._driver: Driver | None = None
        self._socket: socket.socket | None = None
        self._start = ""  # of the server that has passed the check
        self._cancel: Callable[[], bool] = lambda: False  # cancels the statement; returns whether the server heard it
        self._backends: dict[str, Backend] = {}  # this connection's last session on each server
        self._hosts = list(range(len(self.address.hosts)))  # their positions, the next one to try first
        if self.address.load_balance_hosts == "random":
            random.shuffle(self._hosts)
        self._failures = 0
        self._next_dial = 0.0
        self._is_closed = False
        self._busy_since = math.inf  # the start of the running statement
        self._last_outage = -math.inf

    @property
    def last_outage(self) -> float:
        """The last `time.monotonic` at which the connection was failing, or a statement was stalled; -inf if never."""
        now = time.monotonic()
        if self.failure is not None or now - self._busy_since >= _STALL:
            return now
        return self._last_outage

    async def run(self, statement: str, /, **values: object) -> list[Any]:
        """Run a statement, and return its rows. Lists and tuples among the values are sent as arrays.

        Raises:
            Conflict: The statement lost a race with another transaction, and had no effect.
            StateUnavailable: It failed otherwise. The error's `executed` says whether it may have taken effect.
            ConfigurationError: The database refuses this node.
        """
        return await self._submit(statement, values, is_optional=False)

    async def attempt(self, statement: str, /, **values: object) -> list[Any]:
        """Run a statement that may fail harmlessly, and return its rows.

        It raises the same errors as `run`. But unlike in `run`, an error from the server does not make the connection
        count as failed.
        """
        return await self._submit(statement, values, is_optional=True)

    async def _submit(self, statement: str, values: Mapping[str, object], *, is_optional: bool) -> list[Any]:
        if self._is_closed:
            raise StateUnavailable("the node is shutting down")
        loop = asyncio.get_running_loop()
        server, rows = await loop.run_in_executor(self._thread, self._watch, statement, values, is_optional)
        self.server = server.start
        self.on_server(server)
        return rows

    def begin_snapshot(self) -> Callable[..., list[Any]]:
        """Begin a read-only transaction, and return a blocking function that runs SQL queries in it.

        All queries see the same state of the database. The transaction lasts until `close`. This method and the
        returned function raise the same errors as `run`.
        """
        driver = self._connect()
        try:
            driver.begin_snapshot()
        except Exception as error:
            raise self._translate(error) from error
        return partial(self._run_text, driver)

    def close(self) -> None:
        """Cancel the running statement and disconnect, without waiting for the server."""
        if self._is_closed:
            return
        self._is_closed = True
        if (driver := self._driver) is not None and driver.is_busy:
            threading.Thread(target=self._cancel_and_interrupt, name="database cancel").start()
        else:
            self._interrupt()
        self._thread.submit(self._disconnect)
        self._thread.shutdown(wait=False)

    def _cancel_and_interrupt(self) -> None:
        self._cancel()  # first, since a pooler forgets the statement of a client that has left
        self._interrupt()

    def _interrupt(self) -> None:
        if (sock := self._socket) is not None:
            with suppress(OSError):  # it is already broken
                sock.shutdown(socket.SHUT_RDWR)

    # ------------------------------------------------------------ in the thread

    def _watch(self, statement: str, values: Mapping[str, object], is_optional: bool) -> tuple[Server, list[Any]]:
        if self.failure is not None:
            self._busy_since = -math.inf  # the outage lasts until this statement is answered
        elif self._driver is not None:  # a first login may be slow
            self._busy_since = time.monotonic()
        try:
            return self._run(statement, values, is_optional)
        finally:
            self._last_outage = self.last_outage
            self._busy_since = math.inf

    def _run(self, statement: str, values: Mapping[str, object], is_optional: bool) -> tuple[Server, list[Any]]:
        if self._is_closed:
            raise StateUnavailable("the node is shutting down")
        driver = self._driver or self._connect()
        try:
            server, rows = driver.transact(statement.replace("$schema", self._schema), values)
        except Exception as error:  # on a broken stream, the driver may raise anything
            problem = self._translate(error)
            code, _ = server_error(error) or ("", "")
            if code == _OUTDATED and not is_optional:
                self._check_again(driver)
            elif not isinstance(problem, Conflict) and (driver.is_busy or not is_optional):
                self._fail(problem)
            raise problem from error
        if self._start not in ("", server.start):  # a pooler leads to another server now: check that one, too
            self._disconnect()
        else:
            self._start = server.start
        self.failure, self._failures = None, 0
        return server, rows

    def _check_again(self, driver: Driver) -> None:
        try:
            self.check(partial(self._run_text, driver))
        except OrbitError as error:
            self._fail(error)

    def _end_predecessor(self, driver: Driver) -> None:
        """After a reconnect, ask the server to terminate the session that this connection had before.

        Raises StateUnavailable if the old session still exists after a short wait.
        """
        if (backend := driver.backend()) is None:
            return
        earlier = self._backends.get(backend.server)
        for _ in range(_LOOKS):
            if earlier is None or not driver.terminate(earlier):
                self._backends[backend.server] = backend
                return
            time.sleep(_PARTING / _LOOKS)
        raise StateUnavailable(f"the database at {self.address} has not ended this node's last session yet")

    def _connect(self) -> Driver:
        """Try the database's hosts in turn, and return a session with the first suitable server.

        `address.writable` says whether a primary or a standby is suitable. A node needs a primary, because it writes.
        """
        if self.failure is not None and (self._is_closed or time.monotonic() < self._next_dial):
            raise type(self.failure)(self.failure.message)
        problems: list[OrbitError] = []
        for is_writable in [kind for kind in self.address.writable for _ in self._hosts]:
            try:
                driver = self._driver = self._log_in(self._hosts[0])
                if driver.survey(self.timeout * 0.8) != is_writable:  # the server gives up first
                    kind = "read-only" if is_writable else "no standby"
                    raise StateUnavailable(f"the database at {self.address} is {kind}")
                self._end_predecessor(driver)
                self.check(partial(self._run_text, driver))
                return driver
            except Exception as error:  # noqa: BLE001  # as in `_run`; one of them is raised
                problem = error if isinstance(error, OrbitError) else self._translate(error, is_login=True)
                problem.executed = Executed.NO
                self._fail(problem)
                problems.append(problem)
        self.failure = next((one for one in problems if isinstance(one, ConfigurationError)), problems[0])
        raise self.failure

    def _log_in(self, position: int) -> Driver:
        """Log in to the host at this position in the address.

        If `sslmode` allows connections with and without TLS, and the server refuses the preferred kind, try the other.
        """
        address = self.address
        if address.hosts[position][0].startswith("/") or address.sslmode == "disable":
            return self._dial(position, None)
        with_files = with_default_files(address)
        context = cache(partial(tls_context, with_files))
        insists = address.sslcert or address.sslrootcert or address.sslnegotiation == "direct"
        if insists or address.sslmode not in ("allow", "prefer"):
            context()  # a wrong file is an error even while the server is down
            return self._dial(position, context, needs_tls=True)
        first, second = (None, context) if address.sslmode == "allow" else (context, None)
        try:
            return self._dial(position, first)
        except Exception as error:
            # Where TLS fails because of a default file, libpq goes on in plain text. That must not cross a network.
            if first is not None and with_files != address and _is_tls_failure(error):
                if not _is_local(address, position):
                    raise
            elif not _refuses_transport(error):
                raise
            self._disconnect()
            try:
                return self._dial(position, second)
            except Exception as later:
                if _refuses_transport(later):
                    raise error from error.__cause__  # `_translate` reads the cause
                raise

    def _dial(self, position: int, context: Callable[[], ssl.SSLContext] | None, *, needs_tls: bool = False) -> Driver:
        address = self.address
        host, port = address.hosts[position]
        try:
            password = read_password(address, host, port)
        except (OSError, ValueError) as error:
            raise ConfigurationError(f"cannot read the password for the database: {error}") from error
        target, patience = (address.hostaddr and address.hostaddr[position]) or host, address.connect_timeout
        if target.startswith("/"):
            need_posix("this system has no Unix sockets: name the database's host")
            sock = self._socket = socket.socket(unix_family())
            sock.settimeout(patience or _CONNECT)
            sock.connect(f"{target}/.s.PGSQL.{port}")
        else:
            sock = self._socket = socket.create_connection((target, port), patience or _CONNECT)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self._is_closed:
            raise StateUnavailable("the node is shutting down")
        sock.settimeout(patience or self.timeout)
        peer = sock.getpeername()  # the host's name may have other addresses
        is_direct = address.sslnegotiation == "direct"
        with_tls = partial(start_tls, context=context, host=host, is_direct=is_direct) if context else None
        theirs = sock.dup()  # TLS takes a socket over, and `close` needs one
        try:
            secure = with_tls(theirs) if with_tls else None
            if needs_tls and secure is None:
                raise Refused("the server refuses SSL, and the URL or PGSSLMODE demands it")
            theirs = secure or theirs
            driver = Driver(theirs, address, password)
        except BaseException:
            theirs.close()
            raise
        theirs.settimeout(self.timeout)
        self._cancel = partial(_send_cancel, driver.cancel_request, sock.family, peer, with_tls if secure else None)
        return driver

    def _run_text(self, driver: Driver, text: str, /, **values: object) -> list[Any]:
        try:
            server, rows = driver.transact(text.replace("$schema", self._schema), values)
        except Exception as error:
            raise self._translate(error) from error
        self._start = server.start
        return rows

    def _translate(self, error: Exception, *, is_login: bool = False) -> OrbitError:
        cause = error.__cause__ or error
        code, text = server_error(error) or ("", str(cause) or type(cause).__name__)
        message = f"the database at {self.address}: {text}{code and f' (SQLSTATE {code})'}"
        if is_login and isinstance(cause, _TLS_FAILURES):
            message += _default_files_note(self.address)
        if code in _CONFLICTS:
            return Conflict(message)
        if code in _UNFIT_TEXT:
            advice = "choose a node_id in ASCII, or a database with the encoding UTF8"
            problem = f"{message}. It cannot hold the name of this node or of its directory: {advice}"
            return ConfigurationError(problem, executed=Executed.NO)
        if code.startswith(_MISCONFIGURED) or (is_login and _is_lasting(cause, code, text)):
            return ConfigurationError(message, executed=Executed.NO)
        return StateUnavailable(message, executed=Executed.NO if code.startswith(_ROLLED_BACK) else Executed.MAYBE)

    def _fail(self, problem: OrbitError) -> None:
        self.failure = problem
        self._disconnect()
        self._hosts.append(self._hosts.pop(0))
        if self._failures:
            self._next_dial = time.monotonic() + self.redial.after(self._failures, random.random())
        self._failures += 1

    def _disconnect(self) -> None:
        driver, sock, self._driver, self._socket = self._driver, self._socket, None, None
        self._start = ""
        if sock is not None:
            if driver is not None and (not driver.is_busy or self._cancel()):
                _await_end(sock)
            with sock, suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)  # else the driver's goodbye message could wait for a frozen server
        if driver is not None:
            driver.close()


def _send_cancel(
    request: bytes, family: int, peer: Any, with_tls: Callable[[socket.socket], socket.socket | None] | None
) -> bool:
    """Ask the server, over a new socket, to cancel a running statement. Return whether it has received the request."""
    with suppress(OSError, Refused), socket.socket(family) as plain:
        plain.settimeout(_PARTING)
        plain.connect(peer)
        if (sock := plain if with_tls is None else with_tls(plain)) is not None:
            with sock:
                sock.sendall(request)
                sock.recv(1)  # the server answers by hanging up
            return True
    return False


def _await_end(sock: socket.socket) -> None:
    """Hang up, and wait briefly for the server to do the same.

    Until the server hangs up, the session counts towards the server's limits on connections.
    """
    deadline = time.monotonic() + _PARTING
    with suppress(OSError):
        sock.settimeout(_PARTING)
        sock.shutdown(socket.SHUT_WR)
        while sock.recv(1 << 16) and time.monotonic() < deadline:
            pass


def _is_lasting(cause: BaseException, code: str, text: str) -> bool:
    """Return whether a login that failed like this will fail again, however long the node waits."""
    if code in _POOLERS:
        return _POOLER_REFUSES.search(text) is not None
    if isinstance(cause, ssl.SSLError):
        return _TLS_REFUSED.search(getattr(cause, "reason", None) or "") is not None
    return code.startswith(_WRONG_OPTIONS) or isinstance(cause, Refused | UnicodeError)  # an invalid host name


def _is_tls_failure(error: Exception) -> bool:
    """Return whether a login has failed in the TLS handshake, or while it read the files for that."""
    return isinstance(error, (ConfigurationError, *_TLS_FAILURES)) or isinstance(error.__cause__, _TLS_FAILURES)


def _is_local(address: Address, position: int) -> bool:
    """Return whether the host at this position in the address is this machine, by its name and by its `hostaddr`."""
    hostaddr = address.hostaddr[position] if address.hostaddr else ""
    return is_loopback(address.hosts[position][0]) and (not hostaddr or is_loopback(hostaddr))


def _default_files_note(address: Address) -> str:
    """Return a sentence that names the default files of libpq that are used with this address, or "" for none."""
    found = with_default_files(address)
    files = {found.sslrootcert, found.sslcrl, found.sslcert} - {address.sslrootcert, address.sslcrl, address.sslcert}
    if not files:
        return ""
    advice = "Name others by sslrootcert, sslcrl or sslcert, or send no certificate by sslcertmode=disable"
    return f". Like psql, the node uses {', '.join(sorted(files))}. {advice}"


def _refuses_transport(error: Exception) -> bool:
    """Return whether a failed login might succeed with TLS instead of without, or the other way round."""
    code, text = server_error(error) or ("", "")
    return code == "28000" or text == "SSL required" or isinstance(error, ssl.SSLError)  # 28000: by pg_hba.conf

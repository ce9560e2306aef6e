"""Show a failure to the user: one line, a hint if there is something to do, and an exit status."""

from __future__ import annotations

import errno
import sys
from dataclasses import dataclass, replace

import click

from orbit_lite.cli.output import json_text
from orbit_lite.errors import (
    AddressableNotFound,
    ClusterError,
    ConfigurationError,
    ConnectError,
    ConnectionLost,
    DrainingError,
    Executed,
    InternalError,
    InvocationFailed,
    IoError,
    LeaseExpired,
    NodeNotFound,
    OrbitError,
    OverloadedError,
    ParseError,
    SerializationError,
    Status,
    TimeoutError,
    escaped,
)

FAILED = 1
USED_WRONGLY = 2
INTERRUPTED = 130  # shells report this for a process that SIGINT ended,
TERMINATED = 143  # and this for SIGTERM

#: Hints for the user of a command. The catalogue of codes has those for all other errors. The first match applies.
_HINTS: tuple[tuple[type[OrbitError], str], ...] = (
    (ConnectError, "does a node listen there? `orbit-lite serve` starts one, --endpoint names another"),
    (AddressableNotFound, "`orbit-lite nodes` lists the actor types that each node hosts"),
    (DrainingError, "the node is shutting down; --endpoint names another"),
    (InternalError, "this is a defect of orbit-lite; please report it with the command that led to it"),
)
#: Replace those above in the commands that call any gRPC server.
_SERVER_HINTS: tuple[tuple[type[OrbitError], str], ...] = (
    (ConnectError, "does the server listen there? Start it, or correct the address"),
    (DrainingError, "the server is shutting down; try again, or call another server"),
)
#: For errors that may occur before or after the call ran.
_HINTS_IF_EXECUTED: tuple[tuple[type[OrbitError], str], ...] = (
    (ConnectionLost, "the server may have executed the call; `orbit-lite health` tells whether it is back"),
    (TimeoutError, "the server may have executed the call; --timeout allows it more time"),
    (OverloadedError, "the server may have executed the call; it has too much to do"),
)
_NOT_EXECUTED = "nothing was executed; try again"

#: Their messages say what is wrong, and the user sees what to correct.
_CLEAR = (SerializationError, ParseError, ConfigurationError, IoError)

#: System errors about paths. Their messages need no hint.
_WRONG_PATHS = {errno.ENOENT, errno.ENOTDIR, errno.EISDIR, errno.EACCES, errno.EPERM}

#: Methods that only nodes with Raft serve.
_RAFT_METHODS = "/orbit.lite.Raft"
_RAFT_HINT = (
    "a node needs raft.enabled; --endpoint names another server. A program with its own RaftConsensus serves "
    "`RaftAdminService(consensus)` for these commands, or calls its `status`, `transfer_leadership`, `add_node`, "
    "`promote`, `remove_node` or `take_snapshot`"
)
#: Methods that every node serves, and with which `status`, `nodes`, `doctor` and `top` begin.
_NODE_METHODS = (
    "/orbit.lite.NodeAdmin/GetStatus",
    "/orbit.lite.NodeAdmin/ListNodes",
    "/orbit.lite.Activity/GetOverview",
)
_NO_NODE_HINT = (
    "--endpoint names another server. Ask a member of your own Raft cluster by `orbit-lite raft status`, "
    "and any server by `orbit-lite health`"
)
#: Methods for saved data. Their plain ClusterErrors say what to do, and are not about a cluster's setup.
_DATA_METHODS = ("/orbit.lite.Data/", "/orbit.lite.Repair/", "/orbit.lite.Runs/", "/orbit.lite.NodeAdmin/ChangeCall")
#: For an actor that is not found: listings show the number 7 and the text "7" alike.
KEY_HINT = "a key that is no text needs --key-kind"


def _hint(error: OrbitError) -> str:
    """Return a hint that tells the user how to fix an error, or "" if there is none."""
    if isinstance(error, ConnectError) and is_tls_failure(error):
        return (
            "TLS failed: name the file of the server's CA in the variable SSL_CERT_FILE, or use http:// if it has no "
            "TLS. For a cluster, give its current file with --cluster-file"
        )
    if getattr(error, "leader", error) is None:
        command = "raft status" if (error.method or "").startswith(_RAFT_METHODS) else "health"
        return f"no node leads; `orbit-lite {command}` says why"
    if isinstance(error, ConfigurationError) and "there is no store" in error.message:
        return "--data-dir must be a node's server.data_dir, or the folder of a SqliteLogStore"
    if isinstance(cause := error.__cause__, OSError) and cause.errno in _WRONG_PATHS:
        return ""
    if isinstance(error, InvocationFailed):
        return "the log of the node has the traceback, under this reference" if "(reference " in error.message else ""
    for kind, text in _HINTS:
        if isinstance(error, kind):
            return text
    for kind, text in _HINTS_IF_EXECUTED:
        if isinstance(error, kind):
            return _NOT_EXECUTED if error.executed is Executed.NO else text
    if error.orb_code == ClusterError.orb_code and (error.method or "").startswith(_DATA_METHODS):
        return KEY_HINT if error.code is Status.NOT_FOUND and error.method != "/orbit.lite.Runs/ChangeQueue" else ""
    return "" if isinstance(error, _CLEAR) else _explained(error.orb_code)


def _explained(orb_code: str) -> str:
    """Return advice on how to fix the error with this code, and where to read more; "" for an unknown code."""
    from orbit_lite.cli.codes import CODES, without_links

    if (known := CODES.get(orb_code)) is None:
        return ""
    more = f"`orbit-lite explain {orb_code}` tells more"
    return f"{known.fix[0].lower()}{without_links(known.fix[1:])} {more}" if known.fix else more


def is_tls_failure(error: BaseException | None) -> bool:
    """Return whether TLS failed after the connection was made."""
    import ssl

    while error is not None:
        if isinstance(error, ssl.SSLError):
            return True
        error = error.__cause__
    return False


@dataclass(frozen=True, slots=True)
class Problem:
    """A command's failure as the user sees it: a message, a hint, and the exit status.

    Attributes:
        orb_code: the error's code, such as ORB-1101. It is empty for wrong usage.
        code: the name of the gRPC status. It is empty for wrong usage.
        executed: whether the failed call has run, as a value of `Executed`.
        details: the details of a server's status, as JSON data.
    """

    message: str
    hint: str = ""
    orb_code: str = ""
    code: str = ""
    executed: str = ""
    exit_status: int = FAILED
    details: tuple[object, ...] = ()

    @classmethod
    def of(cls, error: OrbitError, *, hint: str | None = None) -> Problem:
        """Convert an error of the library to the `Problem` that the user is shown.

        Args:
            hint: replaces the usual hint for this kind of error.
        """
        message = str(error)
        if error.code is Status.UNIMPLEMENTED and (error.method or "").startswith(_RAFT_METHODS):
            message = f"the server does not offer this operation on Raft (peer {error.peer})"
            hint = _RAFT_HINT
        elif error.code is Status.UNIMPLEMENTED and (error.method or "").startswith("/orbit.lite.Enrolment/"):
            message = f"the node's cluster has no certificates (peer {error.peer})"
            hint = "`orbit-lite serve --new-cluster` founds one that has; --endpoint names another node"
        elif error.code is Status.UNIMPLEMENTED and error.method in _NODE_METHODS:
            message = f"the server is no node of durable actors (peer {error.peer})"
            hint = _NO_NODE_HINT
        elif hint is None:
            hint = _hint(error)
        if isinstance(error, AddressableNotFound | NodeNotFound | LeaseExpired):  # their messages are only names
            message = error.prefix + message
        message = " ".join(message.split("\n"))  # messages from SQLite may have several lines
        return cls(message, hint, error.orb_code, error.code.name, error.executed.value)

    @classmethod
    def of_any_server(cls, error: OrbitError) -> Problem:
        """Convert an error like `of`, but give no hint that takes the server for a node."""
        for kind, hint in _SERVER_HINTS:
            if isinstance(error, kind) and not is_tls_failure(error):
                return cls.of(error, hint=hint)
        return cls.of(error)

    @classmethod
    def of_usage(cls, error: click.ClickException) -> Problem:
        """Convert click's error about a wrong option or argument to the `Problem` that the user is shown."""
        context = getattr(error, "ctx", None)
        hint = f"`{context.command_path} --help` explains its use" if context is not None else ""
        status = USED_WRONGLY if isinstance(error, click.UsageError) else FAILED
        problem = cls(error.format_message().replace("\n", " "), hint, exit_status=status)
        if context is not None and context.command.name == "health":  # grpc_health_probe's status for bad arguments
            return replace(problem, exit_status=1)
        return problem

    def show(self, *, as_json: bool) -> int:
        """Print the problem on stderr and return the exit status."""
        if as_json:
            fields = {
                "message": self.message,
                "code": self.code,
                "orb_code": self.orb_code,
                "executed": self.executed,
                "details": self.details,
                "hint": self.hint,
            }
            document = {"error": {name: value for name, value in fields.items() if value}}
            print(json_text(document, indent=None, stream=sys.stderr), file=sys.stderr)
            return self.exit_status
        print(f"error: {escaped(self.message)}" + (f" ({self.orb_code})" if self.orb_code else ""), file=sys.stderr)
        for detail in self.details:
            print(f"detail: {json_text(detail, indent=None, stream=sys.stderr)}", file=sys.stderr)
        if self.hint:
            print(f"hint: {self.hint}", file=sys.stderr)
        return self.exit_status


def show_verbs(context: click.Context) -> None:
    """If no command was given, print the group's help and exit with the status for wrong usage."""
    if context.invoked_subcommand is None:
        print(context.get_help(), file=sys.stderr)
        context.exit(USED_WRONGLY)

"""The worker processes of `in_subprocess`.

    pool        the node's side: starts workers, and talks to each from a thread
    process     the worker's side: runs one function at a time
    messages    what the two say to each other
    exceptions  an exception with its causes and its traceback, in another process
    logs        the worker's log lines go to the node's handlers
    forks       so do those of its forked children
    pickling    values as bytes; functions by their names

A worker is a new Python, never a fork: the node has threads. The pools of concurrent.futures and loky fail all calls
when one worker dies. The pool of anyio leaves a worker's children running, and the worker too after kill -9.
"""

import threading
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, NamedTuple

from orbit_lite.errors import ConfigurationError

#: In a worker, returns the `step_key()` of the running function; empty outside a step.
worker_step_key: ContextVar[Callable[[], str]] = ContextVar("orbit_lite.worker_step_key", default=str)
#: In a worker, the `due_time()` of the running function in Unix milliseconds, if it has one.
worker_due: ContextVar[int | None] = ContextVar("orbit_lite.worker_due", default=None)
#: Is set while this process is a worker that imports the program.
is_importing = threading.Event()
#: Is set while this process is a worker whose function belongs to a step or a scheduled call.
has_accepted_work = threading.Event()


class NodeAddress(NamedTuple):
    """The information with which a worker process reaches its node, to launch jobs.

    Attributes:
        url: the node's address; empty for a node in memory.
        files: the node's `CredentialFiles`, if it has a certificate.
    """

    url: str = ""
    cluster_id: str = ""
    files: Any = None


#: In a node's worker process, the only item is that node's address. Elsewhere the list is empty.
own_node: list[NodeAddress] = []


class NoProcesses(ConfigurationError):
    """Raised if this host cannot start worker processes at all, so that a retry would not help."""


def refuse_while_importing(what: str) -> None:
    """Raise ConfigurationError if this process is a worker that is still importing the user's program.

    This catches a script whose main code has no `if __name__ == "__main__":` guard. The worker would run that code
    during the import, and the import would never end.

    Args:
        what: the refused action, for the error message, such as "starts a node".
    """
    if is_importing.is_set():
        raise ConfigurationError(f'importing it {what}: move that code below `if __name__ == "__main__":`')

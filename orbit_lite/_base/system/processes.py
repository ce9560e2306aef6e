"""Starting, replacing and measuring processes.

Windows has no exec: `os.execv` starts another process and ends this one, so the shell shows its prompt too early. There
a parent stays, and waits for the program.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, NoReturn

from orbit_lite._base.system import IS_WINDOWS

#: How multiprocessing starts workers. Forking is unsafe on macOS, and missing on Windows.
START_METHOD: Final = "fork" if sys.platform == "linux" else "spawn"
#: Whether a process can become another program.
CAN_EXEC: Final = not IS_WINDOWS
#: Arguments of Popen for a child that Ctrl-C in the terminal does not reach.
OWN_GROUP: Final[dict[str, Any]] = {
    "start_new_session": True,
    "creationflags": getattr(subprocess, "CREATE_NEW_PROCESS_GROUP", 0),
}
#: Most open files that macOS grants whatever its settings are: OPEN_MAX in setrlimit(2).
_MAX_MAC_FILES: Final = 10_240
#: The files with a container's CPU quota and its period, in cgroup v2 and v1.
_QUOTAS: Final = (("cpu.max",), ("cpu/cpu.cfs_quota_us", "cpu/cpu.cfs_period_us"))
#: Seconds for a process to stop after its parent has ended.
_ORPHAN_GRACE: Final = 5.0
#: Seconds between two looks at a pipe on Windows.
_POLL: Final = 0.05
#: The variable with the handle of the pipe from a parent that restarts this program.
_PARENT_PIPE: Final = "_ORBIT_LITE_PARENT_PIPE"
#: The exit status by which a program asks that parent for a restart.
_RESTART: Final = 0x4F524249
#: The letters of the options behind `sys.flags`. A child is never interactive, so -i and -q are missing.
_FLAG_LETTERS: Final = {
    "bytes_warning": "b",
    "debug": "d",
    "dont_write_bytecode": "B",
    "ignore_environment": "E",
    "isolated": "I",
    "no_site": "S",
    "no_user_site": "s",
    "optimize": "O",
    "verbose": "v",
}


def own_command() -> list[str]:
    """Return the command that starts this program again."""
    return [sys.executable, *sys.orig_argv[1:]]


def python_options() -> list[str]:
    """Return the command-line options that make a child interpreter behave like this interpreter.

    They also include `-P`, which keeps Python from adding the current folder to `sys.path`. The child needs no such
    entry, because this process passes its own `sys.path` to the child.
    """
    given = getattr(sys, "_xoptions", {})  # GraalPy has none
    options = [f"-X{key}" if value is True else f"-X{key}={value}" for key, value in given.items()]
    options += [f"-W{option}" for option in sys.warnoptions]
    for flag, letter in _FLAG_LETTERS.items():
        options += [f"-{letter}"] * getattr(sys.flags, flag)
    if getattr(sys.__stdout__, "write_through", False):  # `sys.flags` lacks this one
        options.append("-u")
    return ["-P", *options]


def ask_to_end(child: subprocess.Popen[bytes]) -> None:
    """Ask a child process to clean up and exit: by SIGTERM, or on Windows by closing its stdin.

    The child must exit when its stdin closes. On Windows, `terminate` would kill it without cleanup.
    """
    if IS_WINDOWS and child.stdin is not None:
        child.stdin.close()
    else:
        child.terminate()


def end_as_orphan() -> NoReturn:
    """Stop this process by SIGTERM, and by force if that takes too long.

    Call it from a thread other than the main one.
    """
    signal.raise_signal(signal.SIGTERM)
    time.sleep(_ORPHAN_GRACE)
    os._exit(1)


def wait_for_end_of_stdin() -> None:
    """Read stdin until it closes. Return at once if the process has no stdin."""
    with suppress(OSError):
        while _read_when_ready(0):  # not sys.stdin, whose lock would still be held when the interpreter ends
            pass


if sys.platform == "win32":
    import _winapi
    import msvcrt

    def _read_when_ready(descriptor: int) -> bytes:
        """Read from a descriptor on Windows. If it is a pipe, first poll until the pipe has data.

        A read that blocks on an empty pipe would also block each program that inherits the pipe.
        """
        with suppress(OSError):  # it has closed, or is no pipe
            while not _winapi.PeekNamedPipe(msvcrt.get_osfhandle(descriptor))[0]:
                time.sleep(_POLL)
        return os.read(descriptor, 1024)

    def become(command: Sequence[str]) -> NoReturn:
        """Run a program as a child process, and exit with its status. This replaces `exec`, which Windows lacks."""
        for number in (signal.SIGINT, signal.SIGBREAK):
            signal.signal(number, lambda *_: None)  # the console tells the child, too
        sys.exit(subprocess.call(command))  # noqa: S603

    def allow_restarts() -> None:
        """Make it possible for this program to `restart` itself. Call this first, from the main thread.

        On Windows, the program starts again as a child process, and this function returns only in that child.
        """
        handle = os.environ.pop(_PARENT_PIPE, None)
        if handle is None:
            sys.exit(_run_until_it_ends())
        pipe = msvcrt.open_osfhandle(int(handle), os.O_RDONLY)
        os.set_inheritable(pipe, False)
        threading.Thread(target=_obey_parent, args=(pipe,), name="parent", daemon=True).start()

    def restart() -> NoReturn:
        """Restart this program at once, without flushing buffers or cleaning up. Any thread may call this."""
        os._exit(_RESTART)

    def _run_until_it_ends() -> int:
        """Run this program as a child process, restart it whenever it asks, and return its last exit status.

        A pipe forwards signals to the child, and closes when this process ends.
        """
        reader, writer = os.pipe()
        handle = msvcrt.get_osfhandle(reader)
        os.set_handle_inheritable(handle, True)
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, lambda number, _: os.write(writer, bytes([number])))
        signal.signal(signal.SIGBREAK, lambda *_: None)  # the console tells the child, too
        environment = os.environ | {_PARENT_PIPE: str(handle)}
        status: int | None = _RESTART
        while status == _RESTART:
            child = subprocess.Popen(own_command(), env=environment, close_fds=False, **OWN_GROUP)  # noqa: S603
            while (status := child.poll()) is None:
                time.sleep(_POLL)  # signal handlers do not run during `wait`
        return status or 0

    def _obey_parent(pipe: int) -> None:
        with suppress(OSError):
            for numbers in iter(partial(os.read, pipe, 1), b""):
                signal.raise_signal(numbers[0])
        end_as_orphan()

    def most_files() -> int | None:
        """Return how many files this process may open, or None if there is no limit or the platform does not tell."""
        return None

else:

    def _read_when_ready(descriptor: int) -> bytes:
        return os.read(descriptor, 1024)

    def become(command: Sequence[str]) -> NoReturn:
        os.execv(command[0], list(command))  # noqa: S606

    def allow_restarts() -> None:
        pass

    def restart() -> NoReturn:
        become(own_command())

    def most_files() -> int | None:
        try:
            import resource  # noqa: PLC0415  # a restricted host may lack it
        except ImportError:
            return None
        files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        return None if files == resource.RLIM_INFINITY else files


def allow_more_files() -> None:
    """Raise this process's limit of open files on macOS, whose terminals begin with 256."""
    if sys.platform == "darwin":
        import resource  # noqa: PLC0415

        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        wanted = _MAX_MAC_FILES if hard == resource.RLIM_INFINITY else min(hard, _MAX_MAC_FILES)
        if soft != resource.RLIM_INFINITY and soft < wanted:
            with suppress(OSError, ValueError):  # the limit stays
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


def wait_until_stopped(pid: int) -> None:
    """Wait until the child process `pid` is suspended, after it was sent SIGSTOP."""
    if sys.platform != "win32":
        os.waitpid(pid, os.WUNTRACED)


def cores_for_shards(cgroup: Path) -> int:
    """Return how many CPU cores a node's shards may use; 1 on Windows, which has no shards."""
    return 1 if IS_WINDOWS else usable_cores(cgroup)


def usable_cores(cgroup: Path = Path("/sys/fs/cgroup")) -> int:
    """Return how many CPU cores this process may use, given its CPU affinity and its container's CPU quota."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    for names in _QUOTAS:
        with suppress(OSError, ValueError):  # there is no such file, or it says "max"
            quota, period = map(int, " ".join((cgroup / name).read_text("ascii") for name in names).split())
            if quota > 0:
                cores = min(cores, max(1, quota // period))
    return cores


def resident_bytes() -> int | None:
    """Return this process's resident memory in bytes, or None on a system without /proc."""
    if sys.platform != "win32":
        with suppress(OSError), open("/proc/self/statm", "rb") as file:
            return int(file.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    return None


def cpu_clock_of(thread: int) -> Callable[[], float]:
    """Return a function by which any thread can read a thread's CPU time. It returns 0 if the system cannot tell."""
    if sys.platform != "win32" and sys.platform != "darwin":
        with suppress(AttributeError, OSError):
            return partial(time.clock_gettime, time.pthread_getcpuclockid(thread))
    return float

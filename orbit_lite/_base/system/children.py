"""A child process with two pipes. It ends with its parent, also after kill -9, and takes its own children along.

On POSIX the child leads a process group, and reads a third pipe, the lifeline, which closes when the parent ends. On
Windows the child is in a job object, whose only handle the parent has.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from typing import BinaryIO, Final

from orbit_lite._base.system.forks import close_private, keep_private
from orbit_lite._base.system.processes import OWN_GROUP

#: Exit codes from here on are exceptions of Windows, such as an access violation.
_FIRST_NTSTATUS: Final = 0xC000_0000


class Child:
    """A child Python process with a pipe in each direction, which ends with its parent. Call `close` at the end.

    Args:
        arguments: the interpreter's arguments. The arguments that the child must pass to `attach` are appended.

    Raises:
        OSError: the process cannot start.
    """

    def __init__(self, arguments: Sequence[str]) -> None:
        self._lock = threading.Lock()
        self._is_killed = False
        with ExitStack() as ours, ExitStack() as theirs:
            their_reader, writer = _pipe(theirs, ours)
            reader, their_writer = _pipe(ours, theirs)
            self._group = _Group(arguments, (their_reader, their_writer), ours, theirs)
            self.reader: BinaryIO = ours.enter_context(open(reader, "rb", closefd=False))
            self.writer: BinaryIO = ours.enter_context(open(writer, "wb", buffering=0, closefd=False))
            self._resources = ours.pop_all()

    @property
    def has_ended(self) -> bool:
        """Whether the child was killed, or has ended by itself."""
        return self._is_killed or self._group.process.poll() is not None

    def kill(self) -> None:
        """End the child and its children. Any thread may call this, and it does not wait."""
        with self._lock:
            if not self._is_killed:  # later, its id may be that of another process
                self._is_killed = True
                self._group.kill()

    def stop_blocking(self) -> None:
        """Make the pipe from the child (`reader`) non-blocking. Call this after `kill`.

        Reads then return the data that is left in the pipe, and do not wait for more. Raises ValueError if `close` has
        been called.
        """
        if sys.platform != "win32":  # there the pipe ends, because no process escapes its job object
            os.set_blocking(self.reader.fileno(), False)

    def close(self, patience: float = 0.0) -> str:
        """End the child process, and return its exit status as text, such as "exit code 0".

        The child gets `patience` seconds to exit by itself. Then any remaining processes are killed: the child, and its
        own children.
        """
        with suppress(subprocess.TimeoutExpired):
            self._group.process.wait(patience)
        self.kill()
        code = self._group.process.wait()
        self._resources.close()
        if code >= 0:
            return f"exit code 0x{code:X}" if code >= _FIRST_NTSTATUS else f"exit code {code}"
        with suppress(ValueError):  # real-time signals have no name
            return f"signal {-code} ({signal.Signals(-code).name})"
        return f"signal {-code}"


def _pipe(reading_side: ExitStack, writing_side: ExitStack) -> tuple[int, int]:
    reader, writer = os.pipe()
    reading_side.callback(close_private, keep_private(reader))
    writing_side.callback(close_private, keep_private(writer))
    return reader, writer


def attach(arguments: Sequence[str]) -> tuple[BinaryIO, BinaryIO]:
    """In the child process, open the pipes to the parent, and return the reader and the unbuffered writer.

    The child's own children inherit neither pipe.
    """
    reader, writer = _join_group([int(argument) for argument in arguments])
    for descriptor in (reader, writer):
        os.set_inheritable(keep_private(descriptor), False)
    return open(reader, "rb", closefd=False), open(writer, "wb", buffering=0, closefd=False)


if sys.platform == "win32":
    import _winapi
    import ctypes
    import msvcrt

    _kernel = ctypes.WinDLL("kernel32", use_last_error=True)
    _kernel.CreateJobObjectW.restype = ctypes.c_void_p

    #: JOBOBJECT_EXTENDED_LIMIT_INFORMATION: its class, its size in 32-bit words, and the word with its flags.
    _LIMITS_CLASS: Final = 9
    _LIMITS_WORDS: Final = 36 if sys.maxsize > 2**32 else 28
    _FLAGS_WORD: Final = 4
    _KILL_ON_JOB_CLOSE: Final = 0x2000
    #: Without it, a crash waits for a dialog.
    _DIE_ON_UNHANDLED_EXCEPTION: Final = 0x400

    def _checked(result: int | None) -> int:
        if not result:
            raise ctypes.WinError(ctypes.get_last_error())
        return result

    class _Group:
        def __init__(self, arguments: Sequence[str], pipes: Sequence[int], ours: ExitStack, theirs: ExitStack) -> None:
            job = _checked(_kernel.CreateJobObjectW(None, None))
            ours.callback(_winapi.CloseHandle, job)
            self._job = ctypes.c_void_p(job)
            limits = (ctypes.c_uint32 * _LIMITS_WORDS)()
            limits[_FLAGS_WORD] = _KILL_ON_JOB_CLOSE | _DIE_ON_UNHANDLED_EXCEPTION
            _checked(_kernel.SetInformationJobObject(self._job, _LIMITS_CLASS, limits, ctypes.sizeof(limits)))

            handles = [msvcrt.get_osfhandle(pipe) for pipe in pipes]
            for handle in handles:
                os.set_handle_inheritable(handle, True)
            # The python.exe of a virtual environment only starts the real Python, which might escape the job.
            python = getattr(sys, "_base_executable", sys.executable)
            self.process = subprocess.Popen(  # noqa: S603
                [python, *arguments, *map(str, handles)],
                stdin=subprocess.DEVNULL,
                env=None if python == sys.executable else os.environ | {"__PYVENV_LAUNCHER__": sys.executable},
                startupinfo=subprocess.STARTUPINFO(lpAttributeList={"handle_list": handles}),
                **OWN_GROUP,
            )
            process = _winapi.OpenProcess(_winapi.PROCESS_ALL_ACCESS, False, self.process.pid)
            theirs.callback(_winapi.CloseHandle, process)
            _checked(_kernel.AssignProcessToJobObject(self._job, ctypes.c_void_p(process)))

        def kill(self) -> None:
            _kernel.TerminateJobObject(self._job, 1)

    def _join_group(handles: Sequence[int]) -> tuple[int, int]:
        reader, writer = handles
        return msvcrt.open_osfhandle(reader, os.O_RDONLY), msvcrt.open_osfhandle(writer, os.O_WRONLY)

else:

    class _Group:
        def __init__(self, arguments: Sequence[str], pipes: Sequence[int], ours: ExitStack, theirs: ExitStack) -> None:
            lifeline, _ = _pipe(theirs, ours)
            passed = (*pipes, lifeline)
            command = [sys.executable, *arguments, *map(str, passed)]
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, pass_fds=passed, **OWN_GROUP)  # noqa: S603

        def kill(self) -> None:
            with suppress(ProcessLookupError, PermissionError):  # macOS refuses a group of zombies
                os.killpg(self.process.pid, signal.SIGKILL)

    def _join_group(descriptors: Sequence[int]) -> tuple[int, int]:
        import fcntl  # noqa: PLC0415

        reader, writer, lifeline = descriptors
        os.set_inheritable(lifeline, False)
        if sys.platform == "linux":  # the kernel kills the group itself, even while a function keeps the GIL
            with suppress(OSError):
                fcntl.fcntl(lifeline, fcntl.F_SETOWN, -os.getpid())
                fcntl.fcntl(lifeline, fcntl.F_SETSIG, signal.SIGKILL)
                fcntl.fcntl(lifeline, fcntl.F_SETFL, os.O_ASYNC)

        def end_with_parent() -> None:
            os.read(lifeline, 1)
            os.killpg(os.getpid(), signal.SIGKILL)

        threading.Thread(target=end_with_parent, name="lifeline", daemon=True).start()
        return reader, writer

"""`--reload`: start the command again when a file of the program changes.

The process replaces itself, so it keeps its id, its terminal and its signals, and no supervisor can be left behind.
On Windows, where it cannot, `allow_restarts` keeps a parent.
"""

from __future__ import annotations

import glob
import logging
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import suppress
from importlib.util import cache_from_source
from pathlib import Path

from orbit_lite._base.background import start_thread
from orbit_lite._base.runtime.program import file_stamp, is_own_file, loaded_modules
from orbit_lite._base.system.processes import restart
from orbit_lite.errors import ConfigurationError

#: Seconds between two looks at the files.
_POLL = 0.25
#: Seconds for a server to stop. Its event loop may be stuck in the very code that has been changed.
_PATIENCE = 10.0
_WAITS = "the server starts again when a Python file changes"


class ProgramFiles:
    """Watches the source files of the user's program for changes.

    These are the files of the loaded modules, except those of Python, of installed packages and of this library.
    """

    def __init__(self) -> None:
        self._began = time.time_ns()
        self._seen: dict[str, tuple[int, int] | None] = {}
        self._folders: set[Path] = set()
        self._awaited: list[str] = []  # patterns of the files that could mend a failed import
        self._were_present: set[str] = set()  # the files that matched them at the failure

    def add_failure(self, error: BaseException | None) -> None:
        """After the program has failed to start, also watch the folders of the source files in the error's traceback.

        Normally only the files of loaded modules are watched. That would miss a module whose import has failed, because
        Python does not keep such a module loaded. After an ImportError, also watch the whole package that it names,
        which may not exist yet.
        """
        files: list[str] = []
        awaited: list[str] = []
        while error is not None:
            files += [frame.filename for frame in traceback.extract_tb(error.__traceback__)]
            files += [error.filename] if isinstance(error, SyntaxError) and error.filename else []
            if isinstance(error, ImportError) and error.name:
                awaited += _patterns_of(error.name.partition(".")[0])
            error = error.__cause__
        self._were_present = _matching(awaited)
        self._awaited = awaited
        self._folders = {Path.cwd(), *(Path(file).parent for file in files if is_own_file(file))}

    def add_neighbours(self) -> None:
        """Also watch the other source files in the folders of all watched files.

        The edited program may import a module that this process has never loaded, and that is not watched otherwise.
        """
        self._folders |= {Path(file).parent for file in self._files()}

    def wait(self) -> list[str]:
        """Block until at least one of the watched files has changed, and return the changed files."""
        while not (changed := self.changed()):
            time.sleep(_POLL)
        return changed

    def changed(self) -> list[str]:
        """Return the files that have changed since the previous call, or since this object was made."""
        found = []
        awaited = _matching(self._awaited)
        appeared = awaited - self._were_present  # a file that is moved or copied may keep its old time
        for file in awaited.union(self._files()):
            stamp = file_stamp(file)
            is_recent = stamp is not None and self._began < stamp[0] <= time.time_ns()
            if self._seen.get(file, None if is_recent or file in appeared else stamp) != stamp:
                found.append(file)
            self._seen[file] = stamp
        return sorted(found)

    def _files(self) -> Iterator[str]:
        yield from (module.file for module in loaded_modules() if is_own_file(module.file))
        yield from (str(file) for folder in self._folders for file in folder.glob("*.py"))


def _patterns_of(name: str) -> Iterator[str]:
    """Yield glob patterns for the source files that a top-level module or package of the user's program could have."""
    for root in sys.path:
        place = str(Path(root, name).absolute())
        if is_own_file(f"{place}.py"):
            yield f"{glob.escape(place)}.py"
            yield str(Path(glob.escape(place), "**", "*.py"))


def _matching(patterns: list[str]) -> set[str]:
    # Unlike `Path.glob`, this survives a folder that is deleted meanwhile.
    return {file for pattern in patterns for file in glob.iglob(pattern, recursive=True)}


class Reloader:
    """Restarts the program when one of its source files changes.

    A thread watches the files. After a change, the reloader stops the server, and replaces this process with a new one.

    Args:
        tell: shows a message to the user.
        can_start: returns whether a new process would run long enough to start its own reloader, without which no later
            change would be noticed. Before it returns False, it shows the reason to the user.
    """

    def __init__(self, tell: Callable[[str], None], can_start: Callable[[], bool] = lambda: True) -> None:
        self._tell = tell
        self._can_start = can_start
        self.files = ProgramFiles()
        self._has_changed = threading.Event()
        self._has_ended = threading.Event()
        self._watcher: threading.Thread | None = None
        self._stop: Callable[[], object] = lambda: None

    def run(self, serve: Callable[[], None], show: Callable[[ConfigurationError], object]) -> None:
        """Run a server by calling `serve`, and return when a signal stops the server.

        If the program cannot start, pass the error to `show`, and wait for a change of the files.
        """
        self._watcher = start_thread(self._watch, "reload")
        try:
            serve()
        except ConfigurationError as error:
            show(error)
            self.wait_after(error)
        if self._has_changed.is_set():
            self._has_ended.set()
            self._watcher.join()

    def wait_after(self, error: BaseException) -> None:
        """Wait until a source file changes, then restart the program. Call this when its start has raised `error`."""
        self.files.add_failure(error)
        self._tell(_WAITS)
        self._has_ended.set()
        (self._watcher or start_thread(self._watch, "reload")).join()

    def on_change(self, stop: Callable[[], object]) -> None:
        """Register `stop` as the function that stops the server when a source file changes.

        `stop` may be called from any thread. It is called at once if a file has changed already.
        """
        self._stop = stop
        if self._has_changed.is_set():
            stop()

    def _watch(self) -> None:
        changed = self.files.wait()
        self._has_changed.set()
        self._tell(f"{changed[0]} has changed: the server restarts")
        with suppress(RuntimeError):  # its event loop is closed
            self._stop()
        time.sleep(_POLL)  # an editor may still be writing
        self._has_ended.wait(_PATIENCE)
        while changed:
            for file in changed + self.files.changed():
                with suppress(OSError):  # Python would trust it after an edit of the same size in the same second
                    Path(cache_from_source(file)).unlink()
            if self._can_start():
                changed = self.files.changed()
            else:
                self._tell(_WAITS)
                self.files.add_neighbours()
                changed = self.files.wait()
        logging.shutdown()
        sys.stdout.flush()
        restart()

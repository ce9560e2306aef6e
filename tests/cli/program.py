"""What the fixtures `orbit` and `start` give to a test, and what a test gives to the program."""

import io
import json
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeAlias


@dataclass(frozen=True)
class Outcome:
    """The result of a run of the program."""

    status: int
    out: str
    err: str

    @property
    def document(self) -> Any:
        """Return its output as JSON."""
        return json.loads(self.out)


Orbit: TypeAlias = Callable[..., Outcome]
Process: TypeAlias = "subprocess.Popen[str]"
Start: TypeAlias = Callable[..., Process]


class Terminal(io.StringIO):
    """A stream that is a terminal."""

    encoding = "utf-8"

    def isatty(self) -> bool:
        return True


def first_line(process: Process) -> str:
    """Wait until a node serves, and return the line that says so. If it ends instead, fail with its log."""
    line = process.stdout.readline()
    assert line, f"no node: {process.communicate()[1]}"
    return line


@contextmanager
def serving(start: Start, folder: Path, actors: str, *options: object) -> Iterator[dict[str, Any]]:
    """Yield the ready line of a node that hosts the actors in this source text."""
    (folder / "served_actors.py").write_text(actors, encoding="utf-8")
    usual = ("--no-config", "-p", 0, "--json", "--actors", "served_actors", "--die-with-parent")
    process = start("serve", *usual, *options, modules=folder)
    yield json.loads(first_line(process))
    process.terminate()
    process.communicate(timeout=20)

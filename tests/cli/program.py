"""What the fixtures `orbit` and `start` give to a test."""

import json
import subprocess
from collections.abc import Callable
from dataclasses import dataclass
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

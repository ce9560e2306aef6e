"""Take one rule at a time out of Raft, the actors and the directory, and see how soon the simulator notices.

Each table of mutants.toml is one rule: in `file`, `old` becomes `new`, in a copy of the package. A mutant that no seed
finds is a hole in the simulator, and the exit status is 1. `find.py NAME …` tries only these. A rule that needs too
rare a schedule, or that other rules back up, names the `test` that must fail without it.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
import tomllib
from dataclasses import dataclass
from functools import partial
from pathlib import Path

ROOT = Path(__file__).parents[4]
TABLE = Path(__file__).with_name("mutants.toml")
MOST_SEEDS = 10_000  # the rarest mutant needs about 1,700, and the bank gets every second seed
TESTS_FAILED = 1  # pytest's exit status


@dataclass(frozen=True, slots=True)
class Mutant:
    """name: which rule is gone. source: where it is written. nodes: 0 for 3 and 5 in turns. actors: for --actors."""

    name: str
    source: str
    file: str
    old: str
    new: str
    nodes: int = 0
    actors: bool = False
    directory: bool = False
    leases: bool = False
    test: str = ""

    def text(self, root: Path) -> str:
        """The file without the rule. Raises LookupError when the rule is not there once."""
        text = (root / self.file).read_text(encoding="utf-8")
        if text.count(self.old) != 1:
            raise LookupError(f"{self.name}: {text.count(self.old)} places in {self.file} look like its old text")
        return text.replace(self.old, self.new)


def mutants() -> list[Mutant]:
    return [Mutant(name, **fields) for name, fields in tomllib.loads(TABLE.read_text(encoding="utf-8")).items()]


def find(mutant: Mutant) -> tuple[int, str]:
    """Return the seeds until it was found (0: never), and which rule was seen broken."""
    with tempfile.TemporaryDirectory() as folder:
        copy = Path(folder)
        shutil.copytree(ROOT / "orbit_lite", copy / "orbit_lite")
        (copy / mutant.file).write_text(mutant.text(copy), encoding="utf-8")
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join([folder, str(ROOT / "gen")])}
        run = partial(subprocess.run, cwd=copy, env=environment, stdout=subprocess.PIPE, text=True)
        if mutant.test:
            status = run(
                [sys.executable, "-m", "pytest", "-x", "-p", "no:cacheprovider", ROOT / mutant.test]
            ).returncode
            return (1, "its test") if status == TESTS_FAILED else (0, "")
        options = ["--nodes", str(mutant.nodes)] if mutant.nodes else []
        options += [f"--{kind}" for kind in ("actors", "directory", "leases") if getattr(mutant, kind)]
        command = [sys.executable, "-m", "orbit_lite", "sim", "--json", "--brief", "--seeds", str(MOST_SEEDS)]
        document = json.loads(run([*command, *options]).stdout)
    violation = document["violation"]
    return (document["seeds"], violation["rule"]) if violation else (0, "")


def main(names: list[str]) -> int:
    print(f"{'rule taken out':<48} {'seeds':>6} {'s':>7}  seen as")
    missed = 0
    for mutant in mutants():
        if names and mutant.name not in names:
            continue
        began = time.monotonic()
        seeds, rule = find(mutant)
        missed += not seeds
        print(f"{mutant.name:<48} {seeds or 'none':>6} {time.monotonic() - began:>7.1f}  {rule}", flush=True)
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

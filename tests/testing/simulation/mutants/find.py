"""Take one rule at a time out of Raft, the actors and the directory, and see whether the simulator notices.

Each table of mutants.toml is one rule: in `file`, `old` becomes `new`, in a copy of the package. A mutant that no seed
finds is a hole in the simulator, and the exit status is 1. `find.py NAME …` tries only these. A rule that needs too
rare a schedule, or that other rules back up, names the `test` that must fail without it.

seeds.json has the seed that found each mutant last, which is tried first; `--record` renews it. A failure counts only
if the unchanged code passes the same seed or test.
"""

from __future__ import annotations

import argparse
import compileall
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
import tomllib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache, partial
from importlib.util import cache_from_source
from pathlib import Path

ROOT = Path(__file__).parents[4]
TABLE = Path(__file__).with_name("mutants.toml")
SEEDS = Path(__file__).with_name("seeds.json")
MOST_SEEDS = 10_000
TESTS_FAILED = 1  # pytest's exit status


@dataclass(frozen=True, slots=True)
class Mutant:
    """name: which rule is gone. source: where it is written. nodes: 0 for 3 and 5 in turns. actors: its simulator."""

    name: str
    source: str
    file: str
    old: str
    new: str
    nodes: int = 0
    actors: bool = False
    directory: bool = False
    leases: bool = False
    majority: bool = False
    test: str = ""

    @property
    def command(self) -> tuple[str, ...]:
        """The module that runs its simulator, and the arguments that choose it."""
        kinds = [kind for kind in ("actors", "directory", "leases", "majority") if getattr(self, kind)]
        command = ("tests.simulators", *kinds) if kinds else ("orbit_lite", "sim")
        return (*command, "--nodes", str(self.nodes)) if self.nodes else command

    def text(self, root: Path) -> str:
        """The file without the rule. Raises LookupError when the rule is not there once."""
        text = (root / self.file).read_text(encoding="utf-8")
        if text.count(self.old) != 1:
            raise LookupError(f"{self.name}: {text.count(self.old)} places in {self.file} look like its old text")
        return text.replace(self.old, self.new)


def mutants() -> list[Mutant]:
    return [Mutant(name, **fields) for name, fields in tomllib.loads(TABLE.read_text(encoding="utf-8")).items()]


@contextmanager
def mutated(mutant: Mutant, unchanged: Path) -> Iterator[Path]:
    """Yield a copy without the rule. All other files are links, so only one file is compiled again."""
    with tempfile.TemporaryDirectory() as folder:
        copy = Path(folder)
        shutil.copytree(unchanged / "orbit_lite", copy / "orbit_lite", copy_function=os.link)
        (copy / mutant.file).unlink()
        Path(cache_from_source(str(copy / mutant.file))).unlink(missing_ok=True)
        (copy / mutant.file).write_text(mutant.text(unchanged), encoding="utf-8")
        yield copy


def run_module(folder: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join([str(folder), str(ROOT / "gen"), str(ROOT)])}
    command = [sys.executable, "-m", *arguments]
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)


def run_tests(folder: Path, *tests: str) -> subprocess.CompletedProcess[str]:
    """Run pytest with the package in this folder."""
    options = ("-x", "--tb=line", "-p", "no:cacheprovider")
    return run_module(folder, "pytest", *options, *(str(ROOT / test) for test in tests))


@cache
def simulate(folder: Path, command: tuple[str, ...], first: int, seeds: int) -> tuple[int, str] | None:
    """Return the first seed that breaks a rule, and that rule."""
    batch = ("--jobs", "1", "--first-seed", str(first), "--seeds", str(seeds))
    done = run_module(folder, *command, "--json", "--brief", *batch)
    if '"violation"' not in done.stdout:
        raise RuntimeError(f"the simulator has failed: {done.stdout}{done.stderr}")
    violation = json.loads(done.stdout)["violation"]
    return (violation["seed"], violation["rule"]) if violation else None


def find(mutant: Mutant, unchanged: Path, last_seed: int | None) -> tuple[bool, int | None, str]:
    """Return whether the mutant is caught, by which seed, and how it was seen or why it was not."""
    with mutated(mutant, unchanged) as copy:
        if mutant.test:
            if run_tests(copy, mutant.test).returncode != TESTS_FAILED:
                return False, None, "its test does not fail"
            return True, None, "its test"
        found = None if last_seed is None else simulate(copy, mutant.command, last_seed, 1)
        found = found or simulate(copy, mutant.command, 0, MOST_SEEDS)
    if found is None:
        return False, None, "no seed finds it"
    seed, rule = found
    if simulate(unchanged, mutant.command, seed, 1):
        return False, seed, "the unchanged code fails this seed, too"
    return True, seed, rule


def main() -> int:
    table = {mutant.name: mutant for mutant in mutants()}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME")
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="mutants at a time")
    parser.add_argument("--record", action="store_true", help="write the seeds that find mutants into seeds.json")
    given = parser.parse_args()
    if unknown := set(given.names) - set(table):
        parser.error(f"the table lacks {sorted(unknown)}")
    names = given.names or list(table)
    seeds = json.loads(SEEDS.read_text(encoding="utf-8"))

    def report(unchanged: Path, name: str) -> bool:
        began = time.monotonic()
        is_caught, seed, how = find(table[name], unchanged, seeds.get(name))
        if is_caught and seed is not None:
            seeds[name] = seed
        line = f"{name:<56} {'' if seed is None else seed:>5} {time.monotonic() - began:>7.1f}"
        print(f"{line}  {'' if is_caught else 'MISSED: '}{how}", flush=True)
        return is_caught

    print(f"{'rule taken out':<56} {'seed':>5} {'s':>7}  seen as")
    with tempfile.TemporaryDirectory() as folder, ThreadPoolExecutor(given.jobs) as pool:
        compileall.compile_dir(shutil.copytree(ROOT / "orbit_lite", Path(folder, "orbit_lite")), quiet=1)
        caught = list(pool.map(partial(report, Path(folder)), names))
        tests = sorted({table[name].test for name in names} - {""})
        control = run_tests(Path(folder), *tests) if tests else None
    if given.record:
        kept = {name: seeds[name] for name in table if name in seeds and not table[name].test}
        SEEDS.write_text(json.dumps(kept, indent=2) + "\n", encoding="utf-8")
    if control is not None and control.returncode:
        print(f"{control.stdout}{control.stderr}the unchanged code fails the test of a mutant, too")
        return 1
    print(f"{sum(caught)} of {len(caught)} mutants are caught")
    return 0 if all(caught) else 1


if __name__ == "__main__":
    sys.exit(main())

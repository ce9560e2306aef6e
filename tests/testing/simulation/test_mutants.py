"""The rules that `nox -s mutation` takes out are where its table says."""

from __future__ import annotations

import tomllib
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
MUTANTS = tomllib.loads((Path(__file__).parent / "mutants" / "mutants.toml").read_text(encoding="utf-8"))


@pytest.mark.parametrize("name", MUTANTS)
def test_each_rule_is_found_once(name: str) -> None:
    mutant = MUTANTS[name]
    text = (ROOT / mutant["file"]).read_text(encoding="utf-8")
    assert text.count(mutant["old"]) == 1, (
        f"the code has changed: let `old` of [{name}] in mutants.toml match one place in {mutant['file']}"
    )
    changed = text.replace(mutant["old"], mutant["new"])
    compile(changed, mutant["file"], "exec")
    if "test" in mutant:
        file, test = mutant["test"].split("::")
        assert f"def {test}(" in (ROOT / file).read_text(encoding="utf-8"), (
            f"give [{name}] in mutants.toml the present name of its test"
        )

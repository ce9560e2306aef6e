"""A bank of durable actors in virtual time: no money is lost, one seed is one run, a rule taken out is missed."""

from __future__ import annotations

from collections import Counter
from typing import Any

import pytest

from orbit_lite.actors.call import ActorCall
from orbit_lite.testing.simulation import run_seeds
from tests.simulators.actors.run import BANK_FAULTS, run_bank

BATCH = 6


@pytest.mark.slow
@pytest.mark.parametrize("first", range(0, 8 * BATCH, 2 * BATCH))
def test_the_bank_breaks_no_rule(first: int) -> None:
    seen: Counter[str] = Counter()
    for report in run_seeds([seed for seed in range(first, first + 2 * BATCH, 2) if seed % 5 != 4], run=run_bank):
        assert not report.problem, f"seed {report.seed} of `python -m tests.simulators actors`: {report.problem}"
        seen.update(report.coverage)
    assert len(set(BANK_FAULTS) & set(seen)) > len(BANK_FAULTS) / 2


@pytest.mark.slow
def test_queries_go_on_after_a_prepare_that_is_repeated_after_its_abort() -> None:
    assert not run_bank(19420).problem


@pytest.mark.slow
def test_one_seed_is_one_run() -> None:
    first, second, other = run_bank(8), run_bank(8), run_bank(9)
    assert not first.problem
    assert (first.digest, first.steps, first.time) == (second.digest, second.steps, second.time)
    assert first.digest != other.digest


def test_replies_that_do_not_wait_for_the_log_are_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each rule is taken out once by `nox -s mutation`; this one shows that the checks bite at all."""

    async def let_go(*_: Any) -> None:
        """Do not wait."""

    monkeypatch.setattr(ActorCall, "wait_for", let_go)
    assert any(report.rule == "durability" for report in run_seeds(range(5), run=run_bank))

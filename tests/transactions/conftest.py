from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest

from tests.transactions.world import Fault, World, faults_of


def faults(*, memory: int = 1000) -> Iterator[tuple[int, Fault]]:
    """Yield each fault that one undisturbed transaction can meet, with its step."""
    for number, step in enumerate(World(memory=memory).run().steps):
        for fault in faults_of(step):
            yield number, fault


@pytest.fixture
def worlds() -> type[World]:
    return World


@pytest.fixture
def single_faults() -> Callable[..., Iterator[tuple[int, Fault]]]:
    return faults


@pytest.fixture
def possible_faults() -> Callable[[str], Iterator[Fault]]:
    return faults_of

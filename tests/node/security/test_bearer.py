from __future__ import annotations

import logging
from pathlib import Path

import pytest

from orbit_lite.errors import ConfigurationError
from orbit_lite.model import Identity, Role
from orbit_lite.node.security.bearer import TokenFile

ONE, OTHER = "k3Xw" * 6, "9fQe" * 6


@pytest.fixture
def path(tmp_path: Path) -> Path:
    path = tmp_path / "tokens"
    path.touch(0o600)
    path.write_text(f"# the shop\nshop client {ONE}\n\n  backup  operator+client\t{OTHER}\n")
    return path


def test_a_token_belongs_to_the_client_on_its_line(path: Path) -> None:
    tokens = TokenFile(path, "bank")
    assert tokens(ONE) == Identity("bank", "shop", frozenset({Role.CLIENT}))
    assert tokens(OTHER) == Identity("bank", "backup", frozenset({Role.CLIENT, Role.OPERATOR}))
    for other in ("", ONE[:-1], ONE + "x", "shop", "\ud800"):
        assert tokens(other) is None


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        (f"shop {ONE}", "must be NAME"),
        (f"shop node {ONE}", "nodes need a certificate"),
        (f"shop client+voter {ONE}", "nodes need a certificate"),
        ("shop client secret", "at least 20"),
    ],
)
def test_a_bad_line_is_named_but_not_shown(path: Path, line: str, problem: str) -> None:
    path.write_text(f"\n{line}\n")
    with pytest.raises(ConfigurationError, match=f"line 2.*{problem}") as caught:
        TokenFile(path, "bank")
    assert line.rsplit(maxsplit=1)[-1] not in str(caught.value)


def test_a_file_that_others_can_read_is_refused(path: Path) -> None:
    path.chmod(0o644)
    with pytest.raises(ConfigurationError, match="others can read it"):
        TokenFile(path, "bank")


def test_a_new_file_counts_and_a_bad_one_does_not(path: Path, caplog: pytest.LogCaptureFixture) -> None:
    tokens = TokenFile(path, "bank")
    path.write_text(f"shop client {OTHER}")
    tokens.refresh()
    assert tokens(ONE) is None
    assert tokens(OTHER) is not None
    path.write_text("shop")
    with caplog.at_level(logging.ERROR):
        tokens.refresh()
        tokens.refresh()
    assert tokens(OTHER) is not None
    assert [record.levelno for record in caplog.records].count(logging.ERROR) == 1
    assert OTHER not in f"{tokens!r} {vars(tokens)['_known']}"

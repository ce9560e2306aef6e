"""Which node a verb asks."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import click
import pytest
from click.testing import CliRunner

from orbit_lite.cli.places import DEFAULT_ENDPOINT, Place, endpoint_option, place_of
from orbit_lite.model import Identity, Role
from orbit_lite.node.security.clusters import remember
from orbit_lite.security.authority import Authority
from orbit_lite.security.cluster_file import ClusterFile
from tests import needs

pytestmark = needs.signing

NOW = 1_900_000_000
NODE, OTHER = "https://10.0.0.1:50051", "https://10.0.0.2:50051"


@pytest.fixture
def listening(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> set[str]:
    """The addresses at which somebody listens."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    found: set[str] = set()
    monkeypatch.setattr("orbit_lite.node.security.bookmarks.listens", found.__contains__)
    return found


@pytest.fixture(scope="module")
def file(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("files") / "cluster.pem"
    identity = Identity("shop", "node-1", frozenset({Role.NODE}))
    Authority.found(NOW).issue(identity, serial=1, now=NOW, life=60, endpoints=(NODE, OTHER)).write(path)
    return path


def asked(*options: str) -> Place:
    """Return the place that a verb with these options asks."""
    found: list[Any] = []

    @click.command()
    @endpoint_option
    def verb(endpoint: str) -> None:
        found.append(place_of(endpoint))

    told = CliRunner().invoke(verb, options, env={"ORBIT_ENDPOINT": None, "ORBIT_CLUSTER_FILE": None})
    assert told.exit_code == 0, told
    (place,) = found
    assert isinstance(place, Place)
    return place


def test_without_options_it_is_the_node_of_this_machine(listening: set[str], file: Path) -> None:
    assert asked() == Place(DEFAULT_ENDPOINT)
    remember(file)
    assert asked() == Place(DEFAULT_ENDPOINT), "nobody listens elsewhere"
    listening.add(NODE)
    assert asked() == Place(NODE, file)
    listening.add(DEFAULT_ENDPOINT)
    assert asked() == Place(DEFAULT_ENDPOINT)


def test_another_node_of_this_machine_is_asked_while_the_usual_one_is_off(
    listening: set[str], file: Path, tmp_path: Path
) -> None:
    second = "https://127.0.0.1:50052"
    local = tmp_path / "cluster.pem"
    replace(ClusterFile.read(file), endpoints=(second, "https://127.0.0.1:50051")).write(local)
    remember(local)
    listening.add(second)
    assert asked() == Place(second, local)


def test_the_credentials_are_found_by_the_address(listening: set[str], file: Path) -> None:
    remember(file)
    assert asked("-e", "10.0.0.2:50051") == Place("10.0.0.2:50051", file)
    assert asked("-e", "10.0.0.3:50051") == Place("10.0.0.3:50051")
    assert asked("-e", "unix:/run/node") == Place("unix:/run/node")


def test_a_cluster_file_names_the_nodes_and_the_first_that_listens_is_asked(listening: set[str], file: Path) -> None:
    assert asked("--cluster-file", str(file)) == Place(NODE, file)
    listening.add(OTHER)
    assert asked("--cluster-file", str(file)) == Place(OTHER, file)
    assert asked("--cluster-file", str(file), "-e", NODE) == Place(NODE, file)

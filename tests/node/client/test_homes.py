"""Which homes a client believes."""

from __future__ import annotations

from math import inf

import pytest

from orbit_lite.directory import Placement
from orbit_lite.model import AddressableReference, NodeId
from orbit_lite.node.client import homes as client_homes
from orbit_lite.node.client.homes import KnownHomes, Way
from orbit_lite.rpc import Endpoint

KEY = "Account:a"
ONE, TWO, THREE, FOUR = (f"http://10.0.0.{number}:1" for number in (1, 2, 3, 4))


def known(*urls: str) -> tuple[KnownHomes[str], Way[str]]:
    """Return the homes of a client with these entrances, and the first entrance."""
    ways = [Way(Endpoint.parse(url), url) for url in urls]
    return KnownHomes({way.endpoint: way for way in ways}.get), ways[0]


def test_a_new_home_needs_a_proof_and_an_entrance_does_not() -> None:
    homes, entrance = known(ONE, TWO)
    assert homes.passed_on(KEY, entrance, TWO) is None
    assert (homes.of_actor[KEY].peer, homes.of_actor[KEY].away_until) == (TWO, 0)
    assert homes.passed_on(KEY, entrance, THREE) == Endpoint.parse(THREE)
    homes.learn(THREE, Endpoint.parse(THREE), THREE)
    assert homes.passed_on(KEY, entrance, THREE) is None
    assert (homes.of_actor[KEY].peer, homes.of_actor[KEY].away_until) == (THREE, inf)


def test_a_client_guesses_as_the_cluster_chooses_among_the_entrances_that_host_the_type() -> None:
    homes, entrance = known(ONE, TWO, THREE)
    homes.learn(FOUR, Endpoint.parse(FOUR), FOUR)
    actors = [AddressableReference.of("Account", number) for number in range(40)]
    assert homes.guess(actors[0]) is None
    for node_id, url in (("former b", TWO), ("b", TWO), ("c", THREE), ("d", FOUR), ("no id:", ONE)):
        homes.passed_on(actors[0], entrance, url)
        homes.note_host(actors[0], node_id)
    urls = {NodeId("b"): TWO, NodeId("c"): THREE}
    assert [homes.guess(one).peer for one in actors] == [urls[Placement().place(one, list(urls))] for one in actors]
    assert homes.guess(AddressableReference.of("Order", 1)) is None
    homes.forget(gone := homes.guess(actors[1]))
    assert {homes.guess(one).peer for one in actors} == {TWO, THREE} - {gone.peer}


def test_a_learned_node_cannot_name_homes_but_shows_that_the_actor_has_moved() -> None:
    homes, entrance = known(ONE)
    home = homes.learn(TWO, Endpoint.parse(TWO), TWO)
    homes.passed_on(KEY, entrance, TWO)
    assert homes.passed_on(KEY, home, THREE) is None
    assert not homes.of_actor


@pytest.mark.parametrize("url", ["127.0.0.1:1", "localhost:1", "[::1]:1", "0.0.0.0:1", "unix:/x", "https://b:1", "x"])
def test_no_node_sends_a_client_to_its_own_machine_or_another_protocol(url: str) -> None:
    homes, entrance = known(ONE)
    assert homes.passed_on(KEY, entrance, url) is None


def test_on_one_machine_nodes_may_name_each_other() -> None:
    homes, entrance = known("http://127.0.0.1:1")
    assert homes.passed_on(KEY, entrance, "http://127.0.0.1:2") is not None


def test_what_is_remembered_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_homes, "MAX_HOMES", 2)
    monkeypatch.setattr(client_homes, "MAX_LEARNED", 1)
    homes, entrance = known(ONE, TWO)
    for key in range(5):
        homes.passed_on(key, entrance, TWO)
    assert len(homes.of_actor) == 2
    homes.learn(THREE, Endpoint.parse(THREE), THREE)
    assert homes.passed_on(KEY, entrance, FOUR) is None

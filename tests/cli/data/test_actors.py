"""The verbs `actors …` and `tx …`, against a node that keeps its state on disk."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tests.cli.program import Orbit, serving

ACTORS = """
from dataclasses import dataclass
from typing import Annotated

from orbit_lite import ActorContext, Indexed, Unique, actor


@dataclass
class Address:
    code: Annotated[str | None, Unique] = None
    floor: Annotated[int, Indexed] = 0
    note: str = ""


@actor("Flat")
class Flat:
    state: Address

    async def put(self, address: Address) -> None:
        self.state = address


@dataclass
class Balance:
    cents: int = 0


@actor("SavedAccount")
class Account:
    state: Balance
    context: ActorContext

    async def credit(self, cents: int) -> int:
        self.state.cents += cents
        return self.state.cents

    async def plan(self, days: int) -> None:
        self.context.later("credit", 1, after=days * 86_400, name="interest")
"""


@pytest.fixture(scope="module")
def bank(start: Callable[..., Any], tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The URL of a node with accounts."""
    folder = tmp_path_factory.mktemp("bank")
    with serving(start, folder, ACTORS, "--data-dir", folder / "data", "-n", "one") as ready:
        yield ready["url"]


@pytest.mark.slow
def test_an_actor_is_shown_with_its_state_and_scheduled_calls_which_can_be_cancelled(orbit: Orbit, bank: str) -> None:
    actor = ("SavedAccount", "alice", "-e", bank)
    assert orbit("invoke", "-e", bank, "SavedAccount", "alice", "credit", 5).status == 0
    assert orbit("invoke", "-e", bank, "SavedAccount", "alice", "plan", 30).status == 0
    told = orbit("actors", "show", *actor)
    for expected in (
        r'^state +\{"cents":5\}$',
        r"^home +\(default:one\)$",
        r"^interest +SavedAccount:alice\.credit +20\d\d-\d\d-\d\d \d\d:\d\d:\d\d UTC +0$",
    ):
        assert re.search(expected, told.out, re.MULTILINE), told.out
    document = orbit("actors", "show", *actor, "--json").document
    assert (document["state"], document["version"], document["now"]["state"]) == ({"cents": 5}, 2, "idle")
    assert [call["name"] for call in document["recorded_calls"]] == ["interest"]

    assert orbit("actors", "retry", "SavedAccount", "alice", "intrest", "-e", bank).status == 1
    assert orbit("actors", "cancel", "SavedAccount", "alice", "interest", "-e", bank).out == "interest is cancelled\n"
    assert orbit("actors", "show", *actor, "--json").document["recorded_calls"] == []


def test_saved_actors_are_found_by_the_beginning_of_their_keys(orbit: Orbit, bank: str) -> None:
    for key in ("zoe", "zorro"):
        assert orbit("invoke", "-e", bank, "SavedAccount", key, "credit", 5).status == 0
    saved = ("actors", "list", "-e", bank, "--saved", "--type", "SavedAccount")
    assert orbit(*saved, "--prefix", "zo").out == "SavedAccount:zoe\nSavedAccount:zorro\n"
    assert [actor["key"] for actor in orbit(*saved, "--prefix", "zo", "--limit", 1, "--json").document] == ["zoe"]
    assert orbit("actors", "list", "-e", bank, "--parked").out == "no actor\n"


def test_saved_actors_are_all_listed_or_a_note_says_that_more_follow(
    orbit: Orbit, bank: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("orbit_lite.cli.data.actors._PAGE", 2)
    names = [f"SavedAccount:many{number}" for number in range(5)]
    for name in names:
        assert orbit("invoke", "-e", bank, *name.split(":"), "credit", 5).status == 0
    saved = ("actors", "list", "-e", bank, "--saved", "--type", "SavedAccount", "--prefix", "many")
    assert orbit(*saved).out.split() == orbit(*saved, "--limit", 5).out.split() == names
    assert orbit(*saved, "--limit", 4).out.splitlines() == [*names[:4], "… more follow: raise --limit, or leave it out"]
    told = orbit(*saved, "--limit", 4, "--json")
    assert (len(told.document), "more follow" in told.err) == (4, True)


def test_an_unknown_actor_and_an_unknown_transaction_are_errors_with_a_hint(orbit: Orbit, bank: str) -> None:
    told = orbit("actors", "show", "SavedAccount", "alicx", "-e", bank)
    assert told.status == 1
    assert told.err.splitlines() == [
        "error: SavedAccount:alicx is not active, and has no state (ORB-1300)",
        "hint: `orbit-lite actors list --saved --type SavedAccount` lists those that have one; "
        "a key that is no text needs --key-kind",
    ]
    told = orbit("tx", "show", "order-77", "-e", bank)
    assert (told.status, "nothing is known of a transaction 'order-77'" in told.err) == (1, True)
    told = orbit("tx", "resolve", "order-77", "--abort", "--reason", "test", "-e", bank)
    assert (told.status, "nothing is known" in told.err) == (1, True)


def test_transactions_are_listed(orbit: Orbit, bank: str) -> None:
    assert orbit("tx", "list", "-e", bank).out == "no open transaction\n"
    assert orbit("tx", "list", "-e", bank, "--resolved").out == "no decision\n"
    assert orbit("tx", "list", "-e", bank, "--json").document == {"transactions": [], "silent": []}


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["actors", "list", "--saved"], "--saved needs --type"),
        (["actors", "list", "--prefix", "a"], "--prefix needs --saved"),
        (["actors", "retry"], "name one call as TYPE KEY NAME, or all"),
        (["actors", "retry", "--parked", "A", "b", "c"], "name one call as TYPE KEY NAME, or all"),
        (["actors", "shwo", "A", "b"], "No such command 'shwo'"),
        (["tx", "resolve", "t", "--abort"], "Missing option '--reason'"),
        (["tx", "resolve", "t", "--reason", "x"], "say --commit or --abort"),
    ],
)
def test_wrong_use_says_what_is_missing(orbit: Orbit, arguments: list[str], message: str) -> None:
    told = orbit(*arguments)
    assert (told.status, message in told.err) == (2, True), told.err


@pytest.mark.slow
def test_find_takes_values_by_their_field_and_shows_states_whole(orbit: Orbit, bank: str) -> None:
    note = "[bold]\x1b[2J\n" + "x" * 5000
    for floor, code in enumerate(["123", "null", None]):
        address = json.dumps({"code": code, "floor": floor, "note": note})
        assert orbit("invoke", "-e", bank, "Flat", f"f{floor}", "put", address).status == 0

    def find(*arguments: object) -> Any:
        return orbit("actors", "find", "Flat", *arguments, "-e", bank)

    for conditions, expected in {"code=123": [0], "code=null": [1], "code:=null": [2], "code^=1 floor<2": [0]}.items():
        assert [one["state"]["floor"] for one in find(*conditions.split(), "--json").document["actors"]] == expected
    first, more = find("--order-by", "floor", "--descending", "--limit", 1).out.splitlines()
    assert json.loads(first.removeprefix("Flat:f2  ")) == {"code": None, "floor": 2, "note": note}
    rest = find("--order-by", "floor", "--descending", "--after", more.split()[-1], "--json").document
    assert ([one["key"] for one in rest["actors"]], rest["cursor"]) == (["f1", "f0"], None)
    assert (find("floor>=1", "--count").out, find("note=", "--scan").out) == ("2\n", "no actor\n")
    for mistake, problem in {"flor=1": "did you mean", "floor=x": "must be int", "note=": "no index"}.items():
        assert problem in find(mistake).err
    assert find("floor=>1").status == find("floor").status == 2
    assert (find("code = '123'", "--count").out, find("code", "<>", '"123"', "--count").out) == ("1\n", "2\n")
    assert orbit("actors", "indexes", "Flat", "-e", bank).out.split("\n")[1].split() == ["code", "yes", "yes"]
    assert orbit("actors", "indexes", "Flat", "-e", bank, "--duplicates", "--json").document[0]["duplicates"] == []

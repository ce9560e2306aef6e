"""What a cluster agrees on about its certificates."""

from __future__ import annotations

import base64

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite.node.security.record import Enrol, Entry, Invite, Issue, Revoke, SecurityRecord, Trust, Withdraw, encode
from orbit_lite.security.tokens import fingerprint

NOW, LATER = 1_000, 2_000


def root(name: str) -> str:
    return f"-----BEGIN CERTIFICATE-----\n{base64.b64encode(name.encode()).decode()}\n-----END CERTIFICATE-----"


class Replica:
    """A record, and what it answers."""

    def __init__(self) -> None:
        self.record = SecurityRecord()
        self.changes = 0
        self.record.listen(self._changed)

    def _changed(self) -> None:
        self.changes += 1

    def tell(self, entry: Entry) -> str:
        return self.record.apply(0, encode(entry)).decode()

    def enrol(self, proof: str, name: str, serial: str, now: int = NOW) -> str:
        return self.tell(Enrol(proof, "shop", name, serial, LATER, now))


@pytest.fixture
def cluster() -> Replica:
    made = Replica()
    assert made.tell(Trust(root("first"), LATER)) == ""
    assert made.tell(Invite("many", "voter+node", LATER, once=False)) == ""
    assert made.tell(Invite("one", "client", LATER, once=True)) == ""
    return made


def test_an_invitation_decides_the_roles(cluster: Replica) -> None:
    assert cluster.enrol("many", "node-2", "a1") == "orbit://shop/node-2?roles=voter+node"
    assert cluster.enrol("one", "web", "a2") == "orbit://shop/web?roles=client"


def test_a_secret_for_one_machine_lets_in_only_one(cluster: Replica) -> None:
    assert cluster.enrol("one", "web", "a1").startswith("orbit:")
    assert cluster.enrol("one", "web", "a2").startswith("!this invitation is used up")
    assert "a2" not in cluster.record.issued


def test_others_let_in_many_until_they_expire(cluster: Replica) -> None:
    assert cluster.enrol("many", "node-2", "a1").startswith("orbit:")
    assert cluster.enrol("many", "node-3", "a2").startswith("orbit:")
    assert cluster.enrol("many", "node-4", "a3", now=LATER).startswith("!")


def test_an_unknown_secret_lets_nobody_in(cluster: Replica) -> None:
    assert cluster.enrol("guessed", "web", "a1").startswith("!")


def test_a_revoked_name_loses_all_its_certificates_and_gets_no_more_by_them(cluster: Replica) -> None:
    uri = cluster.enrol("many", "node-2", "a1")
    assert cluster.tell(Issue(uri, "a2", LATER, "a1", NOW)) == ""
    cluster.enrol("many", "node-3", "a3")
    changes = cluster.changes
    assert cluster.tell(Revoke("node-2", NOW)) == "2"
    assert cluster.changes == changes + 1
    assert [cluster.record.is_revoked(serial) for serial in ("A1", "0A2", "A3", "A4", "")] == [True, True, *[False] * 3]
    assert cluster.tell(Issue(uri, "a5", LATER, "a2", NOW)) == "!node-2 is revoked"


def test_a_revoked_name_can_be_invited_again(cluster: Replica) -> None:
    cluster.enrol("many", "node-2", "a1")
    cluster.tell(Revoke("node-2", NOW))
    cluster.enrol("many", "node-2", "a2")
    assert cluster.record.is_revoked("a1")
    assert not cluster.record.is_revoked("a2")


def test_a_revoked_invitation_lets_nobody_in(cluster: Replica) -> None:
    assert cluster.tell(Revoke("many", NOW)) == "1"
    assert cluster.enrol("many", "node-2", "a1").startswith("!")


def test_expired_certificates_are_forgotten(cluster: Replica) -> None:
    cluster.enrol("many", "node-2", "a1")
    cluster.tell(Revoke("nobody", LATER))
    assert not cluster.record.issued


def test_the_newest_authority_signs_and_older_ones_can_be_withdrawn(cluster: Replica) -> None:
    first, second = fingerprint(root("first")), fingerprint(root("second"))
    assert cluster.tell(Withdraw(first)).startswith("!this authority signs now")
    assert cluster.tell(Trust(root("second"), LATER)) == ""
    assert cluster.record.roots == (root("first"), root("second"))
    cluster.enrol("many", "node-2", "a1")
    assert cluster.record.issued["a1"].authority == second
    assert cluster.tell(Withdraw(first)) == ""
    assert list(cluster.record.roots) == [root("second")]


def test_an_authority_that_has_expired_is_trusted_no_longer(cluster: Replica) -> None:
    cluster.tell(Revoke("nobody", LATER + 1))
    assert cluster.record.roots, "it still signs"
    cluster.tell(Trust(root("second"), LATER + 9))
    cluster.tell(Revoke("nobody", LATER + 1))
    assert list(cluster.record.roots) == [root("second")]


def test_a_fifth_authority_waits_until_one_is_withdrawn(cluster: Replica) -> None:
    for name in "bcd":
        assert cluster.tell(Trust(root(name), LATER)) == ""
    assert "--finish" in cluster.tell(Trust(root("e"), LATER))


def test_nobody_uses_up_the_certificates_of_all(cluster: Replica) -> None:
    shop, web = "orbit://shop/shop?roles=client", "orbit://shop/web?roles=client"
    answers = [cluster.tell(Issue(shop, f"{number:x}", LATER, "", NOW)) for number in range(101)]
    assert answers[:100] == [""] * 100
    assert answers[100].startswith("!shop has 100 valid certificates")
    assert cluster.tell(Issue(web, "fff", LATER, "", NOW)) == ""
    cluster.tell(Revoke("shop", NOW))
    assert cluster.tell(Issue(shop, "ffe", LATER, "", NOW)) == ""


def test_malformed_entries_change_nothing(cluster: Replica) -> None:
    before = cluster.record.snapshot()
    for data in (b"", b'["Trust", "no certificate", 5]', b'["Invite", "p", "king", 5, true]'):
        assert cluster.record.apply(0, data).startswith(b"!")
    assert cluster.record.snapshot() == before


_NAMES = st.sampled_from(["one", "many", "node-2", "node-3", "a1", "a2"])
_TIMES = st.integers(min_value=NOW, max_value=LATER)
_ENTRIES = st.one_of(
    st.builds(Trust, st.sampled_from([root("a"), root("b")]), _TIMES),
    st.builds(Withdraw, st.sampled_from([fingerprint(root("a")), fingerprint(root("first"))])),
    st.builds(Invite, _NAMES, st.sampled_from(["client", "voter+node", ""]), _TIMES, st.booleans()),
    st.builds(Enrol, _NAMES, st.just("shop"), _NAMES, _NAMES, _TIMES, _TIMES),
    st.builds(Issue, st.just("orbit://shop/node-2?roles=node"), _NAMES, _TIMES, _NAMES, _TIMES),
    st.builds(Revoke, _NAMES, _TIMES),
)


@given(before=st.lists(_ENTRIES, max_size=12), after=st.lists(_ENTRIES, max_size=6))
def test_a_restored_record_answers_as_the_original(before: list[Entry], after: list[Entry]) -> None:
    original, restored = Replica(), Replica()
    for entry in before:
        original.tell(entry)
    restored.record.restore(original.record.snapshot())
    assert [original.tell(entry) for entry in after] == [restored.tell(entry) for entry in after]
    assert original.record.snapshot() == restored.record.snapshot()

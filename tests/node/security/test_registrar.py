"""Who gets certificates, and from whom."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from orbit_lite.errors import AuthenticationError, ConfigurationError, OverloadedError, ParseError
from orbit_lite.model import Identity, NodeId, Role
from orbit_lite.node.security.record import INVITED, Enrol, Trust, encode
from orbit_lite.node.security.registrar import Registrar
from orbit_lite.rpc import FailedPrecondition, Unavailable
from orbit_lite.security.authority import Authority
from orbit_lite.security.cluster_file import ClusterFile
from tests import needs
from tests.node.security.stand_in import Log

pytestmark = needs.signing

NOW = 1_900_000_000  # later than any run, since the authority must not have expired


class Office:
    """The registrars of a cluster's nodes, over one log."""

    def __init__(self, folder: Path) -> None:
        self.log = Log()
        self.members = {NodeId("node-1")}
        self._folder = folder
        self.cluster_file = folder / "cluster.pem"

    def registrar(self, name: str = "node-1") -> Registrar:
        made = Registrar(
            self.log,
            self.log.record,
            cluster="shop",
            authority_file=self._folder / f"{name}.pem",
            cluster_file=self.cluster_file,
            life=86_400.0,
            endpoints=lambda: ["https://10.0.0.1:50051"],
            is_member=self.members.__contains__,
        )
        made.open()
        return made


@pytest.fixture(scope="module")
def authority() -> Authority:
    return Authority.found(NOW)


@pytest.fixture
def office(tmp_path: Path, authority: Authority) -> Office:
    authority.write(tmp_path / "node-1.pem")
    return Office(tmp_path)


async def founded(office: Office) -> tuple[Registrar, ClusterFile]:
    registrar = office.registrar()
    assert registrar.authority is not None
    identity = Identity.of_node("shop", NodeId("node-1"), *INVITED["voter"])
    file = registrar.authority.issue(identity, serial=1, now=NOW, life=86_400)
    file.write(office.cluster_file)
    await registrar.found()
    return registrar, file


async def test_a_cluster_is_founded_once(office: Office) -> None:
    registrar, _ = await founded(office)
    entries = office.log.entries
    await registrar.found()
    assert office.log.entries == entries
    assert office.log.record.newest == registrar.authority.digest  # type: ignore[union-attr]
    assert "1" in office.log.record.issued, "so the founder can be revoked, too"


async def test_who_knows_a_secret_gets_the_roles_of_the_invitation(office: Office) -> None:
    registrar, _ = await founded(office)
    token = await registrar.invite(INVITED["node"], 60, once=True)
    assert token.digest == office.log.record.newest
    file = await registrar.enrol(token.secret, "node-2", ["10.0.0.2"])
    assert file is not None
    assert file.identity == Identity("shop", "node-2", frozenset({Role.NODE}))
    assert file.endpoints == ("https://10.0.0.1:50051",)


async def test_guesses_leave_no_trace_in_the_log(office: Office) -> None:
    registrar, _ = await founded(office)
    entries = office.log.entries
    with pytest.raises(AuthenticationError, match="ask for another one"):
        await registrar.enrol("a" * 26, "node-2", [])
    assert office.log.entries == entries


async def test_nobody_gets_the_name_of_a_member(office: Office) -> None:
    registrar, _ = await founded(office)
    token = await registrar.invite(INVITED["voter"], 60, once=False)
    for written in ("node-1", "default:node-1", "(default:node-1)"):
        with pytest.raises(ConfigurationError, match="another node is called"):
            await registrar.enrol(token.secret, written, [])


async def test_a_client_cannot_take_the_name_and_so_the_rights_of_another_one(office: Office) -> None:
    registrar, _ = await founded(office)
    client = await registrar.invite(INVITED["client"], 60, once=False)
    assert await registrar.enrol(client.secret, "shop", [])
    for taken in ("shop", "node-1"):
        with pytest.raises(ConfigurationError, match=f"somebody else is called {taken}.* --name"):
            await registrar.enrol(client.secret, taken, [])


async def test_a_member_without_a_valid_certificate_comes_back_by_an_invitation(office: Office) -> None:
    registrar, _ = await founded(office)
    token = await registrar.invite(INVITED["voter"], 60, once=False)
    await registrar.revoke("node-1")
    assert await registrar.enrol(token.secret, "node-1", []) is not None


@pytest.mark.slow
async def test_guesses_do_not_keep_out_those_who_know_a_secret(office: Office) -> None:
    registrar, _ = await founded(office)
    token = await registrar.invite(INVITED["node"], 60, once=False)
    office.log.leader_answers.clear()
    guesses = [asyncio.create_task(registrar.enrol(letter * 26, "node-2", [])) for letter in "abcdefgh"]
    joined = await asyncio.gather(*(registrar.enrol(token.secret, f"node-{number}", []) for number in range(2, 10)))
    assert all(joined), "all of them, also at the same moment"
    office.log.leader_answers.set()
    refusals = [type(result) for result in await asyncio.gather(*guesses, return_exceptions=True)]
    assert refusals == [AuthenticationError] * 4 + [OverloadedError] * 4


async def test_a_node_without_the_authority_names_others(office: Office) -> None:
    founder, _ = await founded(office)
    token = await founder.invite(INVITED["voter"], 60, once=True)
    other = office.registrar("node-2")
    assert not other.can_sign
    assert await other.enrol(token.secret, "node-3", []) is None
    assert other.others == ("https://10.0.0.1:50051",)
    assert await founder.enrol(token.secret, "node-3", []), "the invitation was not used up"


async def test_a_revoked_certificate_gets_no_new_one(office: Office) -> None:
    registrar, file = await founded(office)
    assert await registrar.revoke("(default:node-1)") == 1, "as `orbit-lite nodes` shows it"
    with pytest.raises(AuthenticationError, match="node-1 is revoked"):
        await registrar.issue(file.identity, by="01")


async def test_a_leaked_invitation_is_revoked_by_its_token(office: Office) -> None:
    registrar, _ = await founded(office)
    token = await registrar.invite(INVITED["voter"], 60, once=False)
    assert await registrar.revoke(token.text) == 1
    with pytest.raises(AuthenticationError):
        await registrar.enrol(token.secret, "node-2", [])


async def test_a_new_authority_signs_and_the_old_one_counts_until_the_end(office: Office) -> None:
    registrar, file = await founded(office)
    other = office.registrar("node-2")
    assert registrar.authority is not None
    await other.keep(registrar.authority)
    digest = await registrar.rotate(finish=False)
    assert list(office.log.record.authorities)[1:] == [digest]
    assert not registrar.lacks
    assert other.lacks == digest, "it signs again once it has the new one"
    assert not other.can_sign
    with pytest.raises(FailedPrecondition, match=r"node-1: would be shut out, .*cert revoke"):
        await registrar.rotate(finish=True)
    await registrar.issue(file.identity, by="1")
    assert await registrar.rotate(finish=True) == digest
    assert list(office.log.record.authorities) == [digest]


async def test_no_invitation_survives_the_old_ca(office: Office) -> None:
    """A thief of the old key could have made it."""
    registrar, file = await founded(office)
    await registrar.rotate(finish=False)
    token = await registrar.invite(INVITED["voter"], 60, once=False)
    await registrar.issue(file.identity, by="1")
    await registrar.rotate(finish=True)
    with pytest.raises(AuthenticationError):
        await registrar.enrol(token.secret, "thief", [])


async def test_an_invitation_is_revoked_as_it_was_printed_or_by_its_id(office: Office) -> None:
    registrar, _ = await founded(office)
    first, second = [await registrar.invite(INVITED["voter"], 60, once=False) for _ in range(2)]
    assert await registrar.revoke(f"{first.text}@10.0.0.1:50051") == 1
    assert await registrar.revoke(second.proof[:12]) == 1
    assert not office.log.record.invitations


async def test_a_bad_host_name_does_not_use_up_an_invitation(office: Office) -> None:
    registrar, _ = await founded(office)
    token = await registrar.invite(INVITED["node"], 60, once=True)
    with pytest.raises(ParseError):
        await registrar.enrol(token.secret, "node-2", ["no host"])
    assert await registrar.enrol(token.secret, "node-2", ["shop_node_2"]), "Docker Compose gives such names"


async def test_one_of_two_clients_that_want_a_name_at_once_gets_it(office: Office) -> None:
    registrar, _ = await founded(office)
    token = await registrar.invite(INVITED["client"], 60, once=False)
    first, second = (encode(Enrol(token.proof, "shop", "web", serial, NOW, 0)) for serial in "ab")
    assert office.log.record.apply(0, first).startswith(b"orbit://")
    assert office.log.record.apply(0, second).startswith(b"!")


async def test_a_client_that_missed_a_rotation_joins_again_under_its_name(office: Office) -> None:
    registrar, file = await founded(office)
    assert await registrar.enrol((await registrar.invite(INVITED["client"], 60, once=True)).secret, "web", [])
    await registrar.rotate(finish=False)
    await registrar.issue(file.identity, by="1")
    await registrar.rotate(finish=True)
    assert await registrar.enrol((await registrar.invite(INVITED["client"], 60, once=True)).secret, "web", [])


async def test_a_request_that_meets_a_new_authority_can_be_repeated(
    office: Office, monkeypatch: pytest.MonkeyPatch
) -> None:
    registrar, file = await founded(office)
    new, propose = Authority.found(NOW), office.log.propose

    async def overtaken(machine: str, data: bytes, *, timeout: float | None = None) -> bytes:
        await propose(machine, encode(Trust(new.pair.certificate, new.expires)))
        return await propose(machine, data)

    monkeypatch.setattr(office.log, "propose", overtaken)
    with pytest.raises(Unavailable, match="being replaced") as caught:
        await registrar.issue(file.identity, by="1")
    assert caught.value.retryable

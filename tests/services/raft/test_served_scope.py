"""What a proposal takes from the call in which it is made."""

import pytest

from orbit_lite.errors import ConfigurationError
from orbit_lite.raft.exchange import Exchange
from orbit_lite.raft.members.peers import Peers
from orbit_lite.rpc import deadline_scope
from orbit_lite.rpc.context import current_deadline
from tests.laws.members.deployment import deployed


@pytest.mark.parametrize(("owner", "step"), [(Exchange, "send"), (Exchange, "_forward_some"), (Peers, "check_kind")])
async def test_no_request_of_a_proposal_has_its_callers_deadline(reserve_port, monkeypatch, owner, step):
    deadlines = set()
    original = getattr(owner, step)

    def watched(*arguments):
        deadlines.add(current_deadline())
        return original(*arguments)

    async with deployed(reserve_port, "ab") as cluster:
        cluster.members[0].node._machines.used.discard("journal")  # as before the first command
        monkeypatch.setattr(owner, step, watched)
        with deadline_scope(60):
            for member in cluster.members:
                await cluster.write(member)

    assert deadlines == {None}


async def test_an_error_names_the_proposal_for_the_servers_log(reserve_port):
    async with deployed(reserve_port, "ab") as cluster:
        with pytest.raises(ConfigurationError) as refused:
            await cluster.members[0].node.propose("unknown", b"")

    assert refused.value._operation == "RaftConsensus.propose on (default:a)"

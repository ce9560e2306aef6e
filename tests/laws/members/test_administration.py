"""A certificate whose only role is `client` changes nothing in a cluster, however the member is served."""

import asyncio
import socket
import ssl
from contextlib import asynccontextmanager

import grpclib.server
import pytest

from orbit_lite import Channel, GrpcRaftTransport, NodeId, OrbitError, RaftConsensus, Server, Status
from orbit_lite.raft.trust import introduce
from orbit_lite.security import ClusterCredentials
from orbit_lite.services import RaftAdminService, raft_services
from orbit_lite.storage import MemoryLogStore
from orbit_proto.orbit import lite
from tests.helpers.mutual_tls import context, files

ME = NodeId("a")
WAYS = ["credentials", "context", "grpclib"]
CHANGES = {
    "add_node": lite.AddNodeRequest(node_id="b", learner=True),
    "promote_node": lite.PromoteNodeRequest(node_id="b"),
    "remove_node": lite.RemoveNodeRequest(node_id="a"),
    "transfer_leadership": lite.TransferLeadershipRequest(),
    "take_snapshot": lite.TakeSnapshotRequest(),
    "resume": lite.ResumeRequest(),
}


def tls_of(way, issued):
    if way == "credentials":
        return ClusterCredentials(files(issued), "shop")
    made = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=issued.roots)
    made.load_cert_chain(issued.certificate, issued.key)
    made.verify_mode = ssl.CERT_REQUIRED
    made.set_alpn_protocols(["h2"])
    return made


@asynccontextmanager
async def member(way, authority, roles, **options):
    """Yield a member that leads, and a channel to it whose certificate has these roles."""
    consensus = RaftConsensus(ME, [ME], store=MemoryLogStore())
    async with GrpcRaftTransport(ME, {}) as transport, consensus:
        await consensus.start(transport)
        await consensus.read()
        services = [RaftAdminService(consensus, **options), *raft_services(consensus)]
        sock = socket.create_server(("127.0.0.1", 0))
        client = context(authority.roots, authority.issue(f"orbit://shop/web?roles={roles}"))
        async with (grpclib.server.Server if way == "grpclib" else Server)(services) as server:
            await server.start(sock=sock, ssl=tls_of(way, authority.issue()))
            async with Channel(*sock.getsockname(), ssl=client, server_hostname="localhost") as channel:
                yield consensus, channel


def members_of(consensus):
    return [one.node_id.key for one in consensus.status().configuration.members]


@pytest.mark.parametrize("allow_remote", [False, True])
@pytest.mark.parametrize("way", WAYS)
async def test_a_client_only_reads_the_status(way, allow_remote, authority):
    async with member(way, authority, "client", allow_remote=allow_remote) as (consensus, channel):
        admin = lite.RaftAdminStub(channel)
        calls = [getattr(admin, name)(request) for name, request in CHANGES.items()]
        for outcome in await asyncio.gather(*calls, anext(admin.backup(lite.BackupRequest())), return_exceptions=True):
            assert isinstance(outcome, OrbitError)
            assert outcome.code is Status.PERMISSION_DENIED
        assert members_of(consensus) == ["a"]
        assert (await admin.get_raft_status(lite.GetRaftStatusRequest())).role == "leader"


@pytest.mark.parametrize("roles", ["operator", "client+operator", "voter+node"])
@pytest.mark.parametrize("way", WAYS)
async def test_an_operator_or_a_member_adds_a_member(way, roles, authority):
    async with member(way, authority, roles) as (consensus, channel):
        await lite.RaftAdminStub(channel).add_node(CHANGES["add_node"])
        assert members_of(consensus) == ["a", "b"]


@pytest.mark.parametrize("way", WAYS)
async def test_a_client_does_not_speak_as_a_member(way, authority):
    other = NodeId("b")
    async with member(way, authority, "client") as (consensus, channel):
        metadata = introduce(consensus.cluster_id, other, "store-of-b", ME, None, founding=consensus.founding)
        with pytest.raises(OrbitError, match="speaks in the name of"):
            await lite.RaftPeerStub(channel).read_index(lite.ReadIndexRequest(), metadata=metadata)

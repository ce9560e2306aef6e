"""A timely renewal locks no client out, although a resumed TLS session carries the old certificate."""

import ssl
import time

import pytest
from betterproto.lib.google.protobuf import StringValue

from orbit_lite.rpc import Cardinality, Channel, Server, current_call
from orbit_lite.rpc.tls import FixedCredentials
from orbit_lite.security import ClusterCredentials
from tests.helpers.echo import PATH, Service
from tests.helpers.loopback import listening
from tests.helpers.mutual_tls import files

pytestmark = pytest.mark.pypy


async def name_the_caller(call):
    await call.recv_message()
    identity = current_call().peer.identity
    await call.send_message(StringValue(identity.name if identity else ""))


async def ask(server, credentials):
    """Call on a new connection. Return the caller's name on the server, and whether a session was resumed."""
    async with Channel("localhost", server.port, ssl=credentials) as channel:
        reply = await channel.unary_unary(PATH, StringValue(), StringValue)
        (connection,) = (connection for connection in channel._orbit_connector.dialer.connections if connection.is_open)
        return reply.value, connection.outbox.transport.get_extra_info("ssl_object").session_reused


@pytest.mark.parametrize("version", ["TLSv1_2", "TLSv1_3"])
@pytest.mark.parametrize(("renewing", "is_required"), [("server", True), ("client", True), ("client", False)])
async def test_calls_go_on_when_the_old_certificate_expires(authority, monkeypatch, version, renewing, is_required):
    old, new = authority.issue(days=1), authority.issue(days=5)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if renewing == "server" else ssl.PROTOCOL_TLS_CLIENT)
    context.maximum_version = ssl.TLSVersion[version]
    context.load_verify_locations(authority.roots)
    context.load_cert_chain(old.certificate, old.key)
    peer = ClusterCredentials(files(new), "shop", require_client_certificate=is_required)
    serving, calling = (context, peer) if renewing == "server" else (peer, FixedCredentials(context))

    async with listening(Server([Service(name_the_caller, Cardinality.UNARY_UNARY)]), ssl=serving) as server:
        name, _ = await ask(server, calling)
        assert await ask(server, calling) == (name, True)

        context.load_cert_chain(new.certificate, new.key)
        later = time.time() + 2 * 86_400
        monkeypatch.setattr(time, "time", lambda: later)  # OpenSSL has its own clock, so its tickets stay valid
        assert await ask(server, calling) == (name, False)
        assert await ask(server, calling) == (name, True)

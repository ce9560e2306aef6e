"""Calls that present a certificate."""

import ssl

from betterproto.lib.google.protobuf import StringValue

from orbit_lite.rpc import Cardinality, Channel, Server
from orbit_lite.security import CredentialFiles
from tests.helpers.echo import PATH, Service


def files(issued, roots=None):
    return CredentialFiles(certificate=issued.certificate, key=issued.key, roots=roots or issued.roots)


def context(roots, issued=None):
    made = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    made.load_verify_locations(roots)
    if issued is not None:
        made.load_cert_chain(issued.certificate, issued.key)
    return made


async def ask(credentials, client):
    """Return the name under which a server with these credentials knows the client."""

    async def name(call):
        await call.recv_message()
        await call.send_message(StringValue("nobody" if call.peer.identity is None else call.peer.identity.name))

    async with Server([Service(name, Cardinality.UNARY_UNARY)]) as server:
        await server.start("127.0.0.1", 0, ssl=credentials)
        async with Channel("127.0.0.1", server.port, ssl=client, server_hostname="localhost") as channel:
            return (await channel.unary_unary(PATH, StringValue(), StringValue)).value

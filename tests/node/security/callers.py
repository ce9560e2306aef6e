"""The settings of a node with rules for actors, and a client for each of its callers."""

import ssl
from contextlib import AsyncExitStack, asynccontextmanager

from orbit_lite import OrbitClient
from orbit_lite.model import Identity, Role
from orbit_lite.node.security.enrolment import join
from orbit_lite.security.security_config import SecurityConfig
from orbit_lite.security.tokens import JoinToken

RULES = [
    {"actor": "Loan", "names": ["admin"]},
    {"actor": "Loan", "names": ["admin"], "find": True},
    {"actor": "Loan", "names": ["shop", "twin"], "methods": ["add", "take", "take_slowly", "reserve"]},
    {"actor": "Loan", "names": ["ann", "bob"], "methods": ["grant"], "own_runs": True},
    {"actor": "Loan", "names": []},
    {"actor": "Loan", "roles": []},
    {"actor": "Loan", "methods": []},
    {"actor": "*", "names": ["admin"]},
]


def settings(folder, rules=RULES):
    return {
        "port": 0,
        "data_dir": folder,
        "security": SecurityConfig(allow=rules),
        "authenticate": lambda token: Identity("default", token, frozenset({Role.CLIENT})),
    }


def trusting(node):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(node.config.data_dir / "cluster.pem")
    context.set_alpn_protocols(["h2"])
    return context


@asynccontextmanager
async def clients(node, names):
    async with AsyncExitStack() as stack:
        made = [OrbitClient(node.url, ssl=trusting(node), token=name) for name in names.split()]
        yield [await stack.enter_async_context(client) for client in made]


async def enrol(node, file, role="client"):
    """Write the cluster file of somebody whom the node has invited, and who is named like the file."""
    token = JoinToken.parse((await node.invite(role)).partition("@")[0])
    (await join(token, [node.url], file.stem)).write(file)

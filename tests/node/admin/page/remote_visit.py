"""Run as a script in a network namespace of its own: a node, and a browser in a further namespace."""

import asyncio
from contextlib import closing

from orbit_lite import OrbitNode
from orbit_lite.cli.demo.bank import Account
from tests.helpers.browser import Browser
from tests.node.admin.page.visitor import Visitor
from tests.raft.processes.networks import CLIENTS, HOSTS, NOBODY, Network, ip


async def visit(visitor):
    async with OrbitNode(port=0, http_port=0, http_bind=CLIENTS.partition("/")[0], actors=[Account]) as node:
        await node.actor(Account, "a").credit(1)
        await visitor.open(node.http_url)
        await visitor.sees("#headline", "The node works.")
        await visitor.sees("#methods", "Account.credit")
        await visitor.click("#operate summary")
        await visitor.sees("#operate", "nobody can sign in")
        assert not await visitor.run("token.checkVisibility()")
        await visitor.click("#to-runs")
        await visitor.sees("#runs-note", "only on localhost")
        assert not await visitor.run("token.checkVisibility()")
        await visitor.click("#to-cluster")

        ip(f"neighbour replace {HOSTS[0]} lladdr {NOBODY} dev bridge0 nud permanent")  # no connection is closed
        await visitor.sees("#trouble", "This page has lost its node.")
        assert await visitor.texts("#live span") == ["no answer"]
        ip(f"neighbour delete {HOSTS[0]} dev bridge0")
        await visitor.sees("#headline", "The node works.")
        assert await visitor.texts("#live span, #trouble") == ["live", ""]


if __name__ == "__main__":
    with closing(Network()) as network, Browser(prefix=network.prefixes()[0]) as browser:
        asyncio.run(visit(Visitor(browser)))
